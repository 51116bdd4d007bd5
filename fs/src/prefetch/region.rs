//! Prefetching by inode number, for cold tree walks. A tree that was created together has adjacent
//! inodes, so one lock request and a few reads replace a chain of waits for each of its levels.

use lockservice::{Mode, Span};

use crate::{
    cache::state::PAGE_COST,
    layout::{geometry::InodeNo, span::covering_spans},
    prefetch::{Prefetcher, locks_of, state::REGION_INODES},
};

/// A region is prefetched only if the cache could hold a page for each inode this many times.
const MIN_CACHE_RATIO: u64 = 4;
/// The inodes that are fetched with one whose present rights a reader of a snapshot needs.
const NEIGHBOURHOOD_INODES: u32 = 64;

impl Prefetcher {
    /// The shared lock of `ino` is missing. If a walk is entering its region, locks and loads every
    /// inode there that no other mount is changing. An error recurs for the inode that is used.
    pub(super) async fn prefetch_region(&self, ino: InodeNo) {
        let fits =
            self.ctx.config.cache_bytes >= MIN_CACHE_RATIO * PAGE_COST * u64::from(REGION_INODES);
        if !fits || !self.ctx.state.lock().prefetch.entry_locks.of(Mode::Shared).enter_region(ino) {
            return;
        }
        self.fetch_free(&around(ino, REGION_INODES)).await;
    }

    /// Locks and loads `ino` and its neighbours, and takes them from another mount after repeated misses.
    pub(crate) async fn prefetch_neighbourhood(&self, ino: InodeNo) {
        let now = self.ctx.world.clock.now();
        let is_isolated =
            self.ctx.state.lock().prefetch.record_entry_miss(ino, Mode::Shared, now) == 1;
        let inos = around(ino, NEIGHBOURHOOD_INODES);
        self.fetch_free(&inos).await;
        if !is_isolated && !self.missing_inodes(&[ino], Mode::Shared).is_empty() {
            let _ = self.fetch_inodes(&inos, Mode::Shared).await;
        }
    }

    async fn fetch_free(&self, inos: &[InodeNo]) {
        let missing = self.missing_inodes(inos, Mode::Shared);
        if self.request_free_locks(&missing, Mode::Shared).await.is_ok() {
            let _ = self.load_locked(missing).await;
        }
    }
}

/// The locks that [`Prefetcher::prefetch_neighbourhood`] requests.
pub(crate) fn neighbourhood(ino: InodeNo) -> Vec<Span> {
    covering_spans(&locks_of(&around(ino, NEIGHBOURHOOD_INODES)), 1)
}

/// The aligned group of `count` inodes that has `ino`.
fn around(ino: InodeNo, count: u32) -> Vec<InodeNo> {
    let first = ino.index() / count * count;
    (first..first + count).filter_map(|index| InodeNo::new(ino.segment(), index)).collect()
}
