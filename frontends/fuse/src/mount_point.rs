//! Operations on a mount by its path: the checks before mounting, unmounting and aborting.

use std::{
    io,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{AtFlags, CWD, FileType, Mode, OFlags, open, statat},
    io::Errno,
    mount::UnmountFlags,
};

use crate::{
    Error,
    fusectl::open_abort_file,
    fusermount,
    mount_table::{absolute, is_placeholder, mounted},
};

/// Whether the kernel has the FUSE connection `connection`. An aborted one stays for as long as its
/// file system is mounted or in use anywhere on the machine.
///
/// # Errors
/// If fusectl is not available, or the connection belongs to another user.
pub fn has_connection(connection: u32) -> io::Result<bool> {
    match open_abort_file(connection) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        opened => opened.map(|_| true),
    }
}

/// Aborts the connection of the FUSE mount on `path`. All requests fail at once, including those in
/// flight. A mount that is still in use remains as a dead mount until it is unmounted.
///
/// # Errors
/// [`Error::NotMounted`]; [`Error::Io`] if aborting is not permitted.
pub fn abort(path: &Path) -> Result<(), Error> {
    let found = mounted(path)?.filter(|found| found.kind.starts_with("fuse"));
    let Some(found) = found else { return Err(Error::NotMounted(path.to_owned())) };
    let failed = |error| Error::io(format!("aborting {}", found.path.display()), error);
    match open_abort_file(found.connection) {
        Ok(mut file) => io::Write::write_all(&mut file, b"1").map_err(failed),
        // A forced unmount aborts the connection first, so EBUSY afterwards is fine.
        Err(_) => match rustix::mount::unmount(&found.path, UnmountFlags::FORCE) {
            Ok(()) | Err(Errno::BUSY | Errno::INVAL) => Ok(()),
            Err(error) => Err(failed(error.into())),
        },
    }
}

/// Unmounts the file system on `path`. With `detach`, a busy mount is removed from the tree at once
/// and ends when its last user is gone. Removing the last mount of a `fuseblk` file system blocks,
/// uninterruptibly, until its daemon replies or its connection is aborted.
///
/// # Errors
/// [`Error::NotMounted`], [`Error::Busy`].
pub fn unmount(path: &Path, detach: bool) -> Result<(), Error> {
    let path = absolute(path);
    let flags = if detach { UnmountFlags::DETACH } else { UnmountFlags::empty() };
    match unmount_without_descriptors(&path, flags) {
        Ok(()) => Ok(()),
        Err(Errno::BUSY) => Err(Error::Busy(path)),
        Err(Errno::INVAL | Errno::NOENT) => Err(Error::NotMounted(path)),
        Err(Errno::PERM) => fusermount::unmount(&path, detach),
        Err(error) => Err(Error::io(format!("unmounting {}", path.display()), error)),
    }
}

/// Calls `umount(2)` in a thread that has none of this process's descriptors. A daemon may be killed
/// while that call waits for its reply. If the thread kept the FUSE device open, it would wait for ever.
#[expect(unsafe_code, reason = "rustix has no close_range")]
fn unmount_without_descriptors(path: &Path, flags: UnmountFlags) -> Result<(), Errno> {
    let unmount = || {
        // SAFETY: the call closes descriptors only in this thread's new table, and the thread uses none.
        // Before Linux 5.9 it fails without an effect.
        unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_UNSHARE) };
        rustix::mount::unmount(path, flags)
    };
    std::thread::scope(|scope| match std::thread::Builder::new().spawn_scoped(scope, unmount) {
        Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(_) => rustix::mount::unmount(path, flags),
    })
}

/// Checks that FUSE is available and `path` is a suitable mount point, and returns the canonical
/// path. With `may_hide`, the directory may have entries, or a mount other than a Plumeria one.
///
/// # Errors
/// One variant per cause: see [`Error`].
pub fn check(path: &Path, may_hide: bool) -> Result<PathBuf, Error> {
    match open("/dev/fuse", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()) {
        Ok(_) => {}
        Err(Errno::NOENT | Errno::NODEV | Errno::NXIO) => return Err(Error::NoFuse),
        Err(error) => return Err(Error::DeviceDenied(error.into())),
    }
    match mounted(path)? {
        Some(found) if !may_hide || found.is_plumeria() => {
            return Err(Error::AlreadyMounted { path: found.path, what: found.source });
        }
        Some(found) if is_placeholder(&found) => return Ok(found.path),
        _ => {}
    }
    let stat = match statat(CWD, path, AtFlags::empty()) {
        Ok(stat) => stat,
        Err(Errno::NOENT) => return Err(Error::Missing(path.to_owned())),
        Err(Errno::NOTCONN) => return Err(Error::Dead(path.to_owned())),
        Err(Errno::NOTDIR) => return Err(Error::NotDirectory(path.to_owned())),
        Err(error) => return Err(Error::io(format!("checking {}", path.display()), error)),
    };
    if FileType::from_raw_mode(stat.st_mode) != FileType::Directory {
        return Err(Error::NotDirectory(path.to_owned()));
    }
    if !may_hide {
        let mut entries = std::fs::read_dir(path)
            .map_err(|error| Error::io(format!("listing {}", path.display()), error))?;
        if entries.next().is_some() {
            return Err(Error::NotEmpty(path.to_owned()));
        }
    }
    path.canonicalize().map_err(|error| Error::io(format!("resolving {}", path.display()), error))
}

/// Whether the daemon of the FUSE mount on `path` is gone. This sends a request and blocks while
/// the daemon does, so call it with a deadline.
pub(crate) fn is_dead(path: &Path) -> bool {
    let flags = AtFlags::STATX_FORCE_SYNC;
    matches!(
        rustix::fs::statx(CWD, path, flags, rustix::fs::StatxFlags::BASIC_STATS),
        Err(Errno::NOTCONN)
    )
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::check;
    use crate::Error;

    #[test]
    fn bad_mount_points_get_distinct_errors() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        std::fs::OpenOptions::new().create(true).write(true).truncate(true).open(&file).unwrap();
        assert!(matches!(check(&dir.path().join("none"), false), Err(Error::Missing(_))));
        assert!(matches!(check(&file, false), Err(Error::NotDirectory(_))));
        assert!(matches!(check(dir.path(), false), Err(Error::NotEmpty(_))));
        assert!(check(dir.path(), true).is_ok());
        assert!(matches!(check(Path::new("/proc"), false), Err(Error::AlreadyMounted { .. })));
        assert!(check(Path::new("/proc"), true).is_ok());
    }
}
