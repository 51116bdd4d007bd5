//! Permission checks and file ownership for the user who submitted a job.
//!
//! Jobs use the file system as a library, so the kernel does not check their access. This module
//! does, but it trusts the submitted user identity.

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use fs::InodeNo;
use serde::{Deserialize, Serialize};

use super::{DirEntry, Files, Stat};

/// Permission bits, as in a file mode.
pub(crate) const READ: u32 = 4;
const WRITE: u32 = 2;
const SEARCH: u32 = 1;

/// Entry tags in the Linux POSIX ACL encoding.
const USER: u16 = 0x02;
const GROUP_OBJ: u16 = 0x04;
const GROUP: u16 = 0x08;

/// The user who submitted a job.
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

impl User {
    /// Whether `mode` and `acl` (empty if absent) grant this user all permission bits in `wants`.
    pub(super) fn may(
        &self,
        (owner, group): (u32, u32),
        mode: u32,
        acl: &[u8],
        wants: u32,
    ) -> bool {
        let allows = |bits: u32| bits & wants == wants;
        if self.uid == 0 {
            return true;
        }
        if self.uid == owner {
            return allows(mode >> 6);
        }
        // The encoding is a 4-byte version followed by entries of tag, permissions and ID.
        let entry = |raw: &[u8]| {
            let word = |at: usize| u16::from_le_bytes([raw[at], raw[at + 1]]);
            (word(0), u32::from(word(2)), u32::from(word(4)) | u32::from(word(6)) << 16)
        };
        let entries = || acl.get(4..).unwrap_or_default().chunks_exact(8).map(entry);
        // With an ACL, the mode's group bits are the mask for all entries except owner and other.
        let mask = mode >> 3;
        if let Some((_, bits, _)) = entries().find(|(tag, _, id)| *tag == USER && *id == self.uid) {
            return allows(bits & mask);
        }
        let belongs = |group: u32| group == self.gid || self.groups.contains(&group);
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

/// Wraps `files` to enforce the permissions of `user` and make `user` the owner of new files.
pub(crate) fn for_user(files: &Arc<dyn Files>, user: &User) -> Arc<dyn Files> {
    if user.uid == 0 {
        return files.clone();
    }
    Arc::new(UserFiles { files: files.clone(), user: user.clone() })
}

struct UserFiles {
    files: Arc<dyn Files>,
    user: User,
}

impl UserFiles {
    async fn check(&self, ino: InodeNo, wants: u32) -> Result<(), fs::Error> {
        if self.files.may(ino, &self.user, wants).await? {
            Ok(())
        } else {
            Err(fs::Error::NotPermitted)
        }
    }

    /// Checks search permission on the ancestors of `path`, and `wants` on the deepest existing
    /// ancestor.
    async fn check_ancestors(&self, path: &str, wants: u32) -> Result<(), fs::Error> {
        let mut last = None;
        for (end, _) in path.trim_end_matches('/').match_indices('/') {
            let ancestor = if end == 0 { "/" } else { &path[..end] };
            let Some(stat) = self.files.stat(ancestor).await? else { break };
            self.check(stat.ino, SEARCH).await?;
            last = Some(stat.ino);
        }
        match last {
            Some(last) if wants != 0 => self.check(last, wants).await,
            _ => Ok(()),
        }
    }
}

#[async_trait]
impl Files for UserFiles {
    async fn stat(&self, path: &str) -> Result<Option<Stat>, fs::Error> {
        self.check_ancestors(path, 0).await?;
        self.files.stat(path).await
    }
    async fn list(&self, directory: InodeNo) -> Result<Vec<DirEntry>, fs::Error> {
        self.check(directory, READ | SEARCH).await?;
        self.files.list(directory).await
    }
    async fn read_link(&self, ino: InodeNo) -> Result<Bytes, fs::Error> {
        self.files.read_link(ino).await
    }
    async fn read(&self, ino: InodeNo, offset: u64, length: u64) -> Result<Vec<Bytes>, fs::Error> {
        self.check(ino, READ).await?;
        self.files.read(ino, offset, length).await
    }
    async fn make_directories(&self, path: &str) -> Result<(), fs::Error> {
        if self.files.stat(path).await?.is_some() {
            return Ok(());
        }
        self.check_ancestors(path, WRITE).await?;
        self.files.make_directories_for(path, &self.user).await
    }
    async fn create(&self, path: &str) -> Result<InodeNo, fs::Error> {
        self.check_ancestors(path, WRITE).await?;
        self.files.create_for(path, &self.user).await
    }
    async fn write(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), fs::Error> {
        self.files.write(ino, offset, data).await
    }
    async fn sync(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.files.sync(ino).await
    }
    async fn finish(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.files.finish(ino).await
    }
    async fn rename(&self, from: &str, to: &str) -> Result<(), fs::Error> {
        self.files.rename(from, to).await
    }
    async fn remove(&self, path: &str) -> Result<(), fs::Error> {
        self.files.remove(path).await
    }
    async fn settle(&self) -> Result<(), fs::Error> {
        self.files.settle().await
    }
    async fn may(&self, ino: InodeNo, user: &User, wants: u32) -> Result<bool, fs::Error> {
        self.files.may(ino, user, wants).await
    }
    async fn hosts(
        &self,
        ino: InodeNo,
        offset: u64,
        length: u64,
    ) -> Result<BTreeMap<String, u64>, fs::Error> {
        self.files.hosts(ino, offset, length).await
    }
}

#[cfg(test)]
mod tests {
    use super::{READ, User, WRITE};

    const OWNED: (u32, u32) = (7, 70);

    fn user(uid: u32, gid: u32, groups: &[u32]) -> User {
        User { uid, gid, groups: groups.to_vec(), umask: 0 }
    }

    #[test]
    fn first_matching_class_decides() {
        let reads = |user: User, mode| user.may(OWNED, mode, &[], READ);
        assert!(reads(user(0, 0, &[]), 0));
        assert!(reads(user(7, 1, &[]), 0o400) && !reads(user(7, 70, &[]), 0o044));
        assert!(reads(user(8, 70, &[]), 0o040) && reads(user(8, 1, &[2, 70]), 0o040));
        assert!(!reads(user(8, 70, &[]), 0o404));
        assert!(reads(user(8, 1, &[2]), 0o004) && !reads(user(8, 1, &[2]), 0o440));
        assert!(!user(8, 1, &[]).may(OWNED, 0o004, &[], READ | WRITE));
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
        let may = |user: User, wants| user.may(OWNED, 0o644, &acl, wants);
        assert!(may(user(8, 1, &[]), READ) && !may(user(9, 1, &[]), READ));
        // The owning group's ACL entry grants nothing, regardless of the mode.
        assert!(!may(user(10, 70, &[]), READ));
        assert!(may(user(10, 70, &[100_000]), READ) && !may(user(10, 1, &[100_000]), WRITE));
        assert!(may(user(10, 1, &[]), READ));
        // A malformed ACL is ignored.
        assert!(user(10, 1, &[]).may(OWNED, 0o644, &[2, 0, 0, 0, 1], READ));
    }
}
