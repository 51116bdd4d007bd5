//! Detects hung user functions. The thread of a native attempt alternates between user code and
//! framework code, which user code calls to read, write or count. A function is considered hung if
//! the thread stays in user code for the whole task timeout.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use world::World;

use crate::{data::shuffle::order::Partition, error::Error};

/// Minimum and maximum polling interval.
const POLL_BOUNDS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// Counts switches between framework and user code; an odd value means user code. Only the
/// attempt's thread writes the counter, several times per record, so it avoids atomic
/// read-modify-write.
#[derive(Default)]
pub(crate) struct Watchdog(AtomicU64);

impl Watchdog {
    fn toggle(&self) {
        self.0.store(self.0.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    /// Runs `work` on the other side: as user code when called from the framework, and vice versa.
    #[inline(always)]
    pub(crate) fn switch<T>(&self, work: impl FnOnce() -> T) -> T {
        self.toggle();
        let result = work();
        self.toggle();
        result
    }

    /// Completes when user code has run for `limit` without reading, writing or counting. Time in
    /// framework code does not count.
    pub(crate) async fn timed_out(&self, world: &World, limit: Duration) {
        if limit.is_zero() {
            return std::future::pending().await;
        }
        let (mut seen, mut since) = (self.0.load(Ordering::Relaxed), world.clock.now());
        loop {
            let now = world.clock.now();
            let switches = self.0.load(Ordering::Relaxed);
            if switches != seen || switches.is_multiple_of(2) {
                (seen, since) = (switches, now);
            } else if now.since(since) >= limit {
                return;
            }
            world.clock.sleep_until(now + (limit / 8).clamp(POLL_BOUNDS.0, POLL_BOUNDS.1)).await;
        }
    }
}

/// Runs a job's partitioner as user code under the watchdog.
pub(crate) struct WatchedPartition {
    pub(crate) partition: Arc<dyn Partition>,
    pub(crate) watchdog: Arc<Watchdog>,
}

impl Partition for WatchedPartition {
    fn of(&self, key: &[u8], partitions: u32) -> Result<u32, Error> {
        self.watchdog.switch(|| self.partition.of(key, partitions))
    }

    fn of_hashed(&self, key: &[u8], hash: u64, partitions: u32) -> Result<u32, Error> {
        self.watchdog.switch(|| self.partition.of_hashed(key, hash, partitions))
    }
}
