//! The POSIX access check of a mode and an ACL, for programs that use [`Fs`] as a library. For a
//! mount, the kernel makes this check.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Attributes, Caller, Error, Fs, InodeNo};

/// The permission to read, as in a file mode.
pub const READ: u32 = 4;
/// The permission to write.
pub const WRITE: u32 = 2;
/// The permission to search a directory.
pub const SEARCH: u32 = 1;
/// The sticky bit.
pub const STICKY: u32 = 0o1000;

/// The extended attribute that holds the access ACL.
pub const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
/// The extended attribute that holds a directory's default ACL.
pub const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";

/// Entry tags in the Linux POSIX ACL encoding.
const USER: u16 = 0x02;
const GROUP_OBJ: u16 = 0x04;
const GROUP: u16 = 0x08;

/// The user on whose behalf a program accesses files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct User {
    /// User ID. Root (0) bypasses all permission checks.
    pub uid: u32,
    /// Primary group ID, given to new files.
    pub gid: u32,
    /// Supplementary group IDs.
    pub groups: Vec<u32>,
    /// Permission bits to clear on new files.
    pub umask: u32,
}

/// The ID of a [`Reader`] who may be any user but root.
pub const UNKNOWN_USER: u32 = u32::MAX;

/// A user whose groups may be costly to find.
pub trait Reader: Sync {
    /// The user ID.
    fn uid(&self) -> u32;

    /// The user with all groups.
    fn user(&self) -> User;
}

impl Reader for User {
    fn uid(&self) -> u32 {
        self.uid
    }

    fn user(&self) -> User {
        self.clone()
    }
}

impl User {
    /// The identity with which this user creates inodes.
    #[must_use]
    pub const fn caller(&self) -> Caller {
        Caller { uid: self.uid, gid: self.gid, umask: self.umask }
    }

    /// Whether this user has all permission bits in `wants` on the inode `ino`.
    ///
    /// # Errors
    /// If the inode or its ACL cannot be read.
    pub async fn may_access(&self, fs: &Fs, ino: InodeNo, wants: u32) -> Result<bool, Error> {
        let found = fs.getattr(ino).await?.attributes;
        let acl = match fs.getxattr(ino, ACCESS_ACL).await {
            Err(Error::NoAttribute) => Bytes::new(),
            acl => acl?,
        };
        Ok(self.may(found.uid, found.gid, found.mode, &acl, wants))
    }

    /// Whether the sticky bit of `directory` lets this user remove or replace its `entry`.
    #[must_use]
    pub const fn passes_sticky_bit(&self, directory: &Attributes, entry: &Attributes) -> bool {
        directory.mode & STICKY == 0
            || self.uid == 0
            || self.uid == directory.uid
            || self.uid == entry.uid
    }

    pub(crate) fn is_member(&self, group: u32) -> bool {
        group == self.gid || self.groups.contains(&group)
    }

    /// Whether `mode` and `acl` (empty if absent) grant this user all permission bits in `wants`.
    pub(crate) fn may(&self, owner: u32, group: u32, mode: u32, acl: &[u8], wants: u32) -> bool {
        self.uid == 0 || self.is_granted(owner, group, mode, acl, wants)
    }

    /// As `Self::may`, without the privilege of root.
    pub fn is_granted(&self, owner: u32, group: u32, mode: u32, acl: &[u8], wants: u32) -> bool {
        let allows = |bits: u32| bits & wants == wants;
        if self.uid == owner {
            return allows(mode >> 6);
        }
        // The encoding is a 4-byte version followed by entries of tag, permissions and ID.
        let entry = |raw: &[u8; 8]| {
            let word = |at: usize| u16::from_le_bytes([raw[at], raw[at + 1]]);
            (word(0), u32::from(word(2)), u32::from(word(4)) | u32::from(word(6)) << 16)
        };
        // Linux ignores an ACL whose mask is empty.
        let acl = if mode & 0o070 == 0 { &[] } else { acl };
        let entries = || acl.get(4..).unwrap_or_default().as_chunks::<8>().0.iter().map(entry);
        // With an ACL, the mode's group bits are the mask for all entries except owner and other.
        let mask = mode >> 3;
        if let Some((_, bits, _)) = entries().find(|(tag, _, id)| *tag == USER && *id == self.uid) {
            return allows(bits & mask);
        }
        let belongs = |group: u32| self.is_member(group);
        let own = entries().find(|(tag, ..)| *tag == GROUP_OBJ).map_or(mask, |(_, bits, _)| bits);
        let named = entries().filter(|(tag, _, id)| *tag == GROUP && belongs(*id));
        let mut groups = named.map(|(_, bits, _)| bits).collect::<Vec<_>>();
        groups.extend(belongs(group).then_some(own));
        match &groups[..] {
            [] => allows(mode),
            groups => groups.iter().any(|bits| allows(bits & mask)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{READ, User, WRITE};

    const OWNER: u32 = 7;
    const GROUP: u32 = 70;

    fn user(uid: u32, gid: u32, groups: &[u32]) -> User {
        User { uid, gid, groups: groups.to_vec(), umask: 0 }
    }

    #[test]
    fn first_matching_class_decides() {
        let reads = |user: User, mode| user.may(OWNER, GROUP, mode, &[], READ);
        assert!(reads(user(0, 0, &[]), 0));
        assert!(reads(user(7, 1, &[]), 0o400) && !reads(user(7, 70, &[]), 0o044));
        assert!(reads(user(8, 70, &[]), 0o040) && reads(user(8, 1, &[2, 70]), 0o040));
        assert!(!reads(user(8, 70, &[]), 0o404));
        assert!(reads(user(8, 1, &[2]), 0o004) && !reads(user(8, 1, &[2]), 0o440));
        assert!(!user(8, 1, &[]).may(OWNER, GROUP, 0o004, &[], READ | WRITE));
    }

    #[test]
    fn acl_entries_and_mask_apply() {
        let entry = |(tag, bits, id): (u16, u16, u32)| {
            [&tag.to_le_bytes()[..], &bits.to_le_bytes(), &id.to_le_bytes()].concat()
        };
        let nobody = u32::MAX;
        let entries = [(1, 6, nobody), (2, 4, 8), (2, 0, 9), (4, 0, nobody), (8, 6, 100_000)];
        let more = [(0x10, 4, nobody), (0x20, 4, nobody)];
        let acl: Vec<u8> = entries.into_iter().chain(more).flat_map(entry).collect();
        let acl = [&2_u32.to_le_bytes()[..], &acl].concat();
        let may = |user: User, wants| user.may(OWNER, GROUP, 0o644, &acl, wants);
        assert!(may(user(8, 1, &[]), READ) && !may(user(9, 1, &[]), READ));
        // The owning group's ACL entry grants nothing, regardless of the mode.
        assert!(!may(user(10, 70, &[]), READ));
        assert!(may(user(10, 70, &[100_000]), READ) && !may(user(10, 1, &[100_000]), WRITE));
        assert!(may(user(10, 1, &[]), READ));
        // A malformed ACL is ignored.
        assert!(user(10, 1, &[]).may(OWNER, GROUP, 0o644, &[2, 0, 0, 0, 1], READ));
    }
}
