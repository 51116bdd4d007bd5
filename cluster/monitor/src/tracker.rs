//! Decides which events enter the history, without I/O or clocks.
//!
//! A problem begins after two sightings in a row, and ends after a quiet period. Each end runs up a
//! *debt* of time, which doubles the next quiet period. A note of a fault runs up a debt of its kind,
//! and is left out above a limit. So nothing that flaps can fill the history.

mod announcer;
#[cfg(test)]
mod fault_table;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use world::{Time, notes::Topic};

use self::announcer::Announcer;
pub use self::announcer::Situation;
use crate::{
    checks::Ends,
    event::{Ending, Event, Fault},
};

/// The quiet period without a debt. Only a second look can have found the problem gone for so long.
const MIN_QUIET: Duration = Duration::from_secs(5);
/// The debt of one end, in seconds, and the most ends that count.
const END_DEBT: i64 = 3 * 3600;
const MAX_ENDS: i64 = 12;
/// The same for one note. In the long run, a kind has 96 a day.
const NOTE_DEBT: i64 = 15 * 60;
const MAX_NOTES: i64 = 30;
/// These keep a [`Tracker`] within one node of the registry. As many places again are kept for the
/// first problem of each machine, so that one with many disks hides no other.
const MAX_OPEN_OF_CODE: usize = 10;
const MAX_DEBTS: usize = 500;
/// Restarting five coordinators in turn needs no more elections than this within these seconds.
const MAX_ELECTIONS: usize = 5;
const ELECTION_PERIOD: i64 = 15 * 60;
/// One failure makes all groups elect a leader within these seconds.
const SAME_ELECTION: i64 = 3;

/// What follows from the history up to some event. The JSON form is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tracker {
    /// The number of that event.
    pub through: u64,
    /// The beginning of each problem that has not ended, by its key.
    open: BTreeMap<String, Event>,
    /// When each debt is paid off, by the key of a problem or the kind of a note.
    debts: BTreeMap<String, i64>,
    /// The problems that a message has announced, by their keys, each with its end until that is
    /// announced too.
    told: BTreeMap<String, Option<Event>>,
    /// When the last elections were held, newest first.
    elections: Vec<i64>,
}

impl Tracker {
    /// The beginnings of the problems that have not ended.
    #[must_use]
    pub fn into_open(self) -> Vec<Event> {
        self.open.into_values().collect()
    }

    /// Whether the leaders keep changing. The history then leaves some elections out.
    #[must_use]
    pub fn has_frequent_elections(&self, now: i64) -> bool {
        let debt = self.debt(Topic::Election.name(), now, NOTE_DEBT * MAX_NOTES);
        self.elections
            .get(MAX_ELECTIONS)
            .is_some_and(|at| (0..ELECTION_PERIOD).contains(&now.saturating_sub(*at)))
            || debt > NOTE_DEBT * (MAX_NOTES - 2)
    }

    /// Whether `event` may be the next one.
    #[must_use]
    pub fn admits(&self, event: &Event) -> bool {
        if let Some(message) = &event.announcement {
            let is_news = |key| self.open.contains_key(key) && !self.told.contains_key(key);
            let has_ended = |key| self.told.get(key).is_some_and(Option::is_some);
            return message.opened.iter().all(is_news) && message.closed.iter().all(has_ended);
        }
        let Some(fault) = &event.problem else {
            return self.debt(&event.kind, event.time, NOTE_DEBT * MAX_NOTES)
                <= NOTE_DEBT * (MAX_NOTES - 1);
        };
        let is_open = self.open.contains_key(&fault.key());
        let open = self.open.values().filter_map(|it| it.problem.as_ref());
        let same: Vec<&Fault> = open.filter(|it| it.code == fault.code).collect();
        let is_first = same.iter().all(|it| it.machine != fault.machine);
        let has_room = same.len() < MAX_OPEN_OF_CODE * if is_first { 2 } else { 1 };
        if event.kind == Event::BEGAN { !is_open && has_room } else { is_open }
    }

    /// Takes in the next event.
    pub fn apply(&mut self, event: &Event) {
        let is_apart = |last: &i64| event.time.abs_diff(*last) >= SAME_ELECTION.unsigned_abs();
        if event.kind == Topic::Election.name() && self.elections.first().is_none_or(is_apart) {
            self.elections.insert(0, event.time);
            self.elections.truncate(MAX_ELECTIONS + 1);
        }
        if let Some(message) = &event.announcement {
            self.told.retain(|key, _| !message.closed.contains(key));
            let opened = message.opened.iter().filter(|key| self.open.contains_key(*key));
            self.told.extend(opened.map(|key| (key.clone(), None)));
        }
        match &event.problem {
            Some(fault) if event.kind == Event::BEGAN => {
                self.told.entry(fault.key()).and_modify(|end| *end = None);
                let problem = Some(Fault { remedy: String::new(), ..fault.clone() });
                self.open.insert(fault.key(), Event { problem, ..event.clone() });
            }
            Some(fault) => {
                self.open.remove(&fault.key());
                if self.told.remove(&fault.key()).is_some() && fault.check().ends != Ends::Unnoticed
                {
                    self.told.insert(fault.key(), Some(event.clone()));
                }
                self.run_up(fault.key(), event.time, END_DEBT, MAX_ENDS);
            }
            None if event.is_of_fault() => {
                self.run_up(event.kind.clone(), event.time, NOTE_DEBT, MAX_NOTES);
            }
            None => {}
        }
    }

