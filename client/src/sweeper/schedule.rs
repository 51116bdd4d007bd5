//! Decides when each volume is swept.

use std::{collections::BTreeMap, time::Duration};

use fs::InodeNo;
use lockservice::{Namespace, server::SessionEnd};
use world::Time;

use crate::{error::Error, volume_ref::VolumeRef};

/// A scan waits this long after its first request, and after each recovery. A mount that has lost
/// its lease reopens its deleted files meanwhile.
const SCAN_DELAY: Duration = Duration::from_secs(8);
/// Recoveries postpone a scan up to this time after its first request.
const MAX_SCAN_DELAY: Duration = Duration::from_secs(40);
/// How often open orphans are checked, and a failed round is repeated.
const RECHECK_INTERVAL: Duration = Duration::from_secs(20);

/// The work of one round.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Task {
    /// Look for orphans in the whole volume.
    Scan,
    /// Check these orphans, which were open.
    Recheck(Vec<InodeNo>),
}

struct Entry {
    volume: VolumeRef,
    /// The first request for the next scan, and the last one that has postponed it.
    scan: Option<(Time, Time)>,
    /// What the last round has left to do, and when.
    follow_up: Option<(Time, Task)>,
    is_running: bool,
    has_failed: bool,
}

impl Entry {
    /// A scan includes the follow-up, which must not run during the scan's delay.
    fn due(&self) -> Option<Time> {
        let scan = self.scan.map(|(first, last)| (last + SCAN_DELAY).min(first + MAX_SCAN_DELAY));
        scan.or(self.follow_up.as_ref().map(|(due, _)| *due)).filter(|_| !self.is_running)
    }
}

/// The pending work for all volumes.
#[derive(Default)]
pub(super) struct Schedule {
    /// The Raft term, while this coordinator leads.
    term: Option<u64>,
    entries: BTreeMap<Namespace, Entry>,
}

impl Schedule {
    /// A new volume is scanned, because a clone inherits the orphans of its source.
    pub(super) fn set_volumes(&mut self, volumes: Vec<VolumeRef>, now: Time) {
        let mut old = std::mem::take(&mut self.entries);
        for volume in volumes {
            let known = old.remove(&volume.namespace).filter(|entry| entry.volume == volume);
            let (scan, namespace) = (Some((now, now)), volume.namespace);
            let new = Entry { volume, scan, follow_up: None, is_running: false, has_failed: false };
            self.entries.insert(namespace, known.unwrap_or(new));
        }
    }

    /// A new leader scans all volumes, because it does not know what its predecessor has left.
    pub(super) fn set_term(&mut self, term: Option<u64>, now: Time) {
        if std::mem::replace(&mut self.term, term) != term {
            self.entries.values_mut().for_each(|entry| entry.scan = Some((now, now)));
        }
    }

    pub(super) fn request_scan(&mut self, namespace: Namespace, end: SessionEnd, now: Time) {
        if let Some(entry) = self.entries.get_mut(&namespace) {
            let (_, last) = entry.scan.get_or_insert((now, now));
            if end == SessionEnd::Recovered {
                *last = now;
            }
        }
    }

    /// Starts the round that has been due the longest. The caller must [finish](Self::finish) it.
    pub(super) fn start_due(&mut self, now: Time) -> Option<(VolumeRef, Task)> {
        self.term?;
        let due = self.entries.values_mut().filter(|it| it.due().is_some_and(|due| due <= now));
        let entry = due.min_by_key(|entry| entry.due())?;
        let follow_up = entry.follow_up.take().map(|(_, task)| task);
        let task = entry.scan.take().map(|_| Task::Scan).or(follow_up)?;
        entry.is_running = true;
        Some((entry.volume.clone(), task))
    }

