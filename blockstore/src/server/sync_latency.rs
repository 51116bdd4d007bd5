//! How long small syncs take on the server's disk, including those that do not end.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use world::Time;

use super::context::Context;
use crate::bug::Bug;

/// Larger syncs are not timed, because their time depends on the load.
const MAX_TIMED_BYTES: usize = 64 << 10;
/// The number of timed syncs that are kept, and for how long.
const MAX_SAMPLES: usize = 15;
const SAMPLE_LIFETIME: Duration = Duration::from_secs(5);
/// A disk or a peer that takes this long counts as making no progress.
pub(super) const STALL_LATENCY: Duration = Duration::from_secs(2);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The small syncs of this server.
#[derive(Default)]
pub(super) struct SyncLatency(Mutex<State>);

#[derive(Default)]
struct State {
    /// The end and the duration of the last syncs of requests.
    samples: VecDeque<(Time, Duration)>,
    /// The start of each sync in flight, oldest first.
    in_flight: BTreeMap<u64, Time>,
}

/// Counts a sync as in flight until it is dropped.
struct InFlight<'a>(&'a SyncLatency, u64);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.0.lock().in_flight.remove(&self.1);
    }
}

impl SyncLatency {
    /// Awaits a sync of `bytes`, and records its duration if the sync is small. The time of the other
    /// work that the disk does meanwhile does not count: a busy hard disk is not a faulty one.
    pub(super) async fn measure<T>(
        &self,
        Context { world, store, .. }: &Context,
        bytes: usize,
        sync: impl Future<Output = T>,
    ) -> T {
        let (started, work) = (world.clock.now(), store.disk_work());
        let in_flight = (bytes <= MAX_TIMED_BYTES).then(|| self.begin(started));
        let result = sync.await;
        if in_flight.is_some() {
            self.record(started + store.disk_work().saturating_sub(work), world.clock.now());
        }
        result
    }

    /// Probes the disk until the server stops, so that a fault shows without requests too. A probe
    /// adds no sample, because a disk that only receives a backfill may be slow without harm.
    pub(super) async fn probe_disk(self: Arc<Self>, context: Arc<Context>) {
        let Context { world, store, lease, .. } = &*context;
        while !lease.is_stopped() {
            world.clock.sleep(PROBE_INTERVAL).await;
            let _in_flight = self.begin(world.clock.now());
            let probed = Arc::clone(store);
            world.blocking(move || probed.probe()).await;
            if let Some(reason) = store.failure().filter(|_| !lease.is_stopped()) {
                context.fail(&reason);
            }
        }
    }

    fn begin(&self, now: Time) -> InFlight<'_> {
        let in_flight = &mut self.0.lock().in_flight;
        let key = in_flight.last_key_value().map_or(0, |(last, _)| last + 1);
        in_flight.insert(key, now);
        InFlight(self, key)
    }

    fn record(&self, started: Time, now: Time) {
        let samples = &mut self.0.lock().samples;
        if samples.len() == MAX_SAMPLES {
            samples.pop_front();
        }
        samples.push_back((now, now.since(started)));
    }

    /// The age of the oldest sync in flight.
    pub(super) fn stall(&self, now: Time) -> Duration {
        let oldest = self.0.lock().in_flight.values().next().copied();
        oldest.map_or(Duration::ZERO, |started| now.since(started))
    }

    /// The length of a stall, or else the median of the recent syncs. Zero if the disk is idle.
    pub(super) fn current(&self, now: Time) -> Duration {
        let stall = self.stall(now);
        if stall >= STALL_LATENCY && !Bug::TimeOnlyFinishedSyncs.is_enabled() {
            return stall;
        }
        let samples = &self.0.lock().samples;
        let recent = samples.iter().filter(|(at, _)| now.since(*at) < SAMPLE_LIFETIME);
        let mut durations: Vec<Duration> = recent.map(|(_, took)| *took).collect();
        durations.sort_unstable();
        durations.get(durations.len() / 2).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use world::testing::{sleep, test_world, virtual_time};

    use super::*;
    use crate::{ids::ServerId, testing::MemStore};

    #[virtual_time]
    #[test]
    async fn wait_behind_other_work_is_not_slowness() {
        for (work, latency) in [(0, 300), (250, 50), (900, 0)] {
            let store = Arc::new(MemStore::new(1));
            let context = Context::new(&test_world(), ServerId(1), store.clone());
            let (syncs, millis) = (SyncLatency::default(), Duration::from_millis);
            let sync = async {
                store.add_disk_work(millis(work));
                sleep(millis(300)).await;
            };
            syncs.measure(&context, 4096, sync).await;
            assert_eq!(syncs.current(context.world.clock.now()).as_millis(), latency);
        }
    }
}
