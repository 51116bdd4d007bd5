//! The rules of Linux for who may make a change. These functions are pure.

use fs::{
    Attributes, InodeFlags, Kind, SETGID, SETUID, STICKY, Subject,
    permissions::{READ, User, WRITE},
};
use fuse::{Capability, Credentials, Errno, Result, SetAttributes, SetTime};

use crate::kernel_cache::inodes::known_rights::Fields;

const GROUP_EXECUTE: u32 = 0o010;

/// A change that the kernel has allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// `chmod`, `chown`, setting times, or a truncation by path.
    Attributes(SetAttributes),
    Acl,
    Flags(InodeFlags),
    /// Of an attribute that needs write permission.
    UserXattr,
    /// The removal of a `system.` attribute that an earlier release has stored. The kernel checks nothing.
    SystemXattr,
    /// Of `security.capability`, which the kernel also removes for any writer.
    Capabilities {
        is_removal: bool,
    },
    /// A hard link, while `fs.protected_hardlinks` is set.
    Link,
    /// `unlink`, `rmdir` or `rename`.
    Removal,
    OpenForWriting,
    /// One that needs only a descriptor or a capability.
    Unrestricted,
}

impl Change {
    /// The attributes of the file that the kernel uses without fetching them first.
    pub(super) fn cached_fields(self, subject: &Subject<'_>) -> Fields {
        let file = &subject.file;
        match self {
            Self::Attributes(set) => {
                let uses_group =
                    set.gid.is_some() || set.mode.is_some_and(|mode| u32::from(mode) & SETGID != 0);
                let uses_owner = needs_owner(set) || is_touch(set) || set.uid.or(set.gid).is_some();
                Fields::NONE.and_if(uses_owner, Fields::OWNER).and_if(uses_group, Fields::GROUP)
            }
            Self::Link | Self::UserXattr if self.fetches_too_late(file) => Fields::OWNER_AND_MODE,
            Self::Acl | Self::Flags(_) | Self::Link => Fields::OWNER,
            Self::Capabilities { .. } => Fields::OWNER_AND_GROUP,
            Self::Removal if sticky_entry(subject).is_some() => Fields::OWNER,
            _ => Fields::NONE,
        }
    }

    /// Whether the kernel holds the inode's lock from its check of the cached fields to the reply.
    pub(super) const fn is_checked_under_lock(self) -> bool {
        matches!(self, Self::Attributes(_) | Self::Acl)
    }

    /// Whether the kernel checks a cached bit of the mode, and fetches the attributes afterwards.
    pub(super) fn fetches_too_late(self, file: &Attributes) -> bool {
        self == Self::Link && runs_as_other(file) || self == Self::UserXattr && is_sticky(file)
    }

    /// Whether the permission bits may decide. The kernel fetches those first, but discards the reply
    /// if a write overlaps it.
    pub(super) fn uses_permissions(self) -> bool {
        match self {
            Self::Attributes(set) => set.size.is_some() || is_touch(set),
            other => matches!(
                other,
                Self::UserXattr
                    | Self::Link
                    | Self::OpenForWriting
                    | Self::Capabilities { is_removal: true }
            ),
        }
    }

    /// Whether the change sets or clears the flag "immutable" or "append-only".
    pub(super) fn changes_protection(self, subject: &Subject<'_>) -> bool {
        let Self::Flags(new) = self else { return false };
        [InodeFlags::IMMUTABLE, InodeFlags::APPEND]
            .into_iter()
            .any(|flag| new.contains(flag) != subject.flags.contains(flag))
    }

