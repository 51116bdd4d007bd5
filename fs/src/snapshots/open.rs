//! The snapshots that a mount has opened, each as a read-only file system with a small cache.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use async_trait::async_trait;
use blockstore::VirtualDisk;
use parking_lot::Mutex;
use world::{Time, World};

use super::{list::SeenList, locks::SnapshotLocks};
use crate::{config::Config, error::Error, fs::Fs, layout::geometry::InodeNo};

/// Limit on the snapshots that are open at a time. Others are opened again when they are used.
const MAX_OPEN: usize = 4;
/// Each open snapshot has the mount's cache size divided by this value.
const CACHE_DIVISOR: u64 = 16;
const MIN_CACHE_BYTES: u64 = 8 << 20;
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

struct Open {
    id: u32,
    fs: Arc<Fs>,
    last_used: Time,
}

/// What a mount shows under `.snapshots`.
#[derive(Default)]
pub(crate) struct Snapshots {
    source: Mutex<Option<Arc<dyn SnapshotSource>>>,
    /// The directory in which `.snapshots` appears, unless that is the root.
    directory: Mutex<Option<InodeNo>>,
    /// Least recently used first.
    open: Mutex<Vec<Open>>,
    pub(crate) seen: Mutex<Option<SeenList>>,
}

impl Snapshots {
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

    fn touch(&self, id: u32, now: Time, opened: Option<Arc<Fs>>) -> Option<Arc<Fs>> {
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

impl Fs {
    /// Starts a read-only file system on the disk of a snapshot. It takes no locks, and needs no
    /// [`Fs::close`].
    ///
    /// # Errors
    /// If the snapshot has an unknown format or feature, or the disk fails.
    pub async fn open_snapshot(
        world: World,
        disk: Arc<dyn VirtualDisk>,
        config: Config,
    ) -> Result<Arc<Self>, Error> {
        let locks = Arc::new(SnapshotLocks::always_held(world.clone()));
        let fs = Self::new(world, disk, locks, Config { read_only: true, ..config });
        fs.is_snapshot.store(true, Ordering::Relaxed);
        fs.start().await?;
        Ok(fs)
    }

    /// Shows the snapshots of `source` in the hidden directory `.snapshots` of the root.
    pub fn show_snapshots(&self, source: Arc<dyn SnapshotSource>) {
        *self.snapshots.source.lock() = Some(source);
    }

    /// Moves `.snapshots` to `directory`, for a mount of only that tree. Each snapshot then shows
    /// only that directory.
    pub fn show_snapshots_in(&self, directory: InodeNo) {
        *self.snapshots.directory.lock() = Some(directory).filter(|it| !it.is_in_snapshots());
    }

    /// Whether this file system was opened with [`Fs::open_snapshot`], or is a read replica.
    #[must_use]
    pub fn is_snapshot(&self) -> bool {
        self.is_snapshot.load(Ordering::Relaxed)
    }

    /// Opens a snapshot with a part of this mount's cache size.
    pub(super) async fn open_with_small_cache(
        &self,
        disk: Arc<dyn VirtualDisk>,
    ) -> Result<Arc<Self>, Error> {
        let cache_bytes = (self.config.cache_bytes / CACHE_DIVISOR).max(MIN_CACHE_BYTES);
        let config = Config { cache_bytes, ..self.config.clone() };
        Self::open_snapshot(self.world.clone(), disk, config).await
    }

    /// The file system of the snapshot with this id.
    pub(crate) async fn snapshot(&self, id: u32) -> Result<Arc<Self>, Error> {
        if let Some(fs) = self.snapshots.touch(id, self.world.clock.now(), None) {
            return Ok(fs);
        }
        let disk = self.snapshots.source().ok_or(Error::Stale)?.open(id).await?;
        let fs = self.open_with_small_cache(disk).await?;
        self.snapshots.touch(id, self.world.clock.now(), Some(fs)).ok_or(Error::Stale)
    }
}
