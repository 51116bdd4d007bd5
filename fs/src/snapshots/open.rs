//! The snapshots that a mount has opened, each as a read-only file system. Their caches share one
//! budget, most of which goes to the snapshots that are being read.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use blockstore::VirtualDisk;
use parking_lot::Mutex;
use world::Time;

use super::{
    list::SeenList,
    listing::{SnapshotListing, UndoReply},
    origins::Origins,
};
use crate::{error::Error, layout::geometry::InodeNo};

/// The budget is the mount's cache size divided by this value, and at least the minimum.
const BUDGET_DIVISOR: u64 = 2;
const MIN_BUDGET_BYTES: u64 = 4 << 20;
/// The budget for each open snapshot, which limits their number. A snapshot that was closed is
/// opened again when it is used.
const MIN_SHARE_BYTES: u64 = 256 << 10;
/// A snapshot that was not used for this long is inactive.
const ACTIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// While a snapshot is active, the inactive ones share at most the budget divided by this value.
const INACTIVE_DIVISOR: u64 = 4;
/// A snapshot that was not used for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A snapshot that can be read.
pub struct OpenedSnapshot {
    /// Its content.
    pub disk: Arc<dyn VirtualDisk>,
    /// Whether nobody has chosen to keep its files, as with a schedule.
    pub is_automatic: bool,
}

/// The snapshots of a volume.
#[async_trait]
pub trait SnapshotSource: Send + Sync {
    /// The id and the name of each snapshot, by ascending id. Ids start at 1 and are never reused.
    async fn list(&self) -> Result<Vec<(u32, String)>, Error>;

    /// Opens a snapshot, or fails with [`Error::Stale`] if it was deleted.
    async fn open(&self, id: u32) -> Result<OpenedSnapshot, Error>;

    /// How long a list may be cached, from the call of [`Self::list`] on. A client that creates or
    /// deletes a snapshot must wait for longer than this before reporting success.
    fn list_lifetime(&self) -> Duration {
        Duration::ZERO
    }

    /// The snapshots as Plumeria's own tools need them.
    async fn listing(&self) -> Result<SnapshotListing, Error> {
        Err(Error::NotSupported)
    }

    /// As [`Self::listing`], for the snapshots that were taken before a restore.
    async fn undo_listing(&self) -> Result<SnapshotListing, Error> {
        Ok(SnapshotListing::default())
    }

    /// Takes such a snapshot.
    async fn take_undo_snapshot(&self) -> UndoReply {
        UndoReply::Refused("this mount cannot take snapshots".to_owned())
    }
}

/// A file system whose cache can change its size.
pub(crate) trait ResizableCache {
    /// `is_shared` says that several snapshots are being read.
    fn resize_cache(&self, capacity: u64, is_shared: bool);
}

struct Open<F> {
    fs: Arc<F>,
    last_used: Time,
    is_active: bool,
}

/// What a mount shows under `.snapshots`. `F` is the file system of an open snapshot.
pub(crate) struct Snapshots<F> {
    source: Mutex<Option<Arc<dyn SnapshotSource>>>,
    /// The directory in which `.snapshots` appears, unless that is the root.
    directory: Mutex<Option<InodeNo>>,
    /// The capacity of all caches together.
    budget: u64,
    /// By id. Locked before the state of a snapshot.
    open: Mutex<BTreeMap<u32, Open<F>>>,
    pub(crate) seen: Mutex<Option<SeenList>>,
    /// Held while an expiring list is read again, so that concurrent lookups send one request.
    pub(crate) renewal: tokio::sync::Mutex<()>,
    pub(crate) origins: Mutex<Origins>,
    /// Set in the file system of a snapshot; see [`OpenedSnapshot::is_automatic`].
    pub(crate) automatic: OnceLock<bool>,
}

impl<F: ResizableCache> Snapshots<F> {
    /// `cache_bytes` is the cache size of the mount.
    pub(crate) fn new(cache_bytes: u64) -> Self {
        Self {
            source: Mutex::default(),
            directory: Mutex::default(),
            budget: (cache_bytes / BUDGET_DIVISOR).max(MIN_BUDGET_BYTES),
            open: Mutex::default(),
            seen: Mutex::default(),
            renewal: tokio::sync::Mutex::default(),
            origins: Mutex::default(),
            automatic: OnceLock::new(),
        }
    }

