//! Looks at the directory of a claim through a shared mount. Each function sends requests to its daemon.

use std::{os::fd::OwnedFd, path::Path};

use fs::{acl_of_mode, permissions::DEFAULT_ACL};
use rustix::{
    fs::{
        AtFlags, CWD, Gid, Mode, OFlags, XattrFlags, chmodat, chownat, fgetxattr, fsetxattr, fstat,
        openat, readlinkat, statat,
    },
    io::Errno,
};

use super::bind::open_beneath;
use crate::{
    handle::Handle,
    marker::{self, Settings},
};

/// The group may read, write and search, and new files inherit it.
const SHARED_WITH_GROUP: u32 = 0o2070;
/// The default ACL, which acts as the umask 002.
const NEW_FILES: u32 = 0o775;

/// The settings of a provisioned claim, or `None` for a static volume.
pub(super) fn settings(mountpoint: &Path, handle: &Handle) -> Result<Option<Settings>, Errno> {
    let Some((name, above)) = handle.names.split_last().filter(|_| !handle.has_label) else {
        return Ok(None);
    };
    match readlinkat(open_beneath(mountpoint, above)?, marker::name_for(name), Vec::new()) {
        Err(Errno::NOENT | Errno::INVAL | Errno::NAMETOOLONG) => Ok(None),
        text => Ok(Settings::parse(text?.as_bytes())),
    }
}

/// Gives the top of a provisioned claim to `group`, unless its storage class has chosen one.
pub(super) fn share_with(mountpoint: &Path, handle: &Handle, group: u32) -> Result<(), Errno> {
    if settings(mountpoint, handle)?.is_none_or(|settings| settings.gid != 0) {
        return Ok(());
    }
    let directory = open_beneath(mountpoint, &handle.names)?;
    let own = fstat(&directory)?;
    if own.st_gid != group {
        chownat(&directory, ".", None, Some(Gid::from_raw(group)), AtFlags::empty())?;
    }
    if own.st_mode & SHARED_WITH_GROUP != SHARED_WITH_GROUP {
        let mode = Mode::from_raw_mode(own.st_mode | SHARED_WITH_GROUP);
        chmodat(&directory, ".", mode, AtFlags::empty())?;
    }
    let top = openat(&directory, ".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    match fgetxattr(&top, DEFAULT_ACL, &mut [0_u8; 0]) {
        Err(Errno::NODATA) => {
            fsetxattr(&top, DEFAULT_ACL, &acl_of_mode(NEW_FILES), XattrFlags::empty())
        }
        // The user has chosen one.
        found => found.map(drop),
    }
}

/// Whether the bind mount on `target` shows another directory than `directory`, or a removed one.
pub(super) fn is_replaced(directory: &OwnedFd, target: &Path) -> Result<bool, Errno> {
    match statat(CWD, target, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::STALE | Errno::NOENT) => Ok(true),
        shown => {
            Ok(shown.map(|it| (it.st_ino, it.st_nlink == 0))? != (fstat(directory)?.st_ino, false))
        }
    }
}
