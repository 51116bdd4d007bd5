//! Polls for a small read that missed the page cache.
//!
//! The failed attempt has started the disk read. A fast device completes it sooner than the read
//! could move to a blocking thread and back, so a lone read tries again a few times. Polling stops
//! under load, and on a device that is too slow for it.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use crate::disk::PAGE;

/// Larger reads take too long to wait for.
const MAX_POLLED_BYTES: u64 = 4 * PAGE;
/// The attempts of one read, which take about 250 microseconds in all.
const MAX_ATTEMPTS: u32 = 6;
/// After this many failed polls in a row, only one read in [`PROBE_INTERVAL`] polls.
const MAX_FAILURES: u32 = 4;
const PROBE_INTERVAL: u32 = 64;

/// The polling state of a server.
#[derive(Default)]
pub(super) struct Polling {
    /// Reads that missed the page cache and have not ended.
    misses: AtomicU32,
    /// Lone small reads since the last successful poll.
    failures: AtomicU32,
}

/// One read that missed the page cache.
pub(super) struct Miss<'a>(&'a Polling);

impl Polling {
    /// Registers a miss until the result is dropped.
    pub(super) fn begin(&self) -> Miss<'_> {
        self.misses.fetch_add(1, Relaxed);
        Miss(self)
    }
}

impl Miss<'_> {
    /// Repeats `attempt` for a read of `length` bytes, if that is likely to pay. Other tasks run in
    /// between.
    pub(super) async fn poll<T>(
        &self,
        length: u32,
        mut attempt: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let is_alone = || self.0.misses.load(Relaxed) == 1;
        if u64::from(length) > MAX_POLLED_BYTES || !is_alone() {
            return None;
        }
        let failures = self.0.failures.fetch_add(1, Relaxed);
        if failures >= MAX_FAILURES && !failures.is_multiple_of(PROBE_INTERVAL) {
            return None;
        }
        for _ in 0..MAX_ATTEMPTS {
            tokio::task::yield_now().await;
            if !is_alone() {
                return None;
            }
            if let Some(found) = attempt() {
                self.0.failures.store(0, Relaxed);
                return Some(found);
            }
        }
        None
    }
}

impl Drop for Miss<'_> {
    fn drop(&mut self) {
        self.0.misses.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of attempts of a read whose data arrives at attempt `ready_at`.
    async fn attempts(polling: &Polling, length: u64, ready_at: u32) -> u32 {
        let count = AtomicU32::new(0);
        let attempt = || (count.fetch_add(1, Relaxed) + 1 == ready_at).then_some(());
        polling.begin().poll(length as u32, attempt).await;
        count.into_inner()
    }

    #[tokio::test]
    async fn only_a_lone_small_read_polls() {
        let polling = Polling::default();
        assert_eq!(attempts(&polling, PAGE, 3).await, 3);
        assert_eq!(attempts(&polling, MAX_POLLED_BYTES + PAGE, 3).await, 0);
        let _other = polling.begin();
        assert_eq!(attempts(&polling, PAGE, 3).await, 0);
    }

    #[tokio::test]
    async fn slow_device_is_only_probed() {
        let (polling, mut total) = (Polling::default(), 0);
        for _ in 0..PROBE_INTERVAL {
            total += attempts(&polling, PAGE, u32::MAX).await;
        }
        assert_eq!(total, MAX_FAILURES * MAX_ATTEMPTS);
        assert_eq!([attempts(&polling, PAGE, 2).await, attempts(&polling, PAGE, 2).await], [2, 2]);
    }
}
