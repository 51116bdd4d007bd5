//! Decides when a slow read is also sent to a second member. The delay follows the observed
//! latency, and a budget keeps hedged reads from adding load to servers that are all slow.

use std::time::Duration;

use crate::disk::BLOCK;

/// The delay before any read has completed.
const INITIAL_DELAY: Duration = Duration::from_millis(40);
/// A shorter delay would hedge reads that only miss the server's page cache.
const MIN_DELAY: Duration = Duration::from_millis(10);
/// Half of the timeout of a first attempt.
const MAX_DELAY: Duration = Duration::from_millis(500);
/// The completed reads that pay for one hedged read.
const READS_PER_HEDGE: u32 = 32;
/// The hedged reads that can be saved up.
const MAX_BURST: u32 = 8;

/// Moving averages of a latency and of its deviation, as TCP keeps them for its round-trip time.
#[derive(Clone, Copy)]
struct Latency {
    mean: Duration,
    deviation: Duration,
}

/// The hedging state of a client.
pub(super) struct Hedging {
    /// For reads of at most one block, and for larger ones.
    latencies: [Option<Latency>; 2],
    /// In completed reads.
    budget: u32,
}

impl Default for Hedging {
    fn default() -> Self {
        Self { latencies: [None; 2], budget: MAX_BURST * READS_PER_HEDGE }
    }
}

fn class_of(length: u64) -> usize {
    usize::from(length > BLOCK)
}

impl Hedging {
    /// How long a read of `length` bytes waits before it is hedged.
    pub(super) fn delay(&self, length: u64) -> Duration {
        self.latencies[class_of(length)].map_or(INITIAL_DELAY, |latency| {
            (2 * latency.mean + 4 * latency.deviation).clamp(MIN_DELAY, MAX_DELAY)
        })
    }

    /// Records that a member answered a read of `length` bytes after `took`.
    pub(super) fn record(&mut self, length: u64, took: Duration) {
        let latency = self.latencies[class_of(length)]
            .get_or_insert(Latency { mean: took, deviation: took / 2 });
        latency.deviation = (3 * latency.deviation + latency.mean.abs_diff(took)) / 4;
        latency.mean = (7 * latency.mean + took) / 8;
        self.budget = (self.budget + 1).min(MAX_BURST * READS_PER_HEDGE);
    }

    /// Takes one hedged read from the budget. Returns `false` if none is left.
    pub(super) fn try_spend(&mut self) -> bool {
        self.budget.checked_sub(READS_PER_HEDGE).inspect(|left| self.budget = *left).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::PAGE;

    #[test]
    fn delay_follows_the_latency_of_each_size() {
        let mut hedging = Hedging::default();
        assert_eq!(hedging.delay(PAGE), INITIAL_DELAY);
        for _ in 0..100 {
            hedging.record(PAGE, Duration::from_micros(100));
            hedging.record(1 << 20, Duration::from_millis(60));
        }
        assert_eq!(hedging.delay(PAGE), MIN_DELAY);
        assert_eq!(hedging.delay(1 << 20).as_millis(), 120);
        hedging.record(1 << 20, Duration::from_secs(9));
        assert_eq!(hedging.delay(1 << 20), MAX_DELAY);
    }

    #[test]
    fn budget_limits_the_share_of_hedged_reads() {
        let mut hedging = Hedging::default();
        let hedged = (0..100 * READS_PER_HEDGE).filter(|_| {
            hedging.record(PAGE, MIN_DELAY);
            hedging.try_spend()
        });
        assert_eq!(hedged.count() as u32, MAX_BURST + 99);
    }
}
