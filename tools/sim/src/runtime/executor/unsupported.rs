//! The network and disk of a machine that has neither. Every call fails.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use world::{Address, Budget, Disk, File, Listener, Net, OpenMode, Stream, disk::Space};

/// Implements [`Disk`] by returning `ErrorKind::Unsupported`.
pub(crate) struct Unsupported;

/// The same for [`Net`]. Calls that are passed in memory still use the process's budget.
#[derive(Default)]
pub(super) struct NoSockets(Budget);

fn unsupported<T>() -> io::Result<T> {
    Err(io::ErrorKind::Unsupported.into())
}

#[async_trait]
impl Net for NoSockets {
    async fn listen(&self, _: &Address) -> io::Result<Box<dyn Listener>> {
        unsupported()
    }

    async fn connect(&self, _: &Address) -> io::Result<Box<dyn Stream>> {
        unsupported()
    }

    fn budget(&self) -> Option<&Budget> {
        Some(&self.0)
    }
}

impl Disk for Unsupported {
    fn open(&self, _: &Path, _: OpenMode) -> io::Result<Arc<dyn File>> {
        unsupported()
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        unsupported()
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        unsupported()
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        unsupported()
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        unsupported()
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        unsupported()
    }

    fn exists(&self, _: &Path) -> bool {
        false
    }

    fn space(&self, _: &Path) -> io::Result<Space> {
        unsupported()
    }
}
