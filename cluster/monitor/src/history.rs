//! The load of all mounts over the last hour, for the dashboard's charts.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use world::Time;

use crate::{
    cluster::{Session, SessionState},
    load::Load,
    report::{Report, Role},
};

/// The time that the charts cover.
pub(crate) const SPAN: Duration = Duration::from_secs(3600);
/// The pause between two samples.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct History {
    /// The mounts of the last hour, by session.
    mounts: BTreeMap<u64, Mount>,
    has_started: bool,
    samples: VecDeque<(Time, Load)>,
}

struct Mount {
    name: String,
    seen: Time,
    report: Report,
    load: Load,
}

impl History {
    /// Adds a sample. `sessions` is `None` during an outage, which leaves a gap.
    pub(crate) fn record(&mut self, sessions: Option<Vec<Session>>, now: Time) {
        self.samples.retain(|(at, _)| now.since(*at) <= SPAN);
        let Some(sessions) = sessions else { return };
        let mut total = Load::default();
        let mut current = Vec::new();
        for Session { id, role, name, state, latest } in sessions {
            let Some(report) = latest.report.filter(|_| role == Role::Mount) else { continue };
            // A mount that has started since the last sample has counted from zero.
            let start = Report { time: report.time - INTERVAL.as_secs_f64(), ..Report::default() };
            let known = self.find(id, &name);
            let earlier = known.map_or(&start, |mount| &mount.report);
            // With a long lease, reports are less frequent than samples.
            let previous = known.filter(|_| state == SessionState::Live).map(|it| it.load.clone());
            let load = Load::between(role, earlier, &report).or(previous).unwrap_or_default();
            total.add(&load);
            current.push((id, Mount { name, seen: now, report, load }));
        }
        self.mounts.extend(current);
        self.mounts.retain(|_, mount| now.since(mount.seen) <= SPAN);
        if std::mem::replace(&mut self.has_started, true) {
            self.samples.push_back((now, total));
        }
    }

    /// A mount that reconnects has a new session, and keeps its name and its counters.
    fn find(&self, session: u64, name: &str) -> Option<&Mount> {
        let by_name = || self.mounts.values().rev().find(|mount| mount.name == name);
        self.mounts.get(&session).or_else(by_name)
    }

    /// The samples with their ages, oldest first.
    pub(crate) fn aged(&self, now: Time) -> Vec<(Duration, Load)> {
        self.samples.iter().map(|(at, load)| (now.since(*at), load.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use metrics::catalog;

    use super::*;
    use crate::report::ClientReport;

    /// A mount that reads 100 bytes in every second.
    fn mount(seconds: u64) -> Vec<Session> {
        let mut report = Report { time: seconds as f64, ..Report::default() };
        report.metrics.set_labeled(&catalog::FILE_BYTES, "read", 100 * seconds);
        let latest = ClientReport { report: Some(report), ..ClientReport::default() };
        let (role, state) = (Role::Mount, SessionState::Live);
        vec![Session { id: 1, role, name: String::new(), state, latest }]
    }

    #[test]
    fn last_hour_is_kept_with_a_gap_for_an_outage() {
        let (mut history, at) = (History::default(), |s| Time::ZERO + Duration::from_secs(s));
        for seconds in (0..=7200).step_by(5) {
            let is_out = (7000..7100).contains(&seconds);
            history.record((!is_out).then(|| mount(seconds)), at(seconds));
        }
        let samples = history.aged(at(7200));
        assert_eq!((samples[0].0, samples.len()), (SPAN, 721 - 20));
        assert!(samples.iter().all(|(_, load)| load.read_bytes_per_second == 100.0));
    }

    #[test]
    fn new_mount_counts_from_zero_and_new_session_does_not() {
        let (mut history, at) = (History::default(), |s| Time::ZERO + Duration::from_secs(s));
        history.record(Some(Vec::new()), at(0));
        history.record(Some(mount(5)), at(5));
        let mut reconnected = mount(10);
        reconnected[0].id = 2;
        history.record(Some(reconnected), at(10));
        let samples = history.aged(at(10));
        let rates: Vec<f64> = samples.iter().map(|(_, load)| load.read_bytes_per_second).collect();
        assert_eq!(rates, [100.0, 100.0]);
    }
}
