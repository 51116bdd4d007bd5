//! Compares a directory with the one that a later PUT would create in its place.
//!
//! The owners of both, and of the parent, are left out: they can change or replace the directory
//! anyway. Any other user may be in any set of groups.

use fs::{
    Attributes, SETGID, STICKY,
    permissions::{ACCESS_ACL, DEFAULT_ACL, SEARCH, User},
};

use crate::{error::Result, node::Node};

/// Entry tags in the Linux encoding of an ACL.
const OWNING_GROUP: u8 = 0x04;
const NAMED_GROUP: u8 = 0x08;
const MASK: u8 = 0x10;
const OTHER: u8 = 0x20;

/// The permissions of the entries with `tag`. The entries follow a version of four bytes.
fn entries(acl: &[u8], tag: u8) -> impl Iterator<Item = u32> {
    let all = acl.get(4..).unwrap_or_default().as_chunks::<8>().0.iter();
    all.filter(move |entry| entry[0] == tag).map(|entry| u32::from(entry[2]))
}

/// The permissions of the owning group, and of the users outside it.
#[derive(Clone, Copy)]
struct Rights {
    group: u32,
    other: u32,
}

impl Rights {
    const fn of_mode(mode: u32) -> Self {
        Self { group: mode >> 3 & 7, other: mode & 7 }
    }

    fn of_acl(acl: &[u8]) -> Self {
        let bits = |tag| entries(acl, tag).next().unwrap_or(7);
        Self { group: bits(OWNING_GROUP) & bits(MASK), other: bits(OTHER) }
    }
}

/// Whether `acl` gives each user the same rights, whichever group owns the directory.
fn ignores_owning_group(acl: &[u8]) -> bool {
    let Rights { group, other } = Rights::of_acl(acl);
    group == other && entries(acl, NAMED_GROUP).all(|named| group & !named == 0)
}

/// The group that `directory` gives to its new entries, if any.
fn inherited_group(directory: &Attributes) -> Option<u32> {
    (directory.mode & SETGID != 0).then_some(directory.gid)
}

/// Whether anyone could gain access if `user` deleted `directory`, which has the attributes `own`,
/// and a PUT created it again. In doubt, the answer is yes.
pub(crate) async fn could_widen_access(
    directory: &Node,
    own: &Attributes,
    user: &User,
) -> Result<bool> {
    let Some(parent) = &directory.parent else { return Ok(true) };
    let above = parent.current_attributes().await?;
    let default = parent.xattr(DEFAULT_ACL).await?;
    // An access ACL without a mask is stored as a mode.
    let new_acl = default.clone().filter(|acl| entries(acl, MASK).next().is_some());
    let group_of_entries_matters = own.mode & SETGID != 0 || default.is_some();
    if own.mode & STICKY != 0
        || group_of_entries_matters && inherited_group(own) != inherited_group(&above)
        || directory.xattr(DEFAULT_ACL).await? != default
        || directory.xattr(ACCESS_ACL).await? != new_acl
    {
        return Ok(true);
    }

    // Otherwise the new directory gets the group of its creator, which may be any.
    let keeps_group = inherited_group(&above) == Some(own.gid);
    // A right counts only for those who can search the parent.
    let outer = Rights::of_mode(above.mode);
    let is_same_class = above.gid == own.gid && parent.xattr(ACCESS_ACL).await?.is_none();
    let admits_anyone = (outer.group | outer.other) & SEARCH != 0;
    let admits_others = if is_same_class { outer.other & SEARCH != 0 } else { admits_anyone };
    if let Some(acl) = new_acl {
        let Rights { group, other } = Rights::of_acl(&acl);
        let members_gain = admits_anyone && other & !group != 0;
        let others_gain = admits_others && !ignores_owning_group(&acl);
        return Ok(!keeps_group && (members_gain || others_gain));
    }

    let old = Rights::of_mode(own.mode);
    let mut new = default.map_or(Rights::of_mode(!user.umask), |acl| Rights::of_acl(&acl));
    if !keeps_group {
        let either = new.group | new.other;
        new = Rights { group: either, other: either };
    }
    Ok(admits_anyone && new.group & !old.group != 0 || admits_others && new.other & !old.other != 0)
}
