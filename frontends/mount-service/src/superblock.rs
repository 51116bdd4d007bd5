//! Identifies the kernel's instance of a mounted file system.

use std::{os::unix::fs::MetadataExt as _, path::PathBuf};

use fuse::Mounted;
use serde::{Deserialize, Serialize};

/// A superblock, which outlives a mount while other mounts or open files use it. Its sysfs directory
/// is compared by inode, since a new mount may reuse the name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Superblock {
    directory: PathBuf,
    inode: Option<u64>,
    /// The FUSE connection, if the type is `fuseblk`.
    fuseblk_connection: Option<u32>,
}

impl Superblock {
    /// The superblock of `mounted`.
    pub fn of(mounted: &Mounted) -> Self {
        let directory = mounted.bdi_directory();
        Self {
            inode: directory.metadata().ok().map(|found| found.ino()),
            directory,
            fuseblk_connection: mounted.is_fuseblk().then_some(mounted.connection),
        }
    }

    /// Whether the superblock is known to exist.
    pub fn is_alive(&self) -> bool {
        self.directory.metadata().is_ok_and(|found| Some(found.ino()) == self.inode)
    }

    /// Whether the superblock, and with it all that the kernel had cached, is known to be gone.
    pub(super) fn is_gone(&self) -> bool {
        let Some(inode) = self.inode else { return false };
        match self.directory.metadata() {
            Ok(found) => found.ino() != inode,
            Err(error) => {
                let is_removed = error.kind() == std::io::ErrorKind::NotFound
                    && self.directory.parent().is_some_and(|parent| parent.is_dir());
                // A forced unmount of `fuseblk` removes the directory although files are open.
                let has_ended = |connection| matches!(fuse::has_connection(connection), Ok(false));
                is_removed && self.fuseblk_connection.is_none_or(has_ended)
            }
        }
    }
}
