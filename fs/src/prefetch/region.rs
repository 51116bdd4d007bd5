//! Prefetching by inode number, for cold tree walks. A tree that was created together has adjacent
//! inodes, so one lock request and a few reads replace a chain of waits for each of its levels.

use lockservice::Mode;

use crate::{
    cache::state::PAGE_COST,
    layout::geometry::InodeNo,
    prefetch::{Prefetcher, state::REGION_INODES},
};

/// A region is prefetched only if the cache could hold a page for each inode this many times.
const MIN_CACHE_RATIO: u64 = 4;

impl Prefetcher {
    /// The shared lock of `ino` is missing. If a walk is entering its region, locks and loads every
    /// inode there that no other mount is changing. An error recurs for the inode that is used.
    pub(super) async fn prefetch_region(&self, ino: InodeNo) {
        let fits =
            self.ctx.config.cache_bytes >= MIN_CACHE_RATIO * PAGE_COST * u64::from(REGION_INODES);
        if !fits || !self.ctx.state.lock().prefetch.entry_locks.of(Mode::Shared).enter_region(ino) {
            return;
        }
        let first = ino.index() / REGION_INODES * REGION_INODES;
        let indices = first..first + REGION_INODES;
        let region = Vec::from_iter(indices.filter_map(|index| InodeNo::new(ino.segment(), index)));
        let missing = self.missing_inodes(&region, Mode::Shared);
        if self.request_free_locks(&missing, Mode::Shared).await.is_ok() {
            let _ = self.load_locked(missing).await;
        }
    }
}
