//! Jobs that have lost their coordinator and all standbys, as after a power loss: every worker looks for them, and one that
//! finds one stands for its lead as if it had been asked to. Whether the job can go on is not known here.
//!
//! So that not all workers take to one job at once, each looks at a moment of its own, looks again before it believes it, and takes
//! one job at a time: by then others stand for the rest.

use std::{collections::BTreeMap, sync::Weak, time::Duration};

use world::{Time, World};

use super::standby::Standbys;
use crate::{
    bug::{self, Bug},
    protocol::election::{Election, Orphan},
};

/// Between two looks, and up to as much again.
const EVERY: Duration = Duration::from_secs(5);
/// Before a worker that has just started, or has found something, looks again, and up to as much again.
const SOON: Duration = Duration::from_secs(1);
/// A job that this worker has stood for in vain is left to others for so long.
const LEFT: Duration = Duration::from_secs(60);
/// A job that was no orphan for so long is a new one when it is one again.
const FORGOTTEN: Duration = Duration::from_secs(300);

/// What is known of an orphan.
struct Seen {
    first: Time,
    last: Time,
    /// Before that this worker does not stand for it.
    next: Time,
}

/// The orphans that a worker has seen.
#[derive(Default)]
struct Orphans(BTreeMap<u64, Seen>);

impl Orphans {
    /// Takes what one look has found. The one to stand for, and since when it is known; and whether there is another to look
    /// at soon.
    fn look(&mut self, now: Time, found: Vec<Orphan>, roll: u64) -> (Option<(Orphan, Time)>, bool) {
        let mut ready = Vec::new();
        let mut is_more = false;
        for orphan in found {
            let new = Seen { first: now, last: now, next: now + SOON };
            let seen = self.0.entry(orphan.job).or_insert(new);
            seen.last = now;
            if seen.next <= now {
                ready.push((orphan, seen.first));
            } else {
                is_more |= seen.next <= now + SOON;
            }
        }
        self.0.retain(|_, seen| now.since(seen.last) < FORGOTTEN);
        if ready.is_empty() {
            return (None, is_more);
        }
        is_more |= ready.len() > 1;
        let taken = ready.swap_remove((roll % ready.len() as u64) as usize);
        if let Some(seen) = self.0.get_mut(&taken.0.job) {
            seen.next = now + LEFT;
        }
        (Some(taken), is_more)
    }
}

/// Looks for orphans as long as the worker is there.
pub(super) async fn watch(
    world: World,
    standbys: Weak<Standbys>,
    ballots: std::sync::Arc<dyn Election>,
) {
    let mut orphans = Orphans::default();
    let mut pause = SOON;
    loop {
        let more = Duration::from_nanos(world.dice.roll() % pause.as_nanos() as u64);
        world.clock.sleep(pause + more).await;
        pause = EVERY;
        let found = match ballots.orphans().await {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!(%error, "nobody can say which jobs have no coordinator");
                Vec::new()
            }
        };
        let Some(standbys) = standbys.upgrade() else { return };
        if bug::is_enabled(Bug::OrphansLeft) {
            continue;
        }
        let (taken, is_more) = orphans.look(world.clock.now(), found, world.dice.roll());
        if let Some((orphan, since)) = taken {
            let Orphan { job, output } = orphan;
            tracing::warn!(job, output, "a job has no coordinator: this worker stands for it");
            standbys.adopt(job, &output, since);
        }
        if is_more {
            pause = SOON;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use world::Time;

    use super::{EVERY, LEFT, Orphan, Orphans, SOON};

    fn orphans(jobs: &[u64]) -> Vec<Orphan> {
        jobs.iter().map(|job| Orphan { job: *job, output: format!("/{job}") }).collect()
    }

    #[test]
    fn a_job_is_taken_at_the_second_look_one_at_a_time_and_not_again_at_once() {
        let mut seen = Orphans::default();
        let at = |after: Duration| Time(7) + after;
        let mut look = |after, jobs: &[u64]| {
            let (taken, is_more) = seen.look(at(after), orphans(jobs), 0);
            (taken.map(|(orphan, since)| (orphan.job, since)), is_more)
        };
        assert_eq!(look(Duration::ZERO, &[1, 2]), (None, true));
        // Somebody stands for the first by now.
        assert_eq!(look(SOON, &[2]), (Some((2, at(Duration::ZERO))), false));
        assert_eq!(look(SOON + EVERY, &[1, 2]), (Some((1, at(Duration::ZERO))), false));
        assert_eq!(look(SOON + EVERY * 2, &[1, 2]), (None, false));
        // What stands in vain is tried again.
        assert_eq!(look(SOON + LEFT, &[2]), (Some((2, at(Duration::ZERO))), false));
        assert_eq!(look(LEFT * 2, &[3, 4]), (None, true));
        assert_eq!(look(LEFT * 2 + SOON, &[3, 4]), (Some((3, at(LEFT * 2))), true));
    }
}
