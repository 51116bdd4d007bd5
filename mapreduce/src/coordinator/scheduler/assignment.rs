//! Chooses the worker for each idle task, and starts attempts.

use world::Time;

use super::{Effect, Rules, Running, Scheduler, SlotState, Worker, WorkerNo, tasks};
use crate::protocol::task::Task;

/// Why a task is started on a worker.
#[derive(Clone, Copy)]
pub(super) enum Reason {
    /// The task was idle. `is_local` is as in [`Running`].
    Idle {
        is_local: Option<bool>,
    },
    Backup,
}

/// One of the passes in which [`Scheduler::assign`] offers tasks to the workers.
#[derive(Clone, Copy)]
struct Pass {
    /// The tasks queue for slots that other jobs use. Otherwise they go to idle slots.
    is_busy: bool,
    /// Workers take only the maps whose input they have.
    is_local: bool,
}

impl Scheduler {
    /// Assigns idle tasks to free slots.
    pub(super) fn assign(&mut self, now: Time, effects: &mut Vec<Effect>) {
        self.update_phase(now);
        let maps_done = self.reducing;
        // Maps that are lost at this point are no longer needed.
        if self.reduces.are_done() && (maps_done || self.reduces.len() > 0) {
            return self.end(Effect::Finished, effects);
        }
        if self.maps.idle() == 0 && (!maps_done || self.reduces.idle() == 0) {
            return self.start_early_reduces(now, effects);
        }
        // Before the first tick, an idle worker may simply not have answered yet.
        let may_queue = self.last_tick.is_some();
        for is_busy in [false, true].into_iter().filter(|is_busy| may_queue || !is_busy) {
            if self.limits.rules == Rules::Current {
                self.offer_tasks(now, Pass { is_busy, is_local: true }, effects);
            }
            self.offer_tasks(now, Pass { is_busy, is_local: false }, effects);
        }
        self.start_early_reduces(now, effects);
    }

    /// Gives one task in turn to each worker of the `pass`, until none takes another.
    fn offer_tasks(&mut self, now: Time, pass: Pass, effects: &mut Vec<Effect>) {
        let takes_part = |info: &Worker| info.is_free() && (info.idle_slots() == 0) == pass.is_busy;
        let order = |number: &WorkerNo| {
            let info = self.workers.get(number).filter(|info| takes_part(info))?;
            Some((info.failures, info.load(), *number))
        };
        let mut free: Vec<_> = self.free.iter().filter_map(order).collect();
        while !free.is_empty() {
            free.sort_unstable();
            let mut still_free = Vec::new();
            for (failures, load, worker) in free {
                let Some((task, is_local)) = self.pick(now, worker) else { continue };
                if pass.is_local && is_local != Some(true) {
                    continue;
                }
                self.start(now, worker, task, Reason::Idle { is_local }, effects);
                if self.workers.get(&worker).is_some_and(takes_part) {
                    still_free.push((failures, load + 1, worker));
                }
            }
            free = still_free;
        }
    }

    /// A filter for the tasks that `worker` may run. A task avoids the workers on which it has
    /// failed, unless it has failed on all of them.
    pub(super) fn eligible_for(&self, worker: WorkerNo) -> impl Fn(&tasks::TaskEntry) -> bool {
        move |task| {
            // An excluded worker would never take the task.
            let mut working = self.workers.iter().filter(|(_, worker)| !worker.excluded);
            !task.failed_on.contains(&worker)
                || working.all(|(number, _)| task.failed_on.contains(number))
        }
    }

    /// Whether a worker has waited long enough for a map whose input it has.
    pub(super) fn has_waited(&self, now: Time, worker: &Worker) -> bool {
        // A remote map gains little from a queue, so a busy worker waits longer.
        let factor = if worker.idle_slots() == 0 { 2 } else { 1 };
        now.since(worker.idle_since) >= self.limits.locality_delay * factor
    }

    /// Picks a task for a free worker. Also returns whether its input is local.
    fn pick(&self, now: Time, worker: WorkerNo) -> Option<(Task, Option<bool>)> {
        let info = self.workers.get(&worker)?;
        let waited = self.has_waited(now, info);
        let map = match self.limits.rules {
            Rules::Version6 => self.maps.pick(info.node, waited, self.eligible_for(worker)),
            Rules::Current => self.maps.pick_balanced(info.node, waited, self.eligible_for(worker)),
        };
        if let Some((map, local)) = map {
            return Some((Task::Map(map), local));
        }
        if !self.reducing {
            return None;
        }
        let (reduce, _) = self.reduces.pick(None, true, self.eligible_for(worker))?;
        Some((Task::Reduce(reduce), None))
    }

    pub(super) fn start(
        &mut self,
        now: Time,
        worker: WorkerNo,
        task: Task,
        reason: Reason,
        effects: &mut Vec<Effect>,
    ) {
        let (tasks, number) = self.tasks(task);
        let (attempt, skip) = tasks.begin(number, worker);
        let (backup, is_local) = match reason {
            Reason::Idle { is_local } => (false, is_local),
            Reason::Backup => (true, None),
        };
        if let Some(info) = self.workers.get_mut(&worker) {
            let slot = if matches!(task, Task::Reduce(_)) && !self.reducing {
                SlotState::WaitsForMaps
            } else if info.idle_slots() > 0 {
                SlotState::Held
            } else {
                self.queued_on.insert(worker);
                SlotState::Queued
            };
            let running = Running {
                since: now,
                thousandths: 0,
                backup,
                slot,
                is_local,
                is_withdrawing: false,
                next_backup: self.limits.backup_delay,
            };
            if let Some(count) = self.stats.count_of(&running) {
                *count += 1;
            }
            info.running.insert((task, attempt), running);
        }
        self.update_free(worker);
        effects.push(Effect::Start { worker, task, attempt, skip });
    }
}
