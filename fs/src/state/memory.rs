//! Divides the cache capacity among clean data, dirty data and unflushed metadata.
//!
//! Only clean entries can be evicted, so everything else has a share of the capacity. A commit
//! starts when uncommitted metadata takes an eighth of it, and a checkpoint when committed metadata
//! takes an eighth. `throttle` sets the share of dirty file data. All changes wait when the three
//! together take seven eighths.
//!
//! These are shares of what [`ExternalMemory`] leaves of the configured size.

use crate::{
    cache::state::{INODE_COST, entry::CachedInode},
    layout::geometry::InodeNo,
    state::State,
    writeback::state::throttle::hard_limit,
};

/// The dirty bytes of a file up to which its writes may pass the throttle.
const MAX_UNTHROTTLED_BYTES: u64 = 2 << 20;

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

    /// Whether a write of `length` bytes to `ino` need not wait for the throttle. A file that has been
    /// synced may pass, because its data can leave through the journal while write-back is stalled.
    pub(crate) fn admit_write(&mut self, ino: InodeNo, length: u64, capacity: u64) -> bool {
        let (dirty, available) = (self.dirty_cost() + length, self.available(capacity));
        if self.throttle.has_room(dirty, available) {
            return true;
        }
        let is_small = |it: &&CachedInode| it.data.dirty_bytes() + length <= MAX_UNTHROTTLED_BYTES;
        let Some(cached) = self.cache.inode(ino).filter(is_small) else { return false };
        dirty < hard_limit(available)
            && (cached.was_synced || self.throttle.admit_small_write(length + INODE_COST))
    }

    /// Whether a write that the throttle has admitted can go on. One to a clean file always can, so that a
    /// write that had to get its lock back does not starve.
    pub(crate) fn has_room_for_admitted(&self, ino: InodeNo, capacity: u64) -> bool {
        self.throttle.has_room_for_admitted(self.dirty_cost(), self.available(capacity))
            || self.cache.inode(ino).is_none_or(|cached| cached.data.dirty_bytes() == 0)
            || self.has_room_beside_failed_files(capacity)
    }

    /// Files whose write-back failed do not drain, so only the hard limit applies to them.
    pub(crate) fn has_room_beside_failed_files(&self, capacity: u64) -> bool {
        self.dirty_cost() < hard_limit(self.available(capacity))
            && self.writeback.all_failed(&self.cache)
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
