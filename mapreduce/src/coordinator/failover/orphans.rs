//! Finds jobs that have lost their coordinator and all standbys, for example after a power failure.
//! A worker that finds one becomes a candidate for its coordinator.
//!
//! To keep all workers from adopting the same job, each worker scans at jittered times, confirms an
//! orphan with a second scan, and adopts one job at a time.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use world::{Time, World, background};

use crate::{
    bug::Bug,
    protocol::election::{Election, Orphan},
};

/// Interval between scans. Jitter adds up to the same amount.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// Scan interval after startup or after finding an orphan. Jitter adds up to the same amount.
const RESCAN_INTERVAL: Duration = Duration::from_secs(1);
/// How long this worker waits before adopting the same job again.
const ADOPT_BACKOFF: Duration = Duration::from_secs(60);
/// A job that has not been an orphan for this long is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(300);

/// The scan history of one orphan.
struct Sighting {
    first: Time,
    last: Time,
    /// The earliest time at which this worker may adopt the job.
    next: Time,
}

/// The orphans that a worker has seen.
#[derive(Default)]
struct Orphans(BTreeMap<u64, Sighting>);

impl Orphans {
    /// Processes the result of a scan. Returns the job to adopt with the time it was first seen,
    /// and whether to scan again soon.
    fn scan(
        &mut self,
        now: Time,
        found: Vec<Orphan>,
        random: u64,
    ) -> (Option<(Orphan, Time)>, bool) {
        let mut ready = Vec::new();
        let mut rescan_soon = false;
        for orphan in found {
            let new = Sighting { first: now, last: now, next: now + RESCAN_INTERVAL };
            let seen = self.0.entry(orphan.job).or_insert(new);
            seen.last = now;
            if seen.next <= now {
                ready.push((orphan, seen.first));
            } else {
                rescan_soon |= seen.next <= now + RESCAN_INTERVAL;
            }
        }
        self.0.retain(|_, seen| now.since(seen.last) < FORGET_AFTER);
        if ready.is_empty() {
            return (None, rescan_soon);
        }
        rescan_soon |= ready.len() > 1;
        let adopted = ready.swap_remove((random % ready.len() as u64) as usize);
        if let Some(seen) = self.0.get_mut(&adopted.0.job) {
            seen.next = now + ADOPT_BACKOFF;
        }
        (Some(adopted), rescan_soon)
    }
}

/// Scans for orphans until `worker` is dropped, and calls `adopt` with the job, its output
/// directory and the time since which the job has been an orphan. A secured worker also deletes the
/// submitter records of finished jobs.
pub(super) async fn watch<W>(
    world: World,
    worker: Weak<W>,
    election: Arc<dyn Election>,
    is_secured: bool,
    adopt: fn(&Arc<W>, u64, &str, Time),
) {
    let mut orphans = Orphans::default();
    let mut pause = RESCAN_INTERVAL;
    loop {
        let jitter = Duration::from_nanos(world.rng().next_u64() % pause.as_nanos() as u64);
        world.clock.sleep(pause + jitter).await;
        pause = SCAN_INTERVAL;
        let found = election.orphans().await;
        background::record(&found);
        let found = found.unwrap_or_default();
        if is_secured && let Err(error) = election.prune_submitters().await {
            tracing::debug!(%error, "cannot delete the submitter records of finished jobs");
        }
        let Some(worker) = worker.upgrade() else { return };
        if Bug::OrphansLeft.is_enabled() {
            continue;
        }
        let (adopted, rescan_soon) = orphans.scan(world.clock.now(), found, world.rng().next_u64());
        if let Some((orphan, since)) = adopted {
            let Orphan { job, output } = orphan;
            tracing::warn!(job, output, "job has no coordinator; this worker is adopting it");
            adopt(&worker, job, &output, since);
        }
        if rescan_soon {
            pause = RESCAN_INTERVAL;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use world::Time;

    use super::{ADOPT_BACKOFF, Orphan, Orphans, RESCAN_INTERVAL, SCAN_INTERVAL};

    fn orphans(jobs: &[u64]) -> Vec<Orphan> {
        jobs.iter().map(|job| Orphan { job: *job, output: format!("/{job}") }).collect()
    }

    #[test]
    fn orphans_are_confirmed_and_rate_limited() {
        let mut seen = Orphans::default();
        let at = |after: Duration| Time(7) + after;
        let mut scan = |after, jobs: &[u64]| {
            let (adopted, rescan_soon) = seen.scan(at(after), orphans(jobs), 0);
            (adopted.map(|(orphan, since)| (orphan.job, since)), rescan_soon)
        };
        assert_eq!(scan(Duration::ZERO, &[1, 2]), (None, true));
        // Another worker has adopted job 1.
        assert_eq!(scan(RESCAN_INTERVAL, &[2]), (Some((2, at(Duration::ZERO))), false));
        assert_eq!(
            scan(RESCAN_INTERVAL + SCAN_INTERVAL, &[1, 2]),
            (Some((1, at(Duration::ZERO))), false)
        );
        assert_eq!(scan(RESCAN_INTERVAL + SCAN_INTERVAL * 2, &[1, 2]), (None, false));
        // A job that is still an orphan is retried later.
        assert_eq!(
            scan(RESCAN_INTERVAL + ADOPT_BACKOFF, &[2]),
            (Some((2, at(Duration::ZERO))), false)
        );
        assert_eq!(scan(ADOPT_BACKOFF * 2, &[3, 4]), (None, true));
        assert_eq!(
            scan(ADOPT_BACKOFF * 2 + RESCAN_INTERVAL, &[3, 4]),
            (Some((3, at(ADOPT_BACKOFF * 2))), true)
        );
    }

    #[test]
    fn job_that_was_no_orphan_for_five_minutes_is_confirmed_anew() {
        for (seconds, is_adopted_at_once) in [(299, true), (300, false)] {
            let (mut seen, later) = (Orphans::default(), Time::ZERO + Duration::from_secs(seconds));
            seen.scan(Time::ZERO, orphans(&[1]), 0);
            seen.scan(later, Vec::new(), 0);
            assert_eq!(seen.scan(later, orphans(&[1]), 0).0.is_some(), is_adopted_at_once);
        }
    }
}
