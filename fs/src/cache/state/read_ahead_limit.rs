//! The largest read-ahead window of a stream, which grows with the latency of the disk.

use std::{collections::BTreeMap, time::Duration};

use blockstore::PAGE;
use world::Time;

use crate::{cache::state::stream::base_window, layout::geometry::InodeNo};

/// The window covers one latency at this rate, which is 2 GiB/s.
const PAGES_PER_MILLISECOND: u128 = 512;
/// A stream shares the memory for read-ahead until it has been idle for this long.
const STREAM_TIMEOUT: Duration = Duration::from_secs(5);

/// What a mount knows about its disk's latency and its streams.
#[derive(Default)]
pub(crate) struct ReadAheadLimit {
    /// The moving average over reads that started on an idle disk. Other reads also wait behind the
    /// mount's own read-ahead, so the window would grow because it had grown.
    latency: Duration,
    /// The time of each stream's last read-ahead.
    streams: BTreeMap<InodeNo, Time>,
}

impl ReadAheadLimit {
    /// Records the duration of a read of file data that started while no other was in flight.
    pub(crate) fn record_latency(&mut self, took: Duration) {
        self.latency = if self.latency.is_zero() { took } else { (3 * self.latency + took) / 4 };
    }

    /// Records that `ino` is being read as a stream.
    pub(crate) fn record_stream(&mut self, ino: InodeNo, now: Time) {
        if self.streams.insert(ino, now).is_none() || self.streams.len() > 1 {
            self.streams.retain(|_, last| now.since(*last) < STREAM_TIMEOUT);
        }
    }

    /// The limit in pages. Windows above the base size share an eighth of the cache.
    pub(crate) fn pages(&self, capacity: u64) -> u64 {
        let wanted = self.latency.as_micros() * PAGES_PER_MILLISECOND / 1000;
        let share = capacity / 8 / PAGE / self.streams.len().max(1) as u64;
        (wanted.min(u128::from(share)) as u64).max(base_window(capacity))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn limit_follows_latency_within_a_shared_budget() {
        let mut limit = ReadAheadLimit::default();
        let mib = |limit: &ReadAheadLimit| limit.pages(512 * MIB) * PAGE / MIB;
        assert_eq!(mib(&limit), 8);
        limit.record_latency(Duration::from_millis(10));
        assert_eq!(mib(&limit), 20);
        limit.record_latency(Duration::from_secs(1));
        assert_eq!(mib(&limit), 64);
        (1..=4).for_each(|ino| limit.record_stream(InodeNo(ino), Time::ZERO));
        assert_eq!(mib(&limit), 16);
        limit.record_stream(InodeNo(1), Time::ZERO + STREAM_TIMEOUT);
        assert_eq!(mib(&limit), 64);
        (0..30).for_each(|_| limit.record_latency(Duration::from_millis(1)));
        assert_eq!(mib(&limit), 8);
    }
}
