//! Opens inodes of the daemon's own mount. Each function blocks, and may send requests to the daemon.

use std::{
    io,
    os::fd::{AsFd, AsRawFd as _, FromRawFd as _, OwnedFd},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{Mode, OFlags, ResolveFlags, open, openat2},
    io::Errno,
};
use world::procfs::Task;

use crate::{Ino, descriptor::cached_stat, process, root::Root};

/// `FILEID_INO64_GEN`, the type of FUSE's file handles.
const HANDLE_TYPE: i32 = 0x81;

/// An inode that the kernel references.
#[derive(Clone)]
pub struct WalkedInode {
    /// Its number.
    pub ino: Ino,
    /// The generation in the kernel's inode.
    pub generation: u64,
    /// For a daemon that may not open file handles.
    pub route: Option<Route>,
}

/// A way to an inode from the mount point.
#[derive(Clone)]
pub enum Route {
    /// The probable path of a directory. The file system must recognize the thread that walks it.
    Path(PathBuf),
    /// A name that the file system resolves only once. The kernel would move a directory there.
    Alias(String),
}

pub(super) struct Opener {
    pub(super) root: Root,
    pub(super) connection: u32,
    pub(super) may_open_handles: bool,
    /// Stays open until the thread ends.
    pub(super) kept: Option<OwnedFd>,
}

impl Opener {
    /// Also returns a path by which other threads reach the descriptor.
    pub(super) fn open(
        &self,
        mount_point: &Path,
        inode: &WalkedInode,
    ) -> io::Result<(OwnedFd, PathBuf)> {
        let opened = self.open_below(mount_point, inode)?;
        let thread = Task::current_thread().ok_or(Errno::NOENT)?;
        let path = thread.path(&format!("fd/{}", opened.as_raw_fd()));
        let found = cached_stat(&path, self.connection).filter(|it| it.stx_ino == inode.ino.0);
        found.map(|_| (opened, path)).ok_or(Errno::STALE.into())
    }

    fn open_below(&self, mount_point: &Path, inode: &WalkedInode) -> io::Result<OwnedFd> {
        let open_mount =
            |flags| open(mount_point, flags | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        if self.root.node(inode.ino) == Ino::ROOT {
            return Ok(open_mount(OFlags::PATH)?);
        }
        if self.may_open_handles {
            return open_handle(open_mount(OFlags::RDONLY)?, inode.ino, inode.generation);
        }
        let mount = open_mount(OFlags::PATH)?;
        let open_path = |path: &Path| {
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let within = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
            openat2(&mount, path, flags, Mode::empty(), within)
        };
        match &inode.route {
            Some(Route::Path(path)) if process::has_own_thread_ids() => Ok(open_path(path)?),
            Some(Route::Alias(name)) => {
                let opened = open_path(name.as_ref())?;
                // This lookup fails, so the kernel drops the name. It would keep the inode alive.
                let _ = open_path(name.as_ref());
                Ok(opened)
            }
            _ => Err(Errno::NOENT.into()),
        }
    }
}

/// Whether this process has the privilege to open file handles.
#[must_use]
pub fn may_open_handles() -> bool {
    // procfs has no file handles, so a caller with the privilege gets `ESTALE`.
    let probe = open(Task::own().directory(), OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
        .map_err(io::Error::from)
        .and_then(|proc| open_handle(proc, Ino::ROOT, 0));
    probe.is_err_and(|it| it.raw_os_error() == Some(libc::ESTALE))
}

/// Opens an inode of the FUSE file system that `mount` is on, with `O_PATH`.
#[expect(unsafe_code, reason = "rustix has no open_by_handle_at")]
fn open_handle(mount: impl AsFd, ino: Ino, generation: u64) -> io::Result<OwnedFd> {
    /// `struct file_handle`, with the three words of a FUSE handle.
    #[repr(C)]
    struct Handle {
        bytes: u32,
        kind: i32,
        words: [u32; 3],
    }
    let words = [(ino.0 >> 32) as u32, ino.0 as u32, generation as u32];
    let handle = Handle { bytes: 12, kind: HANDLE_TYPE, words };
    let (mount, flags) = (mount.as_fd().as_raw_fd(), libc::O_PATH | libc::O_CLOEXEC);
    // SAFETY: the kernel only reads `handle`, whose length field is correct.
    let result =
        unsafe { libc::syscall(libc::SYS_open_by_handle_at, mount, &raw const handle, flags) };
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call has returned a new descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(result as i32) })
}
