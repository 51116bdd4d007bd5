//! Attempts that fail, outputs and workers that are lost: who is blamed, what runs again, and when a task, a worker or the
//! job is given up. What runs next is not decided here.

use world::Time;

use super::{Effect, Lost, Scheduler, State, Task, WorkerNo};

/// Tasks that may fail on a worker before it is set aside.
const BAD_AFTER: u32 = 3;
/// Attempts may be lost with their workers so many times as often as they may fail: workers go for many reasons, but a task
/// may also be what ends them.
const LOSSES: u32 = 4;

/// Why an attempt failed.
pub(super) struct Why {
    pub(super) reason: String,
    /// On this record of its split, or key group of its partition.
    pub(super) record: Option<u64>,
    /// The output of a map could not be had.
    pub(super) lost: bool,
}

/// Whose fault it is that an attempt came to nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Blame {
    Task,
    /// Its worker is lost.
    Worker,
    Nobody,
}

/// Why a worker is no more.
#[derive(Clone, Copy)]
pub(super) enum Gone {
    /// Perhaps because of a task that ran there.
    Lost(&'static str),
    /// It said so before: if a task was the reason, that one failed.
    Left,
}

impl Scheduler {
    /// Maps whose output could not be had run again. It is they that failed: else a worker that loses what it keeps would
    /// have the reduces fail for it, or the job would never end.
    pub(super) fn lost_maps(
        &mut self,
        lost: &[(u32, u32)],
        reason: &str,
        effects: &mut Vec<Effect>,
    ) {
        for (map, which) in lost {
            match self.maps.state(*map) {
                Some(State::Done { worker: Some(_), attempt, .. }) if attempt == which => {
                    self.maps.set(*map, State::Idle);
                    self.charge(Task::Map(*map), (Blame::Task, reason.to_owned()), effects);
                }
                // It has run again since.
                _ => {}
            }
        }
    }

    pub(super) fn failed(
        &mut self,
        now: Time,
        worker: WorkerNo,
        (task, attempt): (Task, u32),
        Why { reason, record, lost }: Why,
        effects: &mut Vec<Effect>,
    ) {
        let (tasks, number) = self.tasks(task);
        // Its output was accepted, but could not get its name.
        let committing = tasks.state(number) == Some(&State::Committing { attempt });
        if committing {
            tasks.set(number, State::Idle);
        } else if self.take(now, worker, (task, attempt)).is_none() {
            return;
        }
        self.tally.failures += 1;
        let (of_maps, of_reduces) = self.limits.skip;
        let skip = if matches!(task, Task::Map(_)) { of_maps } else { of_reduces };
        let (tasks, number) = self.tasks(task);
        tasks.end_attempt(number, worker, attempt);
        tasks.note_failed_on(number, worker);
        let excused = lost || record.is_some_and(|record| tasks.note_bad(number, record, skip));
        if excused && !lost && record.is_some_and(|record| tasks.skips(number, record)) {
            // They began before it was left out: they would fail on it, too, and the task be blamed.
            self.cancel_others(now, task, effects);
        }
        if !excused && let Some(known) = self.workers.get_mut(&worker) {
            known.failures += 1;
            self.set_aside(worker);
        }
        let blame = if excused { Blame::Nobody } else { Blame::Task };
        self.charge(task, (blame, reason), effects);
    }

    /// A worker on which one task after the other fails gets no more; but never a quarter of them.
    fn set_aside(&mut self, worker: WorkerNo) {
        let aside = self.workers.values().filter(|worker| worker.aside).count();
        let may = (aside + 1) * 4 <= self.workers.len();
        if let Some(known) = self.workers.get_mut(&worker)
            && may
            && !known.aside
            && known.failures >= BAD_AFTER
        {
            known.aside = true;
            self.note_free(worker);
        }
    }

    /// When only workers that were set aside are left, they must do.
    fn take_back(&mut self) {
        if !self.workers.values().all(|worker| worker.aside) {
            return;
        }
        self.crowded = false;
        let numbers: Vec<_> = self.workers.keys().copied().collect();
        for number in numbers {
            self.workers.entry(number).and_modify(|worker| worker.aside = false);
            self.note_free(number);
        }
    }

    /// Counts an attempt that came to nothing; the task runs again, or the job fails.
    fn charge(&mut self, task: Task, (blame, reason): (Blame, String), effects: &mut Vec<Effect>) {
        let (of_maps, of_reduces) = self.limits.attempts;
        let most = if matches!(task, Task::Map(_)) { of_maps } else { of_reduces };
        let most = if blame == Blame::Worker { most.saturating_mul(LOSSES) } else { most };
        let over = self.over.is_some();
        let (tasks, number) = self.tasks(task);
        if over || !tasks.is_open(number) {
            return;
        }
        let attempts = tasks.note_failure(number, blame);
        if attempts >= most {
            self.end(Effect::GiveUp { task: Some(task), attempts, reason }, effects);
        }
    }

    /// The workers that were lost since this was asked last.
    pub(crate) fn take_lost(&mut self) -> Vec<Lost> {
        std::mem::take(&mut self.lost)
    }

    pub(super) fn lose(
        &mut self,
        now: Time,
        worker: WorkerNo,
        why: Gone,
        effects: &mut Vec<Effect>,
    ) {
        let Some(gone) = self.workers.remove(&worker) else { return };
        self.free.remove(&worker);
        if !self.reduces.are_done() {
            self.maps.forget_outputs_of(worker);
        }
        let (blame, how) = match why {
            Gone::Lost(how) => (Blame::Worker, how),
            Gone::Left => (Blame::Nobody, "left"),
        };
        let reason = format!("its worker {how}, as those before: perhaps it uses up their memory");
        let running: Vec<_> = gone.running.into_keys().collect();
        self.lost.push((worker, how, running.clone()));
        for (task, attempt) in running {
            self.tally.failures += 1;
            let (tasks, number) = self.tasks(task);
            tasks.end_attempt(number, worker, attempt);
            self.charge(task, (blame, reason.clone()), effects);
        }
        self.take_back();
        if self.workers.is_empty() {
            self.since_alone = Some(now);
        }
    }
}
