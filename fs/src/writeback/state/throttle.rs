//! Write throttling: how much dirty data a mount may hold, given the speed of its disk.
//!
//! Every call that waits for write-back (fsync, truncate, a revocation) waits for the dirty data,
//! so the limit is what the disk writes in [`TARGET_BACKLOG`]. Write-back reports each flushed
//! batch, and writers may dirty as much again. Writers therefore advance at the speed of the disk
//! in steps of one batch. The state is pure: time is an argument.

use std::time::Duration;

use blockstore::Flow;
use world::Time;

/// The time that the disk should need for all dirty data.
const TARGET_BACKLOG: Duration = Duration::from_secs(1);
/// A shorter sample may be dominated by latency, so it never lowers the estimate.
pub(crate) const RELIABLE_SAMPLE: Duration = Duration::from_millis(500);
/// The lowest limit. Smaller batches would spend their time in the latency of flushes.
const MIN_LIMIT: u64 = 8 << 20;
/// The limit before the first measurement, which lets a first burst of writes run at full speed.
const INITIAL_LIMIT: u64 = 96 << 20;
/// On a link that is too slow for those limits, the limit is what it sends in this time.
const LINK_BACKLOG: Duration = Duration::from_secs(2);
/// The limit on the slowest links. One write of a program fits twice.
const MIN_LINK_LIMIT: u64 = 2 << 20;
/// The most bytes of one chunk in a batch. A block server commits this much at a time.
pub(crate) const MAX_BATCH_PER_CHUNK: u64 = 32 << 20;
/// The bytes that small files may add beyond the limit, between two admissions of waiting writers.
const SMALL_WRITE_CREDIT: u64 = 2 << 20;
/// The kernel's dirty pages may take the disk this many times as long as the mount's own.
const KERNEL_BACKLOGS: u64 = 10;
/// What the kernel may hold before the link has been measured, which small writes never do. The
/// slowest supported link sends it in about a minute.
const INITIAL_KERNEL_LIMIT: u64 = 32 << 20;

/// A temporary fall of the dirty limit before a snapshot.
#[derive(Clone, Copy)]
struct Shrinking {
    until: Time,
    limit_before: u64,
}

/// The dirty limit of a mount, and the writers that wait for it. Sizes are bytes of cache memory.
pub(crate) struct Throttle {
    /// The estimate of what the disk writes in [`TARGET_BACKLOG`].
    target: u64,
    /// Whether there was a reliable sample. Until then `target` is only a lower bound.
    measured: bool,
    /// Follows `target`, but falls slowly enough that writers keep half of the disk's speed.
    limit: u64,
    /// The limit that the rate of the link sets.
    link_limit: u64,
    is_link_measured: bool,
    /// Flushed by running jobs. The pages stay dirty until their job ends.
    flushed_in_jobs: u64,
    flushed_total: u64,
    /// While set, the limit falls to [`MIN_LIMIT`].
    shrinking: Option<Shrinking>,
    last_progress: Option<Time>,
    has_waiters: bool,
    /// Counts the times that all waiting writers were admitted.
    round: u64,
    /// What is left of [`SMALL_WRITE_CREDIT`].
    small_write_credit: u64,
}

impl Default for Throttle {
    fn default() -> Self {
        Self {
            target: MIN_LIMIT,
            measured: false,
            limit: INITIAL_LIMIT,
            link_limit: u64::MAX,
            is_link_measured: false,
            flushed_in_jobs: 0,
            flushed_total: 0,
            shrinking: None,
            last_progress: None,
            has_waiters: false,
            round: 0,
            small_write_credit: SMALL_WRITE_CREDIT,
        }
    }
}

/// The most dirty data that a cache of `capacity` bytes holds, flushed or not.
pub(crate) const fn hard_limit(capacity: u64) -> u64 {
    capacity / 4 * 3
}

/// Half of the hard limit: a job keeps its data dirty while writers add as much again.
const fn max_limit(capacity: u64) -> u64 {
    hard_limit(capacity) / 2
}