    /// A debt of twice the limit comes from a wrong clock. Less may come from a note that is late.
    fn debt(&self, key: &str, now: i64, limit: i64) -> i64 {
        let debt = self.debts.get(key).map_or(0, |until| until.saturating_sub(now));
        if debt < 2 * limit { debt.clamp(0, limit) } else { 0 }
    }

    fn run_up(&mut self, key: String, now: i64, step: i64, max_steps: i64) {
        let limit = step * max_steps;
        let debt = (self.debt(&key, now, limit) + step).min(limit);
        self.debts.retain(|_, until| *until > now);
        if self.debts.len() >= MAX_DEBTS
            && let Some(least) = self.debts.values().min().copied()
        {
            self.debts.retain(|_, until| *until > least);
        }
        self.debts.insert(key, now.saturating_add(debt));
    }

    fn quiet_period(&self, key: &str, now: i64) -> Duration {
        let debt = self.debt(key, now, END_DEBT * MAX_ENDS).unsigned_abs();
        MIN_QUIET * (1 << debt.div_ceil(END_DEBT.unsigned_abs()))
    }
}

/// One observation of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Look {
    /// Its problems and warnings, each as its beginning.
    pub problems: Vec<Event>,
    /// False if an outage may have hidden others.
    pub is_complete: bool,
    /// What exists, and whether its problems would have been found.
    pub subjects: BTreeMap<String, bool>,
    /// The keys of the problems that an operator has acknowledged.
    pub acknowledged: BTreeSet<String>,
    /// What a message says about the whole cluster.
    pub situation: Situation,
}

impl Look {
    /// Why this look does not show `fault`. `None` if it may only be hidden.
    fn ending(&self, fault: &Fault) -> Option<Ending> {
        match (fault.check().ends, self.subjects.get(&fault.subject)) {
            _ if !self.is_complete => None,
            _ if self.acknowledged.contains(&fault.key()) => Some(Ending::Acknowledged),
            (Ends::ByAcknowledgement, _) => Some(Ending::Acknowledged),
            (Ends::InRecords | Ends::Unnoticed, _) | (Ends::WithReport, Some(true)) => {
                Some(Ending::Gone)
            }
            (Ends::ByReplacement, Some(true)) => Some(Ending::Replaced),
            (_, Some(false)) => None,
            (_, None) => Some(Ending::Removed),
        }
    }
}

/// What the looks of one leader have shown.
#[derive(Default)]
pub struct Sightings {
    /// The keys of the problems in the last look.
    last: BTreeSet<String>,
    /// Since when each open problem has been gone, by the monotonic clock and in seconds since 1970.
    gone: BTreeMap<String, (Time, i64)>,
    announcer: Announcer,
}

impl Sightings {
    /// The ends, the beginnings and the message that follow from `look`.
    pub fn changes(
        &mut self,
        tracker: &Tracker,
        look: &Look,
        (now, wall): (Time, i64),
    ) -> Vec<Event> {
        let keys = look.problems.iter().filter_map(|it| it.problem.as_ref().map(Fault::key));
        let before = std::mem::replace(&mut self.last, keys.collect());
        let (earlier, mut changes) = (std::mem::take(&mut self.gone), Vec::new());
        for (key, began) in tracker.open.iter().filter(|(key, _)| !self.last.contains(*key)) {
            let Some(ending) = began.problem.as_ref().and_then(|it| look.ending(it)) else {
                continue;
            };
            let (since, gone_at) = earlier.get(key).copied().unwrap_or((now, wall));
            self.gone.insert(key.clone(), (since, gone_at));
            if now.since(since) >= tracker.quiet_period(key, wall) {
                changes.push(began.ended(ending, gone_at, wall));
            }
        }
        let is_confirmed =
            |it: &&Event| it.problem.as_ref().is_some_and(|it| before.contains(&it.key()));
        changes.extend(look.problems.iter().filter(is_confirmed).cloned());
        let mut after = tracker.clone();
        changes.retain(|event| after.admits(event).then(|| after.apply(event)).is_some());
        changes.iter_mut().for_each(|event| event.is_announced_apart = true);
        changes.extend(self.announcer.announce(&after, look, (now, wall)));
        changes
    }
}
