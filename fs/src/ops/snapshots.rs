//! Opens a snapshot as a file system, and shows snapshots under `.snapshots`.

use std::sync::{Arc, atomic::Ordering};

use blockstore::VirtualDisk;
use world::World;

use crate::snapshots::listing::{SnapshotListing, UndoReply};
use crate::{
    config::Config,
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    ops::snapshot_tree::SnapshotTree,
    snapshots::{
        locks::SnapshotLocks,
        open::{ResizableCache, SnapshotSource},
    },
};

/// A snapshot is opened with the mount's cache size divided by this value.
const CACHE_DIVISOR: u64 = 16;
const MIN_CACHE_BYTES: u64 = 8 << 20;
/// While several snapshots are read, the nearby small files that must be read from one before it
/// prefetches the others: about a third. Readers that divide a set of files among the snapshots
/// would otherwise load the whole set from each.
const SHARED_PREFETCH_THRESHOLD: usize = 40;

impl ResizableCache for Fs {
    fn resize_cache(&self, capacity: u64, is_shared: bool) {
        self.ctx.resize_cache(capacity);
        self.ctx.state.lock().prefetch.small_files.threshold =
            if is_shared { SHARED_PREFETCH_THRESHOLD } else { 0 };
    }
}

impl Fs {
    pub(super) const fn snapshot_tree(&self) -> SnapshotTree<'_> {
        SnapshotTree { fs: self }
    }

    /// Starts a read-only file system on the disk of a snapshot. It takes no locks, and needs no
    /// [`Fs::close`].
    ///
    /// # Errors
    /// If the snapshot has an unknown format or feature, or the disk fails.
    #[world::compile_once]
    pub async fn open_snapshot(
        world: World,
        disk: Arc<dyn VirtualDisk>,
        config: Config,
    ) -> Result<Arc<Self>, Error> {
        let locks = Arc::new(SnapshotLocks::always_held(world.clone()));
        let fs = Self::new(world, disk, locks, Config { read_only: true, ..config });
        fs.ctx.is_snapshot.store(true, Ordering::Relaxed);
        fs.start().await?;
        Ok(fs)
    }

    /// Shows the snapshots of `source` in the hidden directory `.snapshots` of the root.
    pub fn show_snapshots(&self, source: Arc<dyn SnapshotSource>) {
        self.snapshots.set_source(source);
    }

    /// Moves `.snapshots` to `directory`, for a mount of only that tree. Each snapshot then shows
    /// only that directory.
    pub fn show_snapshots_in(&self, directory: InodeNo) {
        self.snapshots.set_directory(directory);
    }

    /// Whether this file system was opened with [`Fs::open_snapshot`], or is a read replica.
    #[must_use]
    pub fn is_snapshot(&self) -> bool {
        self.ctx.is_snapshot.load(Ordering::Relaxed)
    }

    /// The memory of the snapshots that this mount has opened. The state mutex must not be held.
    pub(crate) fn snapshot_cache_bytes(&self) -> u64 {
        let retained = self.retained.lock().all_open();
        let open = self.snapshots.all_open().into_iter().chain(retained);
        open.map(|fs| fs.ctx.state.lock().memory()).sum()
    }

    /// Opens a snapshot with a part of this mount's cache size.
    pub(super) async fn open_with_small_cache(
        &self,
        disk: Arc<dyn VirtualDisk>,
    ) -> Result<Arc<Self>, Error> {
        let cache_bytes = (self.ctx.config.cache_bytes / CACHE_DIVISOR).max(MIN_CACHE_BYTES);
        let config = Config { cache_bytes, ..self.ctx.config.clone() };
        let fs = Self::open_snapshot(self.ctx.world.clone(), disk, config).await?;
        if let Some(timeout) = self.outage_timeout() {
            fs.set_outage_timeout(timeout);
        }
        Ok(fs)
    }

    /// The snapshots that the file system shows.
    ///
    /// # Errors
    /// [`Error::NotSupported`] if it shows none, or if the cluster fails.
    pub async fn snapshot_listing(&self) -> Result<SnapshotListing, Error> {
        self.snapshots.source().ok_or(Error::NotSupported)?.listing().await
    }

    /// As [`Self::snapshot_listing`], for the snapshots that were taken before a restore.
    ///
    /// # Errors
    /// As for [`Self::snapshot_listing`].
    pub async fn undo_listing(&self) -> Result<SnapshotListing, Error> {
        self.snapshots.source().ok_or(Error::NotSupported)?.undo_listing().await
    }

    /// Takes a snapshot before a restore into the file system.
    pub async fn take_undo_snapshot(&self) -> UndoReply {
        match self.snapshots.source().filter(|_| self.is_writable()) {
            Some(source) => source.take_undo_snapshot().await,
            None => UndoReply::Refused("the mount is read-only".to_owned()),
        }
    }
}