    pub(crate) fn is_automatic(&self) -> bool {
        self.automatic.get() != Some(&false)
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

    /// The snapshot `id`, if it is open.
    pub(crate) fn get(&self, id: u32) -> Option<Arc<F>> {
        self.open.lock().get(&id).map(|open| Arc::clone(&open.fs))
    }

    pub(crate) fn all_open(&self) -> Vec<Arc<F>> {
        self.open.lock().values().map(|open| Arc::clone(&open.fs)).collect()
    }

    /// Closes the idle snapshots, and gives the memory of the inactive ones to the others.
    pub(crate) fn close_idle(&self, now: Time) {
        let mut open = self.open.lock();
        open.retain(|_, open| now.since(open.last_used) < IDLE_TIMEOUT);
        self.divide_budget(&mut open, now);
    }

    /// Marks the snapshot `id` as used, and returns it. If it is not open, adds `opened`.
    pub(crate) fn touch(&self, id: u32, now: Time, opened: Option<Arc<F>>) -> Option<Arc<F>> {
        let mut open = self.open.lock();
        if let Some(fs) = opened.filter(|_| !open.contains_key(&id)) {
            if open.len() as u64 >= self.budget / MIN_SHARE_BYTES {
                let oldest = *open.iter().min_by_key(|(_, open)| open.last_used)?.0;
                open.remove(&oldest);
            }
            open.insert(id, Open { fs, last_used: now, is_active: false });
        }
        let used = open.get_mut(&id)?;
        used.last_used = now;
        let fs = Arc::clone(&used.fs);
        if !used.is_active {
            self.divide_budget(&mut open, now);
        }
        Some(fs)
    }

    fn divide_budget(&self, open: &mut BTreeMap<u32, Open<F>>, now: Time) {
        for snapshot in open.values_mut() {
            snapshot.is_active = now.since(snapshot.last_used) < ACTIVE_TIMEOUT;
        }
        let all = open.len() as u64;
        let active = open.values().filter(|snapshot| snapshot.is_active).count() as u64;
        if active == 0 {
            return;
        }
        let inactive = all - active;
        let inactive_share =
            (self.budget / all).min(self.budget / INACTIVE_DIVISOR / inactive.max(1));
        let active_share = (self.budget - inactive * inactive_share) / active;
        for snapshot in open.values() {
            let share = if snapshot.is_active { active_share } else { inactive_share };
            snapshot.fs.resize_cache(share, active > 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;

    const MIB: u64 = 1 << 20;

    impl ResizableCache for AtomicU64 {
        fn resize_cache(&self, capacity: u64, _: bool) {
            self.store(capacity, Relaxed);
        }
    }

    fn at(milliseconds: u64) -> Time {
        Time::ZERO + Duration::from_millis(milliseconds)
    }

    fn capacities(snapshots: &Snapshots<AtomicU64>) -> Vec<u64> {
        snapshots.all_open().iter().map(|it| it.load(Relaxed)).collect()
    }

    #[test]
    fn active_snapshots_get_most_of_the_budget() {
        let snapshots = Snapshots::new(192 * MIB);
        let touch = |id, time| snapshots.touch(id, at(time), Some(Arc::default()));
        touch(1, 0);
        assert_eq!(capacities(&snapshots), [96 * MIB]);
        touch(2, 0);
        touch(3, 1500);
        assert_eq!(capacities(&snapshots), [32 * MIB; 3]);
        snapshots.close_idle(at(3000));
        assert_eq!(capacities(&snapshots), [12 * MIB, 12 * MIB, 72 * MIB]);
        touch(1, 3000);
        assert_eq!(capacities(&snapshots), [36 * MIB, 24 * MIB, 36 * MIB]);
        snapshots.close_idle(at(62_000));
        assert_eq!(capacities(&snapshots), [36 * MIB]);
    }

    #[test]
    fn budget_limits_the_open_snapshots() {
        let snapshots = Snapshots::new(8 * MIB);
        for id in 1..=20 {
            snapshots.touch(id, at(u64::from(id)), Some(Arc::default()));
            assert!(capacities(&snapshots).iter().sum::<u64>() <= 4 * MIB);
        }
        assert_eq!(capacities(&snapshots), [MIN_SHARE_BYTES; 16]);
        assert!(snapshots.get(4).is_none() && snapshots.get(5).is_some());
    }
}
