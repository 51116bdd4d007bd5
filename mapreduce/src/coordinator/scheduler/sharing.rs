//! Keeps tasks from waiting behind other jobs while a worker is idle.
//!
//! Each job has its own scheduler, so two jobs can choose the same worker. Three things correct that:
//!
//! 1. Pings report how many slots other jobs use. Tasks go to idle slots first.
//! 2. A worker returns an attempt at once if another job has just taken the slot that it was sent to.
//! 3. If no slot is idle, attempts queue in the workers, which share their slots by priority. When a
//!    slot becomes idle elsewhere, a queued attempt is withdrawn, and its task starts there.
//!
//! A worker returns only attempts that have not begun, so moving a task never runs it twice.

use std::collections::BTreeSet;

use world::Time;

use super::{Effect, Limits, Running, Scheduler, SlotState, Worker, WorkerNo};
use crate::protocol::task::Task;

impl Worker {
    /// The last time at which all slots were certainly in use. The wait for local input counts from
    /// then, and not from the end of each attempt: short tasks in one slot would keep another idle.
    pub(super) fn last_known_busy(&self, now: Time, limits: &Limits) -> Time {
        if self.load() >= self.slots as usize {
            return now;
        }
        // The load of other jobs is only known as of the previous ping.
        let ping = now - limits.locality_delay / 2;
        let held_then = |it: &&Running| it.slot != SlotState::WaitsForMaps && it.since <= ping;
        let load = self.others as usize + self.running.values().filter(held_then).count();
        if load >= self.slots as usize { self.idle_since.max(ping) } else { self.idle_since }
    }
}

impl Scheduler {
    pub(super) fn on_load(&mut self, now: Time, worker: WorkerNo, others: u32) {
        let Some(info) = self.workers.get_mut(&worker) else { return };
        let last_busy = info.last_known_busy(now, &self.limits);
        info.others = others;
        if info.idle_slots() > 0 {
            info.idle_since = last_busy;
        }
    }

    pub(super) fn on_slot(
        &mut self,
        now: Time,
        worker: WorkerNo,
        attempt: (Task, u32),
        state: SlotState,
    ) {
        // The worker has not yet heard that the maps are done.
        if state == SlotState::WaitsForMaps && self.reducing {
            return;
        }
        let Some(running) = self.running_mut(worker, attempt) else { return };
        // Time in the queue says nothing about the worker's speed.
        if std::mem::replace(&mut running.slot, state) == SlotState::Queued {
            running.since = now;
        }
        if state == SlotState::Queued {
            self.queued_on.insert(worker);
        }
        self.update_free(worker);
    }

    /// Undoes the start of an attempt, and notes that its worker is busy.
    pub(super) fn on_withdrawn(&mut self, worker: WorkerNo, task: Task, attempt: u32) {
        let Some(info) = self.workers.get_mut(&worker) else { return };
        let Some(running) = info.running.remove(&(task, attempt)) else { return };
        info.others += info.idle_slots() as u32;
        if let Some(count) = self.stats.count_of(&running) {
            *count -= 1;
        }
        self.reduces_saturated = false;
        self.update_free(worker);
        let (tasks, number) = self.tasks(task);
        tasks.end_attempt(number, worker, attempt);
        tasks.idle_if_unassigned(number);
    }

    /// Withdraws one queued attempt for each idle slot that would take its task.
    pub(super) fn withdraw_for_idle_slots(&mut self, now: Time, effects: &mut Vec<Effect>) {
        if self.queued_on.is_empty() || self.over.is_some() {
            return;
        }
        let idle_slots = self.free.iter().flat_map(|number| {
            std::iter::repeat_n(*number, self.workers.get(number).map_or(0, |it| it.idle_slots()))
        });
        let idle_slots: Vec<_> = idle_slots.collect();
        if idle_slots.is_empty() {
            return;
        }
        let mut movable = self.movable_attempts();
        let mut chosen = self.match_to_slots(now, &movable, idle_slots.clone());
        // A withdrawal that fails costs a tick. After one has, a second worker is asked too.
        if self.queued_on.iter().any(|it| self.workers.get(it).is_some_and(|it| it.unanswered > 0))
        {
            let asked: BTreeSet<_> = chosen.iter().map(|(worker, ..)| *worker).collect();
            movable.retain(|(worker, ..)| !asked.contains(worker));
            chosen.extend(self.match_to_slots(now, &movable, idle_slots));
        }
        for (worker, task, attempt) in chosen {
            if let Some(running) = self.running_mut(worker, (task, attempt))
                && !std::mem::replace(&mut running.is_withdrawing, true)
            {
                effects.push(Effect::Withdraw { worker, task, attempt });
            }
        }
    }

    /// The first of `attempts` that each of `slots` would take.
    fn match_to_slots(
        &self,
        now: Time,
        attempts: &[(WorkerNo, Task, u32)],
        mut slots: Vec<WorkerNo>,
    ) -> Vec<(WorkerNo, Task, u32)> {
        let finds_slot = |&(worker, task, _): &(WorkerNo, Task, u32)| {
            let takes_task = |idle: &WorkerNo| *idle != worker && self.would_take(now, *idle, task);
            slots.iter().position(takes_task).map(|slot| slots.swap_remove(slot)).is_some()
        };
        attempts.iter().copied().filter(finds_slot).collect()
    }

    /// Lets withdrawals be repeated, because a request can overtake the attempt that it names.
    pub(super) fn forget_withdrawals(&mut self) {
        self.queued_on.retain(|number| {
            let Some(worker) = self.workers.get_mut(number) else { return false };
            for running in worker.running.values_mut() {
                worker.unanswered += u32::from(std::mem::take(&mut running.is_withdrawing));
            }
            worker.running.values().any(|running| running.slot == SlotState::Queued)
        });
    }

    /// The queued attempts whose tasks have no other attempt. Those that are being withdrawn come
    /// first, because idle slots are already meant for them. Those on a worker that may have stalled
    /// come last, and before them those with local input.
    fn movable_attempts(&self) -> Vec<(WorkerNo, Task, u32)> {
        let mut found = Vec::new();
        for number in &self.queued_on {
            let Some(worker) = self.workers.get(number) else { continue };
            for (&(task, attempt), running) in &worker.running {
                // A reduce could not start anew while maps are missing.
                let is_due = self.reducing || matches!(task, Task::Map(_));
                if running.slot == SlotState::Queued && is_due && self.runners(task).len() == 1 {
                    let order = (!running.is_withdrawing, worker.unanswered, running.is_local);
                    found.push((order, (*number, task, attempt)));
                }
            }
        }
        found.sort_unstable();
        found.into_iter().map(|(_, attempt)| attempt).collect()
    }

    /// Whether `worker` could be given `task` now, if the task were idle.
    pub(super) fn would_take(&self, now: Time, worker: WorkerNo, task: Task) -> bool {
        let Some(info) = self.workers.get(&worker) else { return false };
        let (tasks, number) = self.table_of(task);
        tasks.suits(number, info.node, self.has_waited(now, info), self.eligible_for(worker))
    }

    pub(super) fn running_mut(
        &mut self,
        worker: WorkerNo,
        attempt: (Task, u32),
    ) -> Option<&mut Running> {
        self.workers.get_mut(&worker)?.running.get_mut(&attempt)
    }
}
