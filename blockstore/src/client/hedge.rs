//! Decides when a slow read is also sent to a second member. The delay follows the observed
//! latency.

use std::time::Duration;

use crate::{
    disk::BLOCK,
    timing::{INITIAL_LARGE_HEDGE_DELAY, INITIAL_SMALL_HEDGE_DELAY, MIN_HEDGE_DELAY},
};

/// The delay of each class before one of its reads has completed.
const INITIAL_DELAYS: [Duration; 2] = [INITIAL_SMALL_HEDGE_DELAY, INITIAL_LARGE_HEDGE_DELAY];

/// Moving averages of a latency and of its deviation, as TCP keeps them for its round-trip time.
#[derive(Clone, Copy)]
struct Latency {
    mean: Duration,
    deviation: Duration,
}

/// The hedging state of a client.
#[derive(Default)]
pub(super) struct Hedging {
    /// For reads of less than a block, and for larger ones.
    latencies: [Option<Latency>; 2],
}

fn class_of(length: u64) -> usize {
    usize::from(length >= BLOCK)
}

impl Hedging {
    /// How long a read of `length` bytes waits before it is hedged.
    pub(super) fn delay(&self, length: u64) -> Duration {
        let class = class_of(length);
        self.latencies[class].map_or(INITIAL_DELAYS[class], |latency| {
            (2 * latency.mean + 4 * latency.deviation).max(MIN_HEDGE_DELAY)
        })
    }

    /// Records that a member answered a read of `length` bytes after `took`.
    pub(super) fn record(&mut self, length: u64, took: Duration) {
        let latency = self.latencies[class_of(length)]
            .get_or_insert(Latency { mean: took, deviation: took / 2 });
        latency.deviation = (3 * latency.deviation + latency.mean.abs_diff(took)) / 4;
        latency.mean = (7 * latency.mean + took) / 8;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::PAGE;

    #[test]
    fn delay_follows_the_latency_of_each_size() {
        let mut hedging = Hedging::default();
        assert_eq!([PAGE, BLOCK].map(|length| hedging.delay(length)), INITIAL_DELAYS);
        for _ in 0..100 {
            hedging.record(PAGE, Duration::from_micros(100));
            hedging.record(1 << 20, Duration::from_millis(60));
        }
        assert_eq!(hedging.delay(PAGE), MIN_HEDGE_DELAY);
        assert_eq!(hedging.delay(1 << 20).as_millis(), 120);
        hedging.record(1 << 20, Duration::from_secs(9));
        assert!(hedging.delay(1 << 20) > Duration::from_secs(9));
    }
}
