//! Divides the cache capacity among clean data, dirty data and unflushed metadata.
//!
//! Only clean entries can be evicted, so everything else has a share of the capacity. A commit
//! starts when uncommitted metadata takes an eighth of it, and a checkpoint when committed metadata
//! takes an eighth. `throttle` sets the share of dirty file data. All changes wait when the three
//! together take seven eighths.
//!
//! These are shares of what [`ExternalMemory`] leaves of the configured size.

use crate::{cache::state::INODE_COST, state::State};

/// The bytes of a mount that are outside its cache and its journal, but count against the capacity.
/// They are updated periodically.
#[derive(Default)]
pub(crate) struct ExternalMemory {
    /// The front end's tables, and the lookup counts that mirror them.
    pub frontend: u64,
    /// The clerk's record of held locks.
    pub locks: u64,
    /// The caches of the open snapshots.
    pub snapshots: u64,
}

impl ExternalMemory {
    const fn total(&self) -> u64 {
        self.frontend + self.locks + self.snapshots
    }
}

impl State {
    /// The part of `capacity` for the cache and the journal. It is at least a quarter, because the
    /// mount cannot always reduce its external memory.
    pub(crate) fn available(&self, capacity: u64) -> u64 {
        capacity.saturating_sub(self.external_memory.total()).max(capacity / 4)
    }

    /// The bytes that count against the capacity.
    pub(crate) fn memory(&self) -> u64 {
        self.cache.bytes() + self.journal.memory() + self.external_memory.total()
    }

    /// Evicts clean entries until the memory in use fits `capacity`, with bounded effort.
    pub(crate) fn evict(&mut self, capacity: u64) {
        self.cache.evict(self.available(capacity), self.journal.memory());
    }

    /// The bytes that only write-back can free.
    pub(crate) fn dirty_cost(&self) -> u64 {
        self.cache.dirty_bytes() + self.writeback.len() as u64 * INODE_COST
    }

    /// Whether write-back must start before the dirty data has reached its age limit.
    pub(crate) fn has_dirty_pressure(&self, capacity: u64) -> bool {
        self.dirty_cost() > self.throttle.background_threshold(self.available(capacity))
    }

    /// Whether a write of `length` bytes must wait for the throttle.
    pub(crate) fn exceeds_dirty_limit(&self, length: u64, capacity: u64) -> bool {
        !self.throttle.has_room(self.dirty_cost() + length, self.available(capacity))
    }

    /// Whether changes must wait for a commit and a checkpoint. They never wait on a full disk,
    /// because the change may be the deletion that frees space.
    pub(crate) fn exceeds_metadata_limit(&self, capacity: u64) -> bool {
        let capacity = self.available(capacity);
        let available = (capacity / 8 * 7).saturating_sub(self.dirty_cost());
        !self.journal.is_disk_full()
            && self.journal.uncommitted_cost() + self.journal.checkpoint_cost()
                > available.max(capacity / 8)
    }
}
