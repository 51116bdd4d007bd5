//! The file `ballast`, which holds back the space that a server needs to start and to delete.
//!
//! Opening the index writes new files, and deleting blocks needs journal records. So a server that
//! starts on a full disk first empties this file. It is not given up earlier, because the program that
//! fills the disk would take that space too.

use std::{
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use world::{Disk, OpenMode};

/// The name of the file in the server's directory.
pub(super) const NAME: &str = "ballast";
/// The most that the servers of one disk hold back together.
const MAX_BYTES: u64 = 64 << 20;

pub(crate) struct Ballast {
    dir: PathBuf,
    /// What the servers of the disk should hold back together.
    wanted: AtomicU64,
    /// The size of the file, once it was adjusted.
    bytes: AtomicU64,
}

impl Ballast {
    pub(super) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), wanted: AtomicU64::new(0), bytes: AtomicU64::new(0) }
    }

    /// Empties the ballast of `dir` if the disk is too full for a start.
    pub(crate) fn release_if_full(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let path = dir.join(NAME);
        if !disk.exists(&path) || disk.space(dir)?.free >= MAX_BYTES / 2 {
            return Ok(());
        }
        let file = disk.open(&path, OpenMode::Write)?;
        if file.size()? > 0 {
            tracing::warn!(?dir, "the disk is full; using the space that was held back for that");
            file.set_size(0)?;
            // A journaling file system reuses the space only after a commit.
            file.sync()?;
        }
        Ok(())
    }

    pub(super) fn set_wanted(&self, bytes: u64) {
        self.wanted.store(bytes.min(MAX_BYTES), Relaxed);
    }

    /// What `servers` hold back together, if the others have as much as this one.
    pub(super) fn held_by_all(&self, servers: u64) -> u64 {
        (self.bytes.load(Relaxed) * servers).min(self.wanted.load(Relaxed))
    }

    /// Gives the file this server's share. It grows only if as much as is wanted stays free.
    pub(super) fn adjust(&self, disk: &dyn Disk, servers: u64) -> io::Result<()> {
        let wanted = self.wanted.load(Relaxed);
        let share = wanted / servers;
        if self.bytes.load(Relaxed) == share {
            return Ok(());
        }
        let file = disk.open(&self.dir.join(NAME), OpenMode::Create)?;
        let size = file.size()?.min(file.allocated()?);
        if size > share {
            file.set_size(share)?;
        } else if size < share && disk.space(&self.dir)?.free >= wanted + share - size {
            file.allocate(0, share)?;
        }
        self.bytes.store(file.size()?.min(file.allocated()?), Relaxed);
        Ok(())
    }
}

/// Frees the space that the stopped server in `dir` holds back, if its disk is too full for a start.
///
/// # Errors
/// If the disk fails.
pub fn release_ballast_if_full(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    Ballast::release_if_full(disk, dir)
}
