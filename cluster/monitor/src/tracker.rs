//! Decides which events enter the history, without I/O or clocks.
//!
//! A problem begins after two sightings in a row, and ends after a quiet period. Each end runs up a
//! *debt* of time, which doubles the next quiet period. A note of a fault runs up a debt of its kind,
//! and is left out above a limit. So nothing that flaps can fill the history.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use world::Time;

use crate::event::{Event, Fault};

/// The quiet period without a debt. Only a second look can have found the problem gone for so long.
const MIN_QUIET: Duration = Duration::from_secs(5);
/// The debt of one end, in seconds, and the most ends that count.
const END_DEBT: i64 = 3 * 3600;
const MAX_ENDS: i64 = 12;
/// The same for one note. In the long run, a kind has 96 a day.
const NOTE_DEBT: i64 = 15 * 60;
const MAX_NOTES: i64 = 30;
/// These keep a [`Tracker`] within one node of the registry.
const MAX_OPEN_OF_CODE: usize = 10;
const MAX_DEBTS: usize = 500;
/// While a subject has one of these problems, its other problems cannot be seen.
const HIDING_CODES: [&str; 5] =
    ["server_down", "server_unreachable", "server_restarting", "disk_missing", "mount_silent"];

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
}

fn key_of(fault: &Fault) -> String {
    format!("{} {}", fault.code, fault.subject)
}

impl Tracker {
    /// Whether `event` may be the next one.
    #[must_use]
    pub fn admits(&self, event: &Event) -> bool {
        let Some(fault) = &event.problem else {
            return self.debt(&event.kind, event.time, NOTE_DEBT * MAX_NOTES)
                <= NOTE_DEBT * (MAX_NOTES - 1);
        };
        let is_open = self.open.contains_key(&key_of(fault));
        let open = self.open.values().filter_map(|it| it.problem.as_ref());
        let has_room = open.filter(|it| it.code == fault.code).count() < MAX_OPEN_OF_CODE;
        if event.kind == Event::BEGAN { !is_open && has_room } else { is_open }
    }

    /// Takes in the next event.
    pub fn apply(&mut self, event: &Event) {
        match &event.problem {
            Some(fault) if event.kind == Event::BEGAN => {
                let problem = Some(Fault { remedy: String::new(), ..fault.clone() });
                self.open.insert(key_of(fault), Event { problem, ..event.clone() });
            }
            Some(fault) => {
                self.open.remove(&key_of(fault));
                self.run_up(key_of(fault), event.time, END_DEBT, MAX_ENDS);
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
}

/// What the looks of one leader have shown.
#[derive(Default)]
pub struct Sightings {
    /// The keys of the problems in the last look.
    last: BTreeSet<String>,
    /// Since when each open problem has been gone, by the monotonic clock and in seconds since 1970.
    gone: BTreeMap<String, (Time, i64)>,
}

impl Sightings {
    /// The beginnings and the ends that follow from `look`.
    pub fn changes(
        &mut self,
        tracker: &Tracker,
        look: Look,
        (now, wall): (Time, i64),
    ) -> Vec<Event> {
        let faults = || look.problems.iter().filter_map(|it| it.problem.as_ref());
        let before = std::mem::replace(&mut self.last, faults().map(key_of).collect());
        let is_hidden = |began: &Event| {
            let subject = began.problem.as_ref().map(|it| &it.subject);
            faults().any(|it| Some(&it.subject) == subject && HIDING_CODES.contains(&&*it.code))
        };
        let (earlier, mut changes) = (std::mem::take(&mut self.gone), Vec::new());
        for (key, began) in &tracker.open {
            if look.is_complete && !self.last.contains(key) && !is_hidden(began) {
                let (since, gone_at) = earlier.get(key).copied().unwrap_or((now, wall));
                self.gone.insert(key.clone(), (since, gone_at));
                if now.since(since) >= tracker.quiet_period(key, wall) {
                    changes.push(began.ended(gone_at, wall));
                }
            }
        }
        let is_confirmed =
            |it: &Event| it.problem.as_ref().is_some_and(|it| before.contains(&key_of(it)));
        changes
            .extend(look.problems.into_iter().filter(|it| is_confirmed(it) && tracker.admits(it)));
        changes
    }
}