impl Throttle {
    fn limit(&self, capacity: u64) -> u64 {
        self.limit.min(self.link_limit).min(max_limit(capacity))
    }

    /// Takes the block client's measurement of its writes.
    pub(crate) fn follow(&mut self, flow: Option<Flow>) {
        self.link_limit = flow.map_or(u64::MAX, |it| it.bytes_in(LINK_BACKLOG).max(MIN_LINK_LIMIT));
        self.is_link_measured = flow.is_some_and(|it| it.advanced > Time::ZERO);
    }

    /// The part of `dirty` that the disk has yet to write.
    fn backlog(&self, dirty: u64) -> u64 {
        dirty.saturating_sub(self.flushed_in_jobs)
    }

    /// The dirty data at which background write-back starts: at most a quarter of the cache.
    pub(crate) fn background_threshold(&self, capacity: u64) -> u64 {
        self.limit(capacity) / 3 * 2
    }

    /// Whether writers may add to `dirty` bytes of dirty data.
    pub(crate) fn has_room(&self, dirty: u64, capacity: u64) -> bool {
        dirty < hard_limit(capacity) && self.backlog(dirty) < self.limit(capacity)
    }

    /// Whether a write that was admitted may still add to `dirty`. All waiting writes are admitted
    /// together, and a program can have any number in flight.
    pub(crate) fn has_room_for_admitted(&self, dirty: u64, capacity: u64) -> bool {
        self.backlog(dirty) < 2 * self.limit(capacity)
    }

    /// The limit for the pages that programs have changed through mappings, and that only the kernel
    /// has (`docs/internals/kernel-caches.md#dirty-pages`).
    pub(crate) fn kernel_limit(&self, capacity: u64) -> u64 {
        let least = if self.is_link_measured { 0 } else { INITIAL_KERNEL_LIMIT };
        let for_link = self.link_limit.max(least);
        (KERNEL_BACKLOGS * self.limit.max(self.target)).min(for_link).min(capacity)
    }

    /// Registers a waiting writer, which is admitted when [`Throttle::round`] exceeds the result.
    pub(crate) fn enqueue(&mut self) -> u64 {
        self.has_waiters = true;
        self.round
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.has_waiters
    }

    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// Admits one write of every waiting writer, so that a faster writer cannot starve the others.
    pub(crate) fn admit_waiters(&mut self) {
        self.has_waiters = false;
        self.round += 1;
        self.small_write_credit = SMALL_WRITE_CREDIT;
    }

    /// Lets a write to a small file pass the limit, so that it need not wait for a large file's
    /// batch. Returns whether it may. Many such writes wait like any other.
    pub(crate) fn admit_small_write(&mut self, cost: u64) -> bool {
        self.small_write_credit
            .checked_sub(cost)
            .map(|left| self.small_write_credit = left)
            .is_some()
    }

    /// How long the disk should need for `bytes`.
    pub(crate) fn time_to_write(&self, bytes: u64) -> Duration {
        TARGET_BACKLOG.mul_f64(bytes as f64 / self.limit.max(self.target) as f64)
    }

    /// The bytes that write-back sends to `chunks` chunks between two flushes.
    pub(crate) fn batch_size(&self, chunks: u64) -> u64 {
        let backlog = if self.shrinking.is_some() { self.limit } else { self.target };
        (self.target.min(backlog).min(self.link_limit) / 2).min(MAX_BATCH_PER_CHUNK * chunks)
    }

    /// Lets the limit fall with each flush before `until`, so that little is left to write when a
    /// snapshot stops the writers.
    pub(crate) fn start_shrinking(&mut self, until: Time) {
        let limit_before = self.shrinking.map_or(self.limit, |it| it.limit_before);
        self.shrinking = Some(Shrinking { until, limit_before });
    }

    pub(crate) fn stop_shrinking(&mut self) {
        if let Some(shrinking) = self.shrinking.take() {
            self.limit = shrinking.limit_before.max(self.target);
        }
    }

