//! Keeps the daemon's memory within the cache size (`docs/internals/cache.md#memory`).
//!
//! A periodic task counts this crate's tables against the file system's cache, limits the inodes
//! that the kernel references, and returns free memory to the operating system. If the process still
//! takes too much, the cache shrinks.

use std::{
    sync::{
        Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fs::Stats;
use fuse::Notifier;
use world::{World, buffer::limit_idle_buffers, heap};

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
/// The process may exceed the cache size by a quarter, and at least by this much.
const MIN_MARGIN_BYTES: u64 = 128 << 20;

/// The memory for unused buffers beside a full cache, but at most an eighth of its size.
const MIN_IDLE_BUFFER_BYTES: u64 = 32 << 20;

/// Whether the memory of this process is that of one mount.
static OWNS_PROCESS: AtomicBool = AtomicBool::new(false);

/// Declares that this process serves one mount and nothing else. Call this before it starts a thread.
pub fn dedicate_process() {
    heap::use_one_arena();
    OWNS_PROCESS.store(true, Ordering::Relaxed);
}

/// The next value of what counts against the cache to keep the process within its margin. Evicting
/// small entries leaves gaps that can neither hold a page nor be trimmed, so the process grows although
/// the cache does not.
fn adjust_surcharge(surcharge: u64, resident: u64, capacity: u64) -> u64 {
    let limit = capacity + (capacity / 4).max(MIN_MARGIN_BYTES);
    (surcharge + resident).saturating_sub(limit).min(capacity / 2)
}

/// Reviews the memory of a mount until it is dropped.
pub(crate) async fn supervise(world: World, mounted: Weak<MountedFs>, notifier: Notifier) {
    let (mut policy, mut surcharge) = (TrimPolicy::default(), 0);
    loop {
        world.clock.sleep(if policy.is_idle() { IDLE_INTERVAL } else { BUSY_INTERVAL }).await;
        let Some(mounted) = mounted.upgrade() else { return };
        // A reconnect holds the write lock.
        let Some(fs) = mounted.sessions.fs.try_read().map(|fs| fs.clone()) else { continue };
        // A late request needs the record of the name that its caller has found.
        if !notifier.delays_requests() {
            mounted
                .replies
                .names
                .lock()
                .sweep(world.clock.now(), |ino| mounted.lookups.contains(ino));
        }
        let names = mounted.replies.names.lock().memory();
        let paths = mounted.monitor.paths.lock().memory();
        let references = mounted.lookups.memory();
        let (resident, capacity) = (heap::resident_bytes(), fs.cache_capacity());
        if let Some(resident) = resident.filter(|_| OWNS_PROCESS.load(Ordering::Relaxed)) {
            surcharge = adjust_surcharge(surcharge, resident, capacity);
        }
        fs.set_frontend_memory(names + paths + references + surcharge);
        let mut stats = fs.stats();
        if OWNS_PROCESS.load(Ordering::Relaxed) {
            let at_least = MIN_IDLE_BUFFER_BYTES.min(capacity / 8);
            limit_idle_buffers(
                at_least as usize,
                capacity.saturating_sub(stats.cached_bytes) as usize,
            );
        }
        stats.cached_bytes = stats.cached_bytes.saturating_sub(surcharge);
        let limit = capacity / 8 * 3;
        let victims =
            if notifier.can_prune() { mounted.lookups.select_unused(limit) } else { Vec::new() };
        // A notification waits while the notifier is paused, and must not keep the mount alive.
        drop((fs, mounted));
        for batch in victims.chunks(PRUNE_BATCH) {
            notifier.prune(batch.to_vec()).await;
        }
        if resident.is_some_and(|it| policy.should_trim(it, &stats, capacity)) {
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
    fn cache_shrinks_while_the_process_exceeds_its_margin() {
        let mut surcharge = 0;
        let surcharges = [640, 700, 700, 640, 900, 500, 400].map(|resident| {
            surcharge = adjust_surcharge(surcharge, resident * MIB, 512 * MIB);
            surcharge / MIB
        });
        assert_eq!(surcharges, [0, 60, 120, 120, 256, 116, 0]);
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
