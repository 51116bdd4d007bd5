//! Backup attempts for the only task of a phase, whose speed has nothing to be compared with.
//!
//! The backup itself is the comparison. It starts in an idle slot, and gets as much time as the first
//! attempt had before it. If it has not caught up by then, the first worker is not slow, and the
//! backup is cancelled. The test is repeated at growing intervals, because a worker can become slow.

use std::time::Duration;

use world::Time;

use super::{Effect, Reason, Rules, Scheduler, SlotState, WorkerNo};
use crate::protocol::task::Task;

/// After a backup was cancelled, the next one starts when the task has run this many times as long.
/// Each test takes as long as all the time before it, so the pauses must be much longer.
const RETRY_FACTOR: u32 = 8;

impl Scheduler {
    /// The only task of the current phase, if it may get a backup.
    pub(super) fn lone_task(&self, in_maps: bool) -> Option<Task> {
        let (for_maps, for_reduces) = self.limits.lone_backups;
        let (task, is_allowed) =
            if in_maps { (Task::Map(0), for_maps) } else { (Task::Reduce(0), for_reduces) };
        let is_alone = self.table_of(task).0.len() == 1;
        (is_alone && is_allowed && self.limits.rules == Rules::Current).then_some(task)
    }

    /// Starts the task's backup, or cancels one that does not help.
    pub(super) fn back_up_lone_task(&mut self, now: Time, task: Task, effects: &mut Vec<Effect>) {
        match *self.runners(task) {
            [first] => {
                if let Some(worker) = self.worker_for_backup(now, task, first) {
                    self.start(now, worker, task, Reason::Backup, effects);
                }
            }
            [first, backup] if self.is_needless(now, task, first, backup) == Some(true) => {
                let (worker, attempt) = backup;
                self.remove_attempt(now, worker, (task, attempt));
                let (tasks, number) = self.tasks(task);
                tasks.end_attempt(number, worker, attempt);
                effects.push(Effect::Cancel { worker, task, attempt });
                if let Some(running) = self.running_mut(first.0, (task, first.1)) {
                    running.next_backup = now.since(running.since) * RETRY_FACTOR;
                }
            }
            _ => {}
        }
    }

    /// If `failed` is the backup of a lone task, gives the task no further one, and returns true. That
    /// failure does not count, because the first attempt may be its cause.
    pub(super) fn stop_lone_backups(&mut self, task: Task, failed: (WorkerNo, u32)) -> bool {
        let [first, backup] = *self.runners(task) else { return false };
        let is_lone_backup =
            backup == failed && self.lone_task(matches!(task, Task::Map(_))).is_some();
        if is_lone_backup && let Some(running) = self.running_mut(first.0, (task, first.1)) {
            running.next_backup = Duration::MAX;
        }
        is_lone_backup
    }

    /// Another worker with an idle slot, if a backup of `first` is due.
    fn worker_for_backup(&self, now: Time, task: Task, first: (WorkerNo, u32)) -> Option<WorkerNo> {
        let running = self.attempt(task, first)?;
        if running.slot != SlotState::Held || now.since(running.since) < running.next_backup {
            return None;
        }
        self.free.iter().copied().find(|worker| {
            let is_idle = self.workers.get(worker).is_some_and(|info| info.idle_slots() > 0);
            *worker != first.0 && is_idle && self.would_take(now, *worker, task)
        })
    }

    /// Whether the backup has failed its test, or keeps another job waiting without being ahead.
    fn is_needless(
        &self,
        now: Time,
        task: Task,
        first: (WorkerNo, u32),
        backup: (WorkerNo, u32),
    ) -> Option<bool> {
        let worker = self.workers.get(&backup.0)?;
        let is_in_the_way = worker.load() + worker.others as usize > worker.slots as usize;
        let first = self.attempt(task, first)?;
        let backup = self.attempt(task, backup)?;
        let has_had_its_time = now.since(backup.since) >= backup.since.since(first.since);
        Some(
            (has_had_its_time && backup.thousandths < first.thousandths)
                || (is_in_the_way && backup.thousandths <= first.thousandths),
        )
    }
}
