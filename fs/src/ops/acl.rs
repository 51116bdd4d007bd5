//! POSIX access control lists (ACLs), in the format of the Linux extended attributes
//! `system.posix_acl_access` and `system.posix_acl_default` (version 2).
//!
//! The kernel checks permissions. This module keeps ACLs and modes consistent: an ACL that is
//! equivalent to the mode is not stored, `chmod` updates the ACL, and a new inode inherits its
//! directory's default ACL.

use crate::error::Error;
pub(crate) use crate::permissions::{ACCESS_ACL as ACCESS, DEFAULT_ACL as DEFAULT};

const VERSION: u32 = 2;
const USER_OBJ: u16 = 0x01;
const USER: u16 = 0x02;
const GROUP_OBJ: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Entry {
    tag: u16,
    permissions: u16,
    id: u32,
}

/// A valid ACL: it has entries for the owner, the group and others, and a mask if it names users or
/// groups.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Acl(Vec<Entry>);

impl Acl {
    /// Decodes an attribute value, or fails with [`Error::Invalid`].
    pub(crate) fn decode(value: &[u8]) -> Result<Self, Error> {
        let (version, rest) = value.split_first_chunk::<4>().ok_or(Error::Invalid)?;
        if u32::from_le_bytes(*version) != VERSION || !rest.len().is_multiple_of(8) {
            return Err(Error::Invalid);
        }
        let entries: Vec<Entry> = rest
            .as_chunks::<8>()
            .0
            .iter()
            .map(|raw| Entry {
                tag: u16::from_le_bytes([raw[0], raw[1]]),
                permissions: u16::from_le_bytes([raw[2], raw[3]]) & 7,
                id: u32::from_le_bytes([raw[4], raw[5], raw[6], raw[7]]),
            })
            .collect();
        let count = |tag| entries.iter().filter(|entry| entry.tag == tag).count();
        let named = count(USER) + count(GROUP);
        let known = [USER_OBJ, USER, GROUP_OBJ, GROUP, MASK, OTHER];
        let is_valid = [USER_OBJ, GROUP_OBJ, OTHER].into_iter().all(|tag| count(tag) == 1)
            && count(MASK) <= 1
            && (named == 0 || count(MASK) == 1)
            && entries.iter().all(|entry| known.contains(&entry.tag));
        if is_valid { Ok(Self(entries)) } else { Err(Error::Invalid) }
    }

    /// Encodes the ACL as an attribute value.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut value = VERSION.to_le_bytes().to_vec();
        for entry in &self.0 {
            value.extend_from_slice(&entry.tag.to_le_bytes());
            value.extend_from_slice(&entry.permissions.to_le_bytes());
            value.extend_from_slice(&entry.id.to_le_bytes());
        }
        value
    }

    fn permissions_of(&self, tag: u16) -> Option<u32> {
        self.0.iter().find(|entry| entry.tag == tag).map(|entry| u32::from(entry.permissions))
    }

    fn entry(&mut self, tag: u16) -> Option<&mut Entry> {
        self.0.iter_mut().find(|entry| entry.tag == tag)
    }

    /// The entry that the mode's group bits stand for: the mask, if there is one.
    fn group_class(&self) -> u16 {
        if self.permissions_of(MASK).is_some() { MASK } else { GROUP_OBJ }
    }

    /// The nine permission bits that correspond to the ACL.
    pub(crate) fn mode(&self) -> u32 {
        let permissions_of = |tag| self.permissions_of(tag).unwrap_or(0);
        permissions_of(USER_OBJ) << 6
            | permissions_of(self.group_class()) << 3
            | permissions_of(OTHER)
    }

    /// Whether the ACL is equivalent to its mode.
    pub(crate) fn is_mode(&self) -> bool {
        self.0.len() == 3
    }

    /// Applies the permission bits of `mode`, as `chmod` does.
    pub(crate) fn set_mode(&mut self, mode: u32) {
        let group = self.group_class();
        for (tag, bits) in [(USER_OBJ, mode >> 6), (group, mode >> 3), (OTHER, mode)] {
            if let Some(entry) = self.entry(tag) {
                entry.permissions = (bits & 7) as u16;
            }
        }
    }

    /// Turns a default ACL into the access ACL of an inode that is created with `mode`, by
    /// intersecting the two. Returns the new mode.
    pub(crate) fn inherit(&mut self, mode: u32) -> u32 {
        let allowed = self.mode() & mode;
        self.set_mode(allowed);
        mode & !0o777 | allowed
    }
}

/// The value of an ACL attribute that is equivalent to `mode`.
#[must_use]
pub fn acl_of_mode(mode: u32) -> Vec<u8> {
    let entry = |tag| Entry { tag, permissions: 0, id: u32::MAX };
    let mut acl = Acl([USER_OBJ, GROUP_OBJ, OTHER].map(entry).into());
    acl.set_mode(mode);
    acl.encode()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(entries: &[(u16, u16, u32)]) -> Vec<u8> {
        let entries = entries.iter().map(|&(tag, permissions, id)| Entry { tag, permissions, id });
        Acl(entries.collect()).encode()
    }

    const NO_ID: u32 = u32::MAX;

    #[test]
    fn invalid_acl_is_rejected() {
        let three = [(USER_OBJ, 6, NO_ID), (GROUP_OBJ, 4, NO_ID), (OTHER, 0, NO_ID)];
        let plain = Acl::decode(&encoded(&three)).unwrap();
        assert!(plain.is_mode());
        assert_eq!(plain.mode(), 0o640);
        assert_eq!(plain.encode(), encoded(&three));
        assert!(Acl::decode(&encoded(&three[..2])).is_err());
        let unmasked = [three[0], (USER, 7, 1000), three[1], three[2]];
        assert!(Acl::decode(&encoded(&unmasked)).is_err());
        assert!(Acl::decode(b"").is_err() && Acl::decode(&[2, 0, 0, 0, 1]).is_err());
    }

    #[test]
    fn group_bits_are_the_mask() {
        let masked = [
            (USER_OBJ, 7, NO_ID),
            (USER, 6, 1000),
            (GROUP_OBJ, 5, NO_ID),
            (MASK, 6, NO_ID),
            (OTHER, 1, NO_ID),
        ];
        let mut acl = Acl::decode(&encoded(&masked)).unwrap();
        assert!(!acl.is_mode());
        assert_eq!(acl.mode(), 0o761);
        acl.set_mode(0o640);
        assert_eq!(
            (acl.mode(), acl.permissions_of(GROUP_OBJ), acl.permissions_of(USER)),
            (0o640, Some(5), Some(6))
        );
    }

    #[test]
    fn inherit_intersects_mode_and_default() {
        let default = encoded(&[(USER_OBJ, 7, NO_ID), (GROUP_OBJ, 5, NO_ID), (OTHER, 0, NO_ID)]);
        let mut acl = Acl::decode(&default).unwrap();
        assert_eq!(acl.inherit(0o4666), 0o4640);
        assert_eq!(acl.mode(), 0o640);
    }
}
