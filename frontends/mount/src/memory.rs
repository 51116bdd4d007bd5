//! Keeps the daemon's memory within the cache size (`docs/internals/cache.md#memory`).
//!
//! A periodic task counts this crate's tables against the file system's cache, limits the inodes
//! that the kernel references, and returns free memory to the operating system.

use std::{sync::Weak, time::Duration};

use fs::Stats;
use fuse::Notifier;
use world::{World, heap};

use crate::filesystem::MountedFs;

/// The time between reviews of a busy mount, and of an idle one.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The most inodes that the kernel evicts in one call. A handover or an unmount waits for that call.
const PRUNE_BATCH: usize = 1024;
/// The quiet reviews in a row after which the mount counts as idle.
const IDLE_REVIEWS: u32 = 3;
/// The least amount of memory that is worth a trim.
const MIN_TRIM_BYTES: u64 = 4 << 20;
/// The most transactions between two reviews of a quiet mount.
const MAX_QUIET_OPERATIONS: u64 = 8;

/// Reviews the memory of a mount until it is dropped.
pub(crate) async fn supervise(world: World, mounted: Weak<MountedFs>, notifier: Notifier) {
    let mut policy = TrimPolicy::default();
    loop {
        world.clock.sleep(if policy.is_idle() { IDLE_INTERVAL } else { BUSY_INTERVAL }).await;
        let Some(mounted) = mounted.upgrade() else { return };
        // A reconnect holds the write lock.
        let Some(fs) = mounted.fs.try_read().map(|fs| fs.clone()) else { continue };
        mounted.names.lock().sweep(world.clock.now(), |ino| mounted.lookups.contains(ino));
        let names = mounted.names.lock().memory();
        let paths = mounted.monitor.paths.lock().memory();
        let references = mounted.lookups.memory();
        fs.set_frontend_memory(names + paths + references);
        let (stats, capacity) = (fs.stats(), fs.cache_capacity());
        let limit = capacity / 8 * 3;
        let victims =
            if notifier.can_prune() { mounted.lookups.select_unused(limit) } else { Vec::new() };
        // A notification waits while the notifier is paused, and must not keep the mount alive.
        drop((fs, mounted));
        for batch in victims.chunks(PRUNE_BATCH) {
            notifier.prune(batch.to_vec()).await;
        }
        if heap::resident_bytes().is_some_and(|it| policy.should_trim(it, &stats, capacity)) {
            world.blocking(heap::trim).await;
            policy.on_trimmed(heap::resident_bytes().unwrap_or(0));
        }
    }
}

/// Decides when to return the allocator's free pages. A trim delays allocations, and each returned
/// page costs a fault when it is used again, so a busy mount trims only beyond its cache size.
#[derive(Default)]
struct TrimPolicy {
    /// The statistics at the last review.
    last: Stats,
    quiet_reviews: u32,
    /// The least [`Self::excess`] since the last trim, which no trim can release.
    overhead: i128,
    /// Whether there was a trim since the mount became idle.
    is_trimmed: bool,
}

impl TrimPolicy {
    const fn is_idle(&self) -> bool {
        self.quiet_reviews >= IDLE_REVIEWS
    }

    /// The resident memory beyond the estimate of what is in use. The estimate may be too high.
    fn excess(&self, resident: u64) -> i128 {
        i128::from(resident) - i128::from(self.last.cached_bytes)
    }

    fn should_trim(&mut self, resident: u64, stats: &Stats, capacity: u64) -> bool {
        let is_quiet = stats.operations.abs_diff(self.last.operations) <= MAX_QUIET_OPERATIONS;
        self.quiet_reviews = if is_quiet { self.quiet_reviews.saturating_add(1) } else { 0 };
        self.is_trimmed &= is_quiet;
        self.last = *stats;
        self.overhead = self.overhead.min(self.excess(resident));
        let growth = self.excess(resident) - self.overhead;
        if self.is_idle() {
            return !self.is_trimmed || growth >= i128::from(MIN_TRIM_BYTES);
        }
        let slack = (capacity / 16).max(8 * MIN_TRIM_BYTES);
        resident > capacity + slack && growth >= i128::from(slack)
    }

    fn on_trimmed(&mut self, resident: u64) {
        self.overhead = self.excess(resident);
        self.is_trimmed = self.is_idle();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Reviews a mount with a cache of 512 MiB, whose trims release nothing.
    fn review(policy: &mut TrimPolicy, resident_mib: u64, used_mib: u64, operations: u64) -> bool {
        let stats = Stats { cached_bytes: used_mib * MIB, operations, ..Stats::default() };
        let trims = policy.should_trim(resident_mib * MIB, &stats, 512 * MIB);
        if trims {
            policy.on_trimmed(resident_mib * MIB);
        }
        trims
    }

    #[test]
    fn busy_mount_trims_only_beyond_its_cache_size() {
        let policy = &mut TrimPolicy::default();
        assert!(!review(policy, 500, 100, 1000));
        assert!(review(policy, 600, 500, 2000));
        assert!(!review(policy, 610, 500, 3000), "the last trim released nothing");
    }

    #[test]
    fn idle_mount_trims_again_only_after_more_was_freed() {
        let policy = &mut TrimPolicy::default();
        let trims = [(); 6].map(|()| review(policy, 300, 100, 1000));
        assert_eq!(trims, [false, false, false, true, false, false]);
        assert!(review(policy, 300, 50, 1000));
    }
}
