//! Decides from the block servers' reports on each other which one is at fault.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use crate::{bug::Bug, ids::ServerId};

/// How long a report counts. A peer repeats its report every one to three seconds.
const REPORT_LIFETIME: Duration = Duration::from_secs(8);
/// How long a stall must outlast a heartbeat of the suspect. A server that is frozen or cut off sends
/// none, and loses its lease instead.
const CONFIRM_TIME: Duration = Duration::from_secs(2);
/// The same if only one peer reports the stall. The link between the two may get a detour instead.
const LONE_CONFIRM_TIME: Duration = Duration::from_secs(5);

/// What a peer has observed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Symptom {
    Slow,
    Stalled,
    Unreachable,
}

#[derive(Clone, Copy)]
pub(super) struct PeerReport {
    pub(super) suspect: ServerId,
    pub(super) reporter: ServerId,
    pub(super) symptom: Symptom,
}

/// An unbroken series of reports of one peer.
struct Series {
    first: Time,
    last: Time,
    /// When the leader first heard from the suspect after `first`.
    alive_at: Option<Time>,
}

impl Series {
    fn has_outlasted_a_heartbeat(&self, by: Duration) -> bool {
        self.alive_at.is_some_and(|at| self.last.since(at) >= by)
    }
}

/// The reports that this leader has received, by suspect and reporter.
#[derive(Default)]
pub(super) struct PeerReports(BTreeMap<(ServerId, ServerId), (Symptom, Series)>);

impl PeerReports {
    /// Records a report, and returns whether the suspect should be excluded. `last_heard` is its
    /// last call of the leader.
    pub(super) fn add(&mut self, report: PeerReport, last_heard: Time, now: Time) -> bool {
        let PeerReport { suspect, reporter, symptom } = report;
        self.0.retain(|_, (_, series)| now.since(series.last) < REPORT_LIFETIME);
        let earlier = self.0.remove(&(suspect, reporter));
        let (first, alive_at) = earlier.map_or((now, None), |(_, it)| (it.first, it.alive_at));
        let alive_at = alive_at.or((last_heard > first).then_some(last_heard));
        let series = Series { first, last: now, alive_at };
        let is_due = match (symptom, self.reporters(suspect) + 1) {
            (Symptom::Slow, 2..) => true,
            (_, 2..) => series.has_outlasted_a_heartbeat(CONFIRM_TIME),
            // Either end of one bad link will do, unless the reporter has others.
            _ => {
                series.has_outlasted_a_heartbeat(LONE_CONFIRM_TIME)
                    && symptom != Symptom::Slow
                    && self.reporters(reporter) < 2
                    && !Bug::NeedTwoReporters.is_enabled()
            }
        };
        self.0.insert((suspect, reporter), (symptom, series));
        is_due
    }

    /// The number of peers that blamed `server` at the time of the last report.
    pub(super) fn reporters(&self, server: ServerId) -> usize {
        self.0.keys().filter(|(suspect, _)| *suspect == server).count()
    }

    pub(super) fn is_reported(&self, server: ServerId, now: Time) -> bool {
        let mut of_server = self.0.iter().filter(|((suspect, _), _)| *suspect == server);
        of_server.any(|(_, (_, series))| now.since(series.last) < REPORT_LIFETIME)
    }

    /// Whether a peer reports that `server` completes no write, or cannot be reached.
    pub(super) fn is_stalled(&self, server: ServerId, now: Time) -> bool {
        self.0.iter().any(|((suspect, _), (symptom, series))| {
            *suspect == server
                && *symptom != Symptom::Slow
                && now.since(series.last) < REPORT_LIFETIME
        })
    }

    /// See [`crate::protocol::identity::MapStatus::broken_paths`].
    pub(super) fn broken_paths(&self, now: Time) -> Vec<(ServerId, ServerId)> {
        let broken_paths = self.0.iter().filter(|(_, (symptom, series))| {
            *symptom == Symptom::Unreachable
                && now.since(series.last) < REPORT_LIFETIME
                && series.has_outlasted_a_heartbeat(CONFIRM_TIME)
        });
        broken_paths.map(|(pair, _)| *pair).collect()
    }

    /// Drops the reports on a server that registers.
    pub(super) fn forget(&mut self, server: ServerId) {
        self.0.retain(|(suspect, _), _| *suspect != server);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The suspects that are due after the same stalls were reported each second for 20 s.
    fn due(suspects_and_reporters: &[(u64, u64)], send_heartbeats: bool) -> Vec<u64> {
        let (mut reports, mut due) = (PeerReports::default(), Vec::new());
        for now in (1..=20).map(|second| Time::ZERO + Duration::from_secs(second)) {
            due.clear();
            for &(suspect, reporter) in suspects_and_reporters {
                let (suspect, reporter) = (ServerId(suspect), ServerId(reporter));
                let report = PeerReport { suspect, reporter, symptom: Symptom::Stalled };
                if reports.add(report, if send_heartbeats { now } else { Time::ZERO }, now) {
                    due.push(suspect.0);
                }
            }
        }
        due
    }

    #[test]
    fn server_with_the_most_bad_paths_is_blamed() {
        assert_eq!(due(&[(3, 1)], true), [3]);
        assert_eq!(due(&[(1, 3), (2, 3), (3, 1), (3, 2)], true), [3, 3]);
    }

    #[test]
    fn silent_server_is_left_to_its_lease() {
        assert!(due(&[(3, 1), (3, 2)], false).is_empty());
    }
}
