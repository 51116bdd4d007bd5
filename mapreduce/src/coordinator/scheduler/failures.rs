//! Failure handling: what a failed attempt counts against, what runs again, and when a worker is
//! excluded or the job fails.

use world::Time;

use super::{Effect, Lost, Scheduler, State, WorkerNo, tasks::Blame};
use crate::protocol::task::Task;

/// The end of the failure reason of a task that keeps losing its workers. The journal digest covers
/// this text, so [`explain_give_up`] rewords it for users.
const REPEATED_LOSS: &str = ", as those before: perhaps it uses up their memory";
/// Consecutive failures after which a worker is excluded.
const EXCLUDE_AFTER_FAILURES: u32 = 3;
/// A task may lose this many times its failure limit in attempts to dying workers. Workers die for
/// many reasons, but the task may be the cause.
const LOSS_LIMIT_FACTOR: u32 = 4;

/// The details of a failed attempt.
pub(super) struct FailureInfo {
    pub(super) reason: String,
    /// Index of the failing record or key group.
    pub(super) record: Option<u64>,
    /// The attempt could not fetch a map's output.
    pub(super) lost: bool,
}

/// How a worker left the job.
#[derive(Clone, Copy)]
pub(super) enum Departure {
    /// Unexpectedly, possibly because of one of its tasks. The text appears in the status and the
    /// journal digest, and must not change.
    Lost(&'static str),
    /// By an orderly shutdown. If a task caused the shutdown, that task has already failed.
    Left,
}

/// Converts the reason in an [`Effect::GiveUp`] to a message for the user.
pub(crate) fn explain_give_up(reason: &str) -> String {
    reason
        .replace(REPEATED_LOSS, ", like the previous ones; the task may be exhausting their memory")
}

impl Scheduler {
    /// Reschedules maps whose output could not be fetched, and counts the failure against the maps.
    /// Otherwise a worker that keeps losing output would fail the reduces or stall the job forever.
    pub(super) fn on_lost_outputs(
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
                // The map has already run again.
                _ => {}
            }
        }
    }

    pub(super) fn on_failed(
        &mut self,
        now: Time,
        worker: WorkerNo,
        (task, attempt): (Task, u32),
        FailureInfo { reason, record, lost }: FailureInfo,
        effects: &mut Vec<Effect>,
    ) {
        let is_lone_backup = self.stop_lone_backups(task, (worker, attempt));
        let (tasks, number) = self.tasks(task);
        // The output was accepted, but the rename failed.
        let committing = tasks.state(number) == Some(&State::Committing { attempt });
        if committing {
            tasks.set(number, State::Idle);
        } else if self.remove_attempt(now, worker, (task, attempt)).is_none() {
            return;
        }
        self.stats.failures += 1;
        let (for_maps, for_reduces) = self.limits.skip;
        let skip = if matches!(task, Task::Map(_)) { for_maps } else { for_reduces };
        let (tasks, number) = self.tasks(task);
        tasks.end_attempt(number, worker, attempt);
        tasks.record_failed_on(number, worker);
        let excused =
            lost || record.is_some_and(|record| tasks.record_bad_input(number, record, skip));
        if excused && !lost && record.is_some_and(|record| tasks.skips(number, record)) {
            // The other attempts do not skip the record, so they would fail on it and count against
            // the task.
            self.cancel_others(now, task, effects);
        }
        let excused = excused || is_lone_backup;
        if !excused && let Some(info) = self.workers.get_mut(&worker) {
            info.failures += 1;
            self.maybe_exclude(worker);
        }
        let blame = if excused { Blame::Excused } else { Blame::Task };
        self.charge(task, (blame, reason), effects);
    }

    /// Excludes a worker that keeps failing, as long as at most a quarter of all are excluded.
    fn maybe_exclude(&mut self, worker: WorkerNo) {
        let excluded = self.workers.values().filter(|worker| worker.excluded).count();
        let within_quota = (excluded + 1) * 4 <= self.workers.len();
        if let Some(info) = self.workers.get_mut(&worker)
            && within_quota
            && !info.excluded
            && info.failures >= EXCLUDE_AFTER_FAILURES
        {
            info.excluded = true;
            self.update_free(worker);
        }
    }

    /// Readmits the excluded workers if no others are left.
    fn readmit_if_all_excluded(&mut self) {
        if !self.workers.values().all(|worker| worker.excluded) {
            return;
        }
        self.reduces_saturated = false;
        let numbers: Vec<_> = self.workers.keys().copied().collect();
        for number in numbers {
            self.workers.entry(number).and_modify(|worker| worker.excluded = false);
            self.update_free(number);
        }
    }

    /// Counts an unsuccessful attempt. The task runs again, or the job fails at the limit.
    fn charge(&mut self, task: Task, (blame, reason): (Blame, String), effects: &mut Vec<Effect>) {
        let (for_maps, for_reduces) = self.limits.attempts;
        let limit = if matches!(task, Task::Map(_)) { for_maps } else { for_reduces };
        let limit =
            if blame == Blame::Worker { limit.saturating_mul(LOSS_LIMIT_FACTOR) } else { limit };
        let over = self.over.is_some();
        let (tasks, number) = self.tasks(task);
        if over || !tasks.is_open(number) {
            return;
        }
        let attempts = tasks.record_failure(number, blame);
        if attempts >= limit {
            self.end(Effect::GiveUp { task: Some(task), attempts, reason }, effects);
        }
    }

    /// Returns the workers lost since the last call.
    pub(crate) fn take_lost(&mut self) -> Vec<Lost> {
        std::mem::take(&mut self.lost)
    }

    pub(super) fn remove_worker(
        &mut self,
        now: Time,
        worker: WorkerNo,
        cause: Departure,
        effects: &mut Vec<Effect>,
    ) {
        let Some(gone) = self.workers.remove(&worker) else { return };
        self.free.remove(&worker);
        if !self.reduces.are_done() {
            self.maps.forget_outputs_of(worker);
        }
        let (blame, how) = match cause {
            Departure::Lost(how) => (Blame::Worker, how),
            Departure::Left => (Blame::Excused, "left"),
        };
        let reason = format!("its worker {how}{REPEATED_LOSS}");
        let running: Vec<_> = gone.running.into_keys().collect();
        self.lost.push((worker, how, running.clone()));
        for (task, attempt) in running {
            self.stats.failures += 1;
            let (tasks, number) = self.tasks(task);
            tasks.end_attempt(number, worker, attempt);
            self.charge(task, (blame, reason.clone()), effects);
        }
        self.readmit_if_all_excluded();
        if self.workers.is_empty() {
            self.no_workers_since = Some(now);
        }
    }
}
