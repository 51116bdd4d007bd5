//! The snapshots that a mount has opened, each as a read-only file system with a small cache.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use blockstore::VirtualDisk;
use parking_lot::Mutex;
use world::Time;

use super::list::SeenList;
use crate::{error::Error, layout::geometry::InodeNo};

/// Limit on the snapshots that are open at a time. Others are opened again when they are used.
const MAX_OPEN: usize = 4;
/// A snapshot that was not used for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The snapshots of a volume.
#[async_trait]
pub trait SnapshotSource: Send + Sync {
    /// The id and the name of each snapshot, by ascending id. Ids start at 1 and are never reused.
    async fn list(&self) -> Result<Vec<(u32, String)>, Error>;

    /// Opens a snapshot's disk, or fails with [`Error::Stale`] if it was deleted.
    async fn open(&self, id: u32) -> Result<Arc<dyn VirtualDisk>, Error>;
}

struct Open<F> {
    id: u32,
    fs: Arc<F>,
    last_used: Time,
}

/// What a mount shows under `.snapshots`. `F` is the file system of an open snapshot.
pub(crate) struct Snapshots<F> {
    source: Mutex<Option<Arc<dyn SnapshotSource>>>,
    /// The directory in which `.snapshots` appears, unless that is the root.
    directory: Mutex<Option<InodeNo>>,
    /// Least recently used first.
    open: Mutex<Vec<Open<F>>>,
    pub(crate) seen: Mutex<Option<SeenList>>,
}

impl<F> Snapshots<F> {
    pub(crate) fn new() -> Self {
        Self {
            source: Mutex::default(),
            directory: Mutex::default(),
            open: Mutex::default(),
            seen: Mutex::default(),
        }
    }

    pub(crate) fn set_source(&self, source: Arc<dyn SnapshotSource>) {
        *self.source.lock() = Some(source);
    }

    pub(crate) fn set_directory(&self, directory: InodeNo) {
        *self.directory.lock() = Some(directory).filter(|it| !it.is_in_snapshots());
    }

    pub(crate) fn source(&self) -> Option<Arc<dyn SnapshotSource>> {
        self.source.lock().clone()
    }

    /// The directory in which `.snapshots` appears, and whose past it shows.
    pub(crate) fn directory(&self) -> InodeNo {
        self.directory.lock().unwrap_or(InodeNo::ROOT)
    }

    pub(crate) fn close_idle(&self, now: Time) {
        self.open.lock().retain(|open| now.since(open.last_used) < IDLE_TIMEOUT);
    }

    /// Marks the snapshot `id` as used, and returns it. If it is not open, adds `opened`.
    pub(crate) fn touch(&self, id: u32, now: Time, opened: Option<Arc<F>>) -> Option<Arc<F>> {
        let mut open = self.open.lock();
        let position = open.iter().position(|open| open.id == id);
        let fs = position.map(|position| open.remove(position).fs).or(opened)?;
        if open.len() == MAX_OPEN {
            open.remove(0);
        }
        open.push(Open { id, fs: Arc::clone(&fs), last_used: now });
        Some(fs)
    }
}
