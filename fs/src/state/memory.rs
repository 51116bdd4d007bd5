//! Divides the cache capacity among clean data, dirty data and unflushed metadata.
//!
//! Only clean entries can be evicted, so everything else has a share of the capacity. A commit
//! starts when uncommitted metadata takes an eighth of it, and a checkpoint when committed metadata
//! takes an eighth. `throttle` sets the share of dirty file data. All changes wait when the three
//! together take seven eighths.

use crate::{cache::state::INODE_COST, state::State};

impl State {
    /// The bytes that count against the capacity.
    pub(crate) fn memory(&self) -> u64 {
        self.cache.bytes() + self.journal.memory()
    }

    /// Evicts clean entries until the memory in use fits `capacity`, with bounded effort.
    pub(crate) fn evict(&mut self, capacity: u64) {
        self.cache.evict(capacity, self.journal.memory());
    }

    /// The bytes that only write-back can free.
    pub(crate) fn dirty_cost(&self) -> u64 {
        self.cache.dirty_bytes() + self.writeback.len() as u64 * INODE_COST
    }

    /// Whether write-back must start before the dirty data has reached its age limit.
    pub(crate) fn has_dirty_pressure(&self, capacity: u64) -> bool {
        self.dirty_cost() > self.throttle.background_threshold(capacity)
    }

    /// Whether a write of `length` bytes must wait for the throttle.
    pub(crate) fn exceeds_dirty_limit(&self, length: u64, capacity: u64) -> bool {
        !self.throttle.has_room(self.dirty_cost() + length, capacity)
    }

    /// Whether changes must wait for a commit and a checkpoint. They never wait on a full disk,
    /// because the change may be the deletion that frees space.
    pub(crate) fn exceeds_metadata_limit(&self, capacity: u64) -> bool {
        let available = (capacity / 8 * 7).saturating_sub(self.dirty_cost());
        !self.journal.is_disk_full()
            && self.journal.uncommitted_cost() + self.journal.checkpoint_cost()
                > available.max(capacity / 8)
    }
}