    /// Returns the change that `caller` may make: this one, or the same without the setgid bit.
    pub(super) fn check(self, subject: &Subject<'_>, caller: &Credentials) -> Result<Self> {
        let file = &subject.file;
        let is_owner = caller.may_act_as(file.uid);
        let may = |wants| may_access(caller, file, subject.acl, wants);
        match self {
            Self::Attributes(set) => {
                return check_attributes(set, subject, caller).map(Self::Attributes);
            }
            Self::Acl | Self::SystemXattr => require(is_owner, Errno::PERM)?,
            Self::Flags(_) => {
                require(is_owner, Errno::PERM)?;
                require(
                    !self.changes_protection(subject) || caller.has(Capability::Immutable),
                    Errno::PERM,
                )?;
            }
            Self::UserXattr => {
                require(is_owner || !is_sticky(file), Errno::PERM)?;
                require(may(WRITE), Errno::ACCESS)?;
            }
            Self::Capabilities { is_removal } => {
                let is_capable = caller.has_over(Capability::FileCapabilities, file.uid, file.gid);
                require(is_capable || is_removal && may(WRITE), Errno::PERM)?;
            }
            Self::Link => {
                let is_harmless =
                    file.kind == Kind::File && !runs_as_other(file) && may(READ | WRITE);
                require(is_owner || is_harmless, Errno::PERM)?;
            }
            Self::Removal => {
                let owns_one = sticky_entry(subject)
                    .is_none_or(|(directory, _)| [directory.uid, file.uid].contains(&caller.uid));
                require(
                    owns_one || caller.has_over(Capability::ActAsOwner, file.uid, file.gid),
                    Errno::PERM,
                )?;
            }
            Self::OpenForWriting => require(may(WRITE), Errno::ACCESS)?,
            Self::Unrestricted => {}
        }
        Ok(self)
    }
}

fn check_attributes(
    set: SetAttributes,
    subject: &Subject<'_>,
    caller: &Credentials,
) -> Result<SetAttributes> {
    let file = &subject.file;
    let is_owner = caller.may_act_as(file.uid);
    if set.size.is_some() || is_touch(set) && !is_owner {
        require(may_access(caller, file, subject.acl, WRITE), Errno::ACCESS)?;
    }
    if set.uid.or(set.gid).is_some() && !caller.has_over(Capability::Chown, file.uid, file.gid) {
        require(caller.uid == file.uid && set.uid.is_none_or(|uid| uid == file.uid), Errno::PERM)?;
        require(
            set.gid.is_none_or(|gid| gid == file.gid || caller.groups.contains(&gid)),
            Errno::PERM,
        )?;
    }
    require(is_owner || !needs_owner(set), Errno::PERM)?;
    let cleared =
        if caller.may_keep_setgid(set.gid.unwrap_or(file.gid)) { 0 } else { SETGID as u16 };
    Ok(SetAttributes { mode: set.mode.map(|mode| mode & !cleared), ..set })
}

/// Whether `caller` has the permissions in `wants`, which are for reading or writing.
pub(crate) fn may_access(caller: &Credentials, file: &Attributes, acl: &[u8], wants: u32) -> bool {
    let user = User { uid: caller.uid, gid: u32::MAX, groups: caller.groups.clone(), umask: 0 };
    user.is_granted(file.uid, file.gid, file.mode, acl, wants)
        || caller.has_over(Capability::OverrideMode, file.uid, file.gid)
        || wants == READ && caller.has_over(Capability::ReadAll, file.uid, file.gid)
}

/// The entry that is about to be removed, if its directory is sticky.
pub(super) fn sticky_entry<'a>(subject: &Subject<'a>) -> Option<(Attributes, &'a [u8])> {
    subject.entry.filter(|(directory, _)| is_sticky(directory))
}

fn needs_owner(set: SetAttributes) -> bool {
    // A truncation sets the mtime too.
    let sets_times = set.atime.or(set.mtime).is_some() && set.size.is_none() && !is_touch(set);
    set.mode.is_some() || sets_times
}

/// Whether both times are set to the present, which any writer may do.
fn is_touch(set: SetAttributes) -> bool {
    [set.atime, set.mtime] == [Some(SetTime::Now); 2]
}

fn is_sticky(file: &Attributes) -> bool {
    file.kind == Kind::Directory && file.mode & STICKY != 0
}

const fn runs_as_other(file: &Attributes) -> bool {
    file.mode & SETUID != 0 || file.mode & (SETGID | GROUP_EXECUTE) == SETGID | GROUP_EXECUTE
}

const fn require(condition: bool, otherwise: Errno) -> Result<()> {
    if condition { Ok(()) } else { Err(otherwise) }
}
