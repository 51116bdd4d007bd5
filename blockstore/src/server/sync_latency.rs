//! How long small syncs take on the server's disk.

use std::{collections::VecDeque, time::Duration};

use parking_lot::Mutex;
use world::{Time, World};

/// Larger syncs are not timed, because their time depends on the load.
const MAX_TIMED_BYTES: usize = 64 << 10;
/// The number of timed syncs that are kept, and for how long.
const MAX_SAMPLES: usize = 15;
const SAMPLE_LIFETIME: Duration = Duration::from_secs(5);

/// The end and the duration of the last small syncs of this server.
#[derive(Default)]
pub(super) struct SyncLatency(Mutex<VecDeque<(Time, Duration)>>);

impl SyncLatency {
    /// Awaits a sync of `bytes`, and records its duration if the sync is small.
    pub(super) async fn measure<T>(
        &self,
        world: &World,
        bytes: usize,
        sync: impl Future<Output = T>,
    ) -> T {
        let started = world.clock.now();
        let result = sync.await;
        if bytes <= MAX_TIMED_BYTES {
            self.record(started, world.clock.now());
        }
        result
    }

    fn record(&self, started: Time, now: Time) {
        let mut samples = self.0.lock();
        if samples.len() == MAX_SAMPLES {
            samples.pop_front();
        }
        samples.push_back((now, now.since(started)));
    }

    /// The median of the recent syncs; zero if the disk is idle.
    pub(super) fn current(&self, now: Time) -> Duration {
        let samples = self.0.lock();
        let recent = samples.iter().filter(|(at, took)| now.since(*at) < SAMPLE_LIFETIME + *took);
        let mut durations: Vec<Duration> = recent.map(|(_, took)| *took).collect();
        durations.sort_unstable();
        durations.get(durations.len() / 2).copied().unwrap_or_default()
    }
}