    /// Whether shrinking can reduce `dirty` bytes much further.
    pub(crate) const fn can_shrink(dirty: u64) -> bool {
        dirty > 2 * MIN_LIMIT
    }

    pub(crate) fn flushed_total(&self) -> u64 {
        self.flushed_total
    }

    pub(crate) fn last_progress(&self) -> Option<Time> {
        self.last_progress
    }

    /// Takes a measurement: the mount flushed `bytes` in `elapsed`.
    pub(crate) fn record_sample(&mut self, bytes: u64, elapsed: Duration, capacity: u64) {
        let scaled = u128::from(bytes) * TARGET_BACKLOG.as_micros() / elapsed.as_micros().max(1);
        // The estimate at most doubles, so one burst into a device cache does not inflate it.
        let measured = u64::try_from(scaled).unwrap_or(u64::MAX).min(2 * self.target);
        if measured > self.target || elapsed >= RELIABLE_SAMPLE {
            self.target = measured.min(max_limit(capacity)).max(MIN_LIMIT);
        }
        self.measured |= elapsed >= RELIABLE_SAMPLE;
        if self.shrinking.is_none() {
            self.limit = self.limit.max(self.target);
        }
    }

    /// A job has flushed `bytes` more of the `dirty` bytes.
    pub(crate) fn record_flush(&mut self, bytes: u64, dirty: u64, now: Time) {
        if self.shrinking.is_some_and(|it| now >= it.until) {
            self.stop_shrinking();
        }
        let lowered = self.limit.min(self.backlog(dirty)).saturating_sub(bytes / 2);
        if self.shrinking.is_some() {
            self.limit = lowered.max(MIN_LIMIT);
        } else if self.measured {
            self.limit = lowered.max(self.target);
        }
        self.flushed_in_jobs += bytes;
        self.flushed_total += bytes;
        self.last_progress = Some(now);
    }

    /// A job that had flushed `bytes` ends.
    pub(crate) fn end_job(&mut self, bytes: u64) {
        self.flushed_in_jobs = self.flushed_in_jobs.saturating_sub(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: u64 = 512 << 20;

    /// The lock service allows a revocation at least 60 s.
    #[test]
    fn all_dirty_data_crosses_a_ten_times_slower_link_in_a_minute() {
        for (rate, capacity) in [1 << 20, 12 << 20, 120 << 20, 1200 << 20]
            .into_iter()
            .flat_map(|rate| [16 << 20, CAPACITY, 64 << 30].map(|capacity| (rate, capacity)))
        {
            let mut throttle = Throttle::default();
            throttle.follow(Some(Flow { rate, latency: Duration::ZERO, advanced: Time(1) }));
            (0..20).for_each(|_| throttle.record_sample(rate, TARGET_BACKLOG, capacity));
            let is_full = |dirty: &u64| !throttle.has_room_for_admitted(*dirty, capacity);
            let own = (0..).step_by(1 << 20).find(is_full).unwrap();
            let kernel = throttle.kernel_limit(capacity);
            assert!(own + kernel <= 60 * rate / 10, "{rate}, {capacity}: {own} + {kernel}");
            assert!(
                (rate.min(capacity)..=capacity).contains(&kernel),
                "{rate}, {capacity}: {kernel}"
            );
        }
    }

    #[test]
    fn shrinking_is_gradual_and_ends() {
        let mut throttle = Throttle::default();
        let end = Time::ZERO + Duration::from_secs(9);
        throttle.start_shrinking(end);
        let mut flush = |now| {
            let before = throttle.limit;
            let bytes = throttle.batch_size(1);
            throttle.record_flush(bytes, before, now);
            throttle.end_job(bytes);
            assert!(throttle.has_room(before - bytes, CAPACITY), "writers continue");
            throttle.limit
        };
        assert_eq!((0..100).map(|_| flush(Time::ZERO)).min(), Some(MIN_LIMIT));
        assert_eq!(flush(end), INITIAL_LIMIT);
    }
}
