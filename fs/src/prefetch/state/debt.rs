//! Stops the prefetching of small files while less than half of it is used, as for a shuffled data set
//! that exceeds the cache.

use std::time::Duration;

use blockstore::PAGE;
use world::Time;

/// A miss repays its size divided by this value, so that prefetching finds out when it helps again.
const MISS_DIVISOR: u64 = 16;
/// The debt ends after this time without a miss.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The prefetched bytes that reads have not paid for. A byte that is used repays two.
#[derive(Default)]
pub(crate) struct Debt {
    bytes: u64,
    last_miss: Time,
}

impl Debt {
    /// Records a miss of a file of `size` bytes. Returns the bytes that may be prefetched: the debt is
    /// limited to the cache's `capacity`.
    pub(crate) fn on_miss(&mut self, size: u64, capacity: u64, now: Time) -> u64 {
        if now.since(std::mem::replace(&mut self.last_miss, now)) >= IDLE_TIMEOUT {
            self.bytes = 0;
        }
        self.bytes = self.bytes.saturating_sub(cost(size) / MISS_DIVISOR);
        capacity.saturating_sub(self.bytes)
    }

    pub(crate) const fn on_prefetch(&mut self, size: u64) {
        self.bytes += cost(size);
    }

    pub(crate) const fn on_use(&mut self, size: u64) {
        self.bytes = self.bytes.saturating_sub(2 * cost(size));
    }
}

const fn cost(size: u64) -> u64 {
    size.next_multiple_of(PAGE)
}
