//! The limits of a stream's read-ahead distance, from the latency and the rate of the disk, and the size of the cache.

use std::{collections::BTreeMap, time::Duration};

use blockstore::{Flow, PAGE};
use world::Time;

use crate::layout::geometry::InodeNo;

/// The smallest read-ahead distance, and the usual limit on a disk with low latency, in pages.
pub(crate) const MIN_READ_AHEAD: u64 = 32;
const BASE_READ_AHEAD: u64 = 2048;
/// The usual distance covers one latency at this rate, which is 2 GiB/s.
const PAGES_PER_MILLISECOND: u128 = 512;
/// The sum of all distances is at most what the disk delivers in its latency plus this time.
const BACKLOG: Duration = Duration::from_secs(1);
/// A stream shares the memory for read-ahead until it has been idle for as long as it has lasted,
/// within these bounds. So the many short sequences of one reader count as few streams.
const MIN_STREAM_TIMEOUT: Duration = Duration::from_millis(50);
const STREAM_TIMEOUT: Duration = Duration::from_secs(1);

/// The limits of one distance, in pages.
#[derive(Clone, Copy)]
pub(crate) struct DistanceLimit {
    /// What a reader gets at once.
    pub usual: u64,
    /// What a reader that keeps waiting can get.
    pub most: u64,
}

/// A read sequence that gets read-ahead.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StreamId {
    ino: InodeNo,
    /// The offset at which the sequence began.
    start: u64,
}

/// The times of a stream's first and last read-ahead.
struct StreamUse {
    first: Time,
    last: Time,
}

/// What a mount knows about its disk's latency and its streams.
#[derive(Default)]
pub(crate) struct ReadAheadLimit {
    /// The moving average over reads that started on an idle disk. Other reads also wait behind the
    /// mount's own read-ahead, so the distance would grow because it had grown.
    latency: Duration,
    streams: BTreeMap<StreamId, StreamUse>,
    /// The number of streams that share the memory.
    active: usize,
}

impl ReadAheadLimit {
    /// Records the duration of a read of file data that started while no other was in flight.
    pub(crate) fn record_latency(&mut self, took: Duration) {
        self.latency = if self.latency.is_zero() { took } else { (3 * self.latency + took) / 4 };
    }

    /// Records a read-ahead for the sequence that began at `start` in the file `ino`.
    pub(crate) fn record_stream(&mut self, ino: InodeNo, start: u64, now: Time) {
        self.streams
            .entry(StreamId { ino, start })
            .or_insert(StreamUse { first: now, last: now })
            .last = now;
        self.streams.retain(|_, it| now.since(it.last) < STREAM_TIMEOUT);
        let is_active =
            |it: &&StreamUse| now.since(it.last) <= it.last.since(it.first).max(MIN_STREAM_TIMEOUT);
        self.active = self.streams.values().filter(is_active).count();
    }

    /// Each usual distance takes at most an eighth of the cache, and all distances share half of it.
    pub(crate) fn pages(&self, capacity: u64, flow: Option<Flow>) -> DistanceLimit {
        let wanted = (self.latency.as_micros() * PAGES_PER_MILLISECOND / 1000) as u64;
        let usual = wanted.max(BASE_READ_AHEAD).min(capacity / 8 / PAGE);
        let deliverable = flow.map_or(u64::MAX, |flow| flow.bytes_in(flow.latency + BACKLOG));
        DistanceLimit {
            usual,
            most: deliverable.min(capacity / 2) / PAGE / self.active.max(1) as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn only_concurrent_sequences_share_the_budget() {
        let most_mib = |sequence_of_step: fn(u64) -> u64| {
            let mut limit = ReadAheadLimit::default();
            for step in 0..512 {
                let now = Time::ZERO + Duration::from_millis(2 * step);
                limit.record_stream(InodeNo(1), sequence_of_step(step), now);
            }
            limit.pages(512 * MIB, None).most * PAGE / MIB
        };
        assert_eq!([most_mib(|step| step / 8), most_mib(|step| step % 64)], [64, 4]);
    }

    #[test]
    fn slow_link_bounds_the_distances() {
        let flow = Flow { rate: MIB, latency: Duration::from_secs(1), advanced: Time::ZERO };
        let mut limit = ReadAheadLimit::default();
        (1..=2).for_each(|start| limit.record_stream(InodeNo(1), start, Time::ZERO));
        assert_eq!(limit.pages(512 * MIB, Some(flow)).most * PAGE, MIB);
    }

    #[test]
    fn limit_follows_latency_within_a_shared_budget() {
        let mut limit = ReadAheadLimit::default();
        let mib = |limit: &ReadAheadLimit| {
            let DistanceLimit { usual, most } = limit.pages(512 * MIB, None);
            [usual, most].map(|pages| pages * PAGE / MIB)
        };
        assert_eq!(mib(&limit), [8, 256]);
        limit.record_latency(Duration::from_millis(10));
        assert_eq!(mib(&limit), [20, 256]);
        limit.record_latency(Duration::from_secs(1));
        (1..=8).for_each(|start| limit.record_stream(InodeNo(1), start, Time::ZERO));
        assert_eq!(mib(&limit), [64, 32]);
        limit.record_stream(InodeNo(1), 1, Time::ZERO + STREAM_TIMEOUT);
        (0..30).for_each(|_| limit.record_latency(Duration::from_millis(1)));
        assert_eq!(mib(&limit), [8, 256]);
    }
}