    /// Records the result of a round: the orphans that are still open.
    pub(super) fn finish(
        &mut self,
        volume: &VolumeRef,
        result: Result<Vec<InodeNo>, Error>,
        now: Time,
    ) {
        let entry = self.entries.get_mut(&volume.namespace).filter(|it| it.volume == *volume);
        let Some(entry) = entry else { return };
        if let Some(error) = result.as_ref().err().filter(|_| !entry.has_failed) {
            let (volume, reason) = (&volume.name, crate::error::describe(error));
            tracing::info!(volume, reason, "cannot sweep the volume for orphans; will retry");
        }
        (entry.is_running, entry.has_failed) = (false, result.is_err());
        let task = match result {
            Ok(open) => (!open.is_empty()).then_some(Task::Recheck(open)),
            Err(_) => Some(Task::Scan),
        };
        entry.follow_up = task.map(|task| (now + RECHECK_INTERVAL, task));
    }

    /// Whether a failed sweep has yet to be repeated.
    pub(super) fn has_failure(&self) -> bool {
        self.term.is_some() && self.entries.values().any(|entry| entry.has_failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAIN: Namespace = Namespace(0);

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    /// The first round that starts in the given seconds.
    fn next(schedule: &mut Schedule, mut seconds: std::ops::Range<u64>) -> Option<(u64, Task)> {
        seconds.find_map(|second| Some((second, schedule.start_due(at(second))?.1)))
    }

    /// A leader whose first scan has ended at second 10 with `result`.
    fn leader(result: Result<Vec<InodeNo>, Error>) -> Schedule {
        let mut schedule = Schedule::default();
        schedule.set_volumes(vec![VolumeRef::main()], at(0));
        schedule.set_term(Some(1), at(0));
        assert_eq!(next(&mut schedule, 0..10), Some((8, Task::Scan)));
        schedule.finish(&VolumeRef::main(), result, at(10));
        schedule
    }

    #[test]
    fn volume_without_orphans_is_left_alone() {
        let mut schedule = leader(Ok(Vec::new()));
        schedule.set_volumes(vec![VolumeRef::main()], at(10));
        assert_eq!(next(&mut schedule, 10..4000), None);
    }

    #[test]
    fn open_orphans_and_failures_are_followed_up() {
        let open = vec![InodeNo(5)];
        let mut schedule = leader(Ok(open.clone()));
        assert_eq!(next(&mut schedule, 10..100), Some((30, Task::Recheck(open))));
        assert_eq!(next(&mut schedule, 30..100), None, "one round at a time");
        schedule.finish(&VolumeRef::main(), Err(Error::Refused("down".to_owned())), at(100));
        assert_eq!(next(&mut schedule, 100..200), Some((120, Task::Scan)));
    }

    #[test]
    fn frequent_session_ends_share_a_scan_and_cannot_starve_it() {
        for (end, expected) in [(SessionEnd::Closed, 108), (SessionEnd::Recovered, 140)] {
            let mut schedule = leader(Ok(Vec::new()));
            let started = (100..200).find(|second| {
                schedule.request_scan(MAIN, end, at(*second));
                schedule.start_due(at(*second)).is_some()
            });
            assert_eq!(started, Some(expected));
        }
    }

    #[test]
    fn session_that_ends_during_a_round_gets_another() {
        let mut schedule = leader(Ok(Vec::new()));
        schedule.request_scan(MAIN, SessionEnd::Closed, at(20));
        assert_eq!(next(&mut schedule, 20..30), Some((28, Task::Scan)));
        schedule.request_scan(MAIN, SessionEnd::Closed, at(29));
        schedule.finish(&VolumeRef::main(), Ok(Vec::new()), at(30));
        assert_eq!(next(&mut schedule, 30..100), Some((37, Task::Scan)));
    }

    #[test]
    fn only_the_leader_sweeps_and_a_new_one_scans() {
        let mut schedule = leader(Ok(vec![InodeNo(5)]));
        schedule.set_term(None, at(11));
        assert_eq!(next(&mut schedule, 11..100), None);
        schedule.set_term(Some(3), at(100));
        assert_eq!(next(&mut schedule, 100..200), Some((108, Task::Scan)));
    }
}
