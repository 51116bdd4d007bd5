//! Reads and refreshes the kernel's cached size of a file, and waits for the calls that use that size,
//! through a descriptor in `/proc`.
//!
//! No notification reports that size or lowers it, but `statx` does both. Of a caller's descriptor
//! only the path is kept, so that the mount does not stay busy.

use std::{
    fmt::Debug,
    panic::RefUnwindSafe,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, removexattr, statx};

use crate::{Ino, Process, mount_table::MINOR_BITS};

/// An extended attribute that no file has. The file system must refuse its removal at once.
pub const LOCK_PROBE_XATTR: &str = "system.plumeria.lock-probe";

/// Keeps a file open for as long as it exists.
pub(crate) trait Owner: Debug + Send + Sync + RefUnwindSafe {}

/// An open file of this mount. All methods may block.
#[derive(Clone, Debug)]
pub struct Descriptor {
    path: PathBuf,
    connection: u32,
    ino: Ino,
    /// Keeps `path` valid, if the daemon has opened the file itself.
    _owner: Option<Arc<dyn Owner>>,
}

impl Descriptor {
    pub(crate) fn own(path: PathBuf, connection: u32, ino: Ino, owner: Arc<dyn Owner>) -> Self {
        Self { path, connection, ino, _owner: Some(owner) }
    }

    /// Finds the descriptor by which `process` has `ino` open on the FUSE connection `connection`.
    /// `None` if it has none, or cannot be inspected.
    #[must_use]
    pub fn find(process: Process, connection: u32, ino: Ino) -> Option<Self> {
        let mut descriptors =
            process.task()?.descriptors()?.map(|path| Self { path, connection, ino, _owner: None });
        descriptors.find(|descriptor| descriptor.cached_size().is_some())
    }

    /// The size that the kernel uses for reads. Sends no request. `None` once the descriptor is closed.
    #[must_use]
    pub fn cached_size(&self) -> Option<u64> {
        let found = cached_stat(&self.path, self.connection)?;
        (found.stx_ino == self.ino.0).then_some(found.stx_size)
    }

    /// Makes the kernel send a GETATTR. If the kernel accepts a new size, it sets the size first, and
    /// then waits for all locked pages of the file.
    pub fn refresh(&self) {
        stat(&self.path, AtFlags::STATX_FORCE_SYNC);
    }

    /// Takes the kernel's lock of the inode and releases it, by a call that needs no rights and fails.
    pub(crate) fn pass_inode_lock(&self) {
        let _ = removexattr(&self.path, LOCK_PROBE_XATTR);
    }
}

/// The inode number and the size of `path`, if it is a file of `connection`. Sends no request.
pub(crate) fn cached_stat(path: &Path, connection: u32) -> Option<Statx> {
    let found = stat(path, AtFlags::STATX_DONT_SYNC)?;
    (found.stx_dev_major << MINOR_BITS | found.stx_dev_minor == connection).then_some(found)
}

fn stat(path: &Path, flags: AtFlags) -> Option<Statx> {
    statx(CWD, path, flags, StatxFlags::INO | StatxFlags::SIZE).ok()
}
