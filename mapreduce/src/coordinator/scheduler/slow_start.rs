//! Starts reduces before all maps are done, so that the shuffle overlaps the last maps (MapReduce,
//! OSDI'04, section 3.2).
//!
//! A waiting reduce takes no slot, so it never blocks a map, including a re-executed one. When the
//! last map finishes, every waiting reduce has a slot available. No reduce starts early while a map
//! is idle.
//!
//! When map output is lost, the reduces that are still fetching wait for maps again. Otherwise they
//! could hold all slots, and wait for maps that cannot run.

use world::Time;

use super::{Effect, Reason, Rules, Scheduler, SlotState, Worker, WorkerNo};
use crate::protocol::task::Task;

impl Worker {
    /// Number of attempts that hold a slot, which excludes reduces that wait for maps.
    pub(super) fn load(&self) -> usize {
        self.running.values().filter(|running| running.slot != SlotState::WaitsForMaps).count()
    }

    fn reduces(&self) -> usize {
        self.running.keys().filter(|(task, _)| matches!(task, Task::Reduce(_))).count()
    }

    /// Gives the waiting reduces their slots, and measures their rates from now. Returns whether
    /// one has to queue behind other jobs.
    fn end_wait_for_maps(&mut self, now: Time) -> bool {
        let (mut idle, mut is_any_queued) = (self.idle_slots(), false);
        for running in self.running.values_mut().filter(|it| it.slot == SlotState::WaitsForMaps) {
            let is_queued = idle == 0 && self.others > 0;
            running.slot = if is_queued { SlotState::Queued } else { SlotState::Held };
            running.since = now;
            idle = idle.saturating_sub(1);
            is_any_queued |= is_queued;
        }
        is_any_queued
    }

    /// Assumes that all reduces release their slots. The next ping corrects that for those that
    /// have fetched everything.
    fn wait_for_maps(&mut self, now: Time) {
        let was_free = self.is_free();
        for ((task, _), running) in &mut self.running {
            if matches!(task, Task::Reduce(_)) {
                running.slot = SlotState::WaitsForMaps;
            }
        }
        if !was_free {
            self.idle_since = now;
        }
    }
}

impl Scheduler {
    /// Updates whether all maps are done, and with that whether the reduces need slots.
    pub(super) fn update_phase(&mut self, now: Time) {
        let reducing = self.maps.are_done();
        if reducing == self.reducing {
            return;
        }
        (self.reducing, self.reduces_saturated) = (reducing, false);
        let numbers: Vec<_> = self.workers.keys().copied().collect();
        for number in numbers {
            let Some(worker) = self.workers.get_mut(&number) else { continue };
            if reducing && worker.end_wait_for_maps(now) {
                self.queued_on.insert(number);
            }
            if !reducing && self.limits.rules == Rules::Current {
                worker.wait_for_maps(now);
            }
            self.update_free(number);
        }
    }

    /// Starts reduces early, up to one per slot on each worker.
    pub(super) fn start_early_reduces(&mut self, now: Time, effects: &mut Vec<Effect>) {
        let done = u64::from(self.maps.done()) * 100;
        let enough = done >= u64::from(self.limits.early_percent) * self.maps.len() as u64;
        if self.reducing || !enough || self.maps.idle() > 0 {
            return;
        }
        while !self.reduces_saturated && self.reduces.idle() > 0 {
            let candidate = |(number, worker): (&WorkerNo, &Worker)| {
                let reduces = worker.reduces();
                let has_room = !worker.excluded && reduces < worker.slots as usize;
                let is_busy = reduces + worker.others as usize >= worker.slots as usize;
                has_room.then_some((is_busy, worker.failures, reduces, *number))
            };
            let mut candidates: Vec<_> = self.workers.iter().filter_map(candidate).collect();
            candidates.sort_unstable();
            let mut any = false;
            for (.., worker) in candidates {
                if let Some((reduce, _)) = self.reduces.pick(None, true, self.eligible_for(worker))
                {
                    let reason = Reason::Idle { is_local: None };
                    self.start(now, worker, Task::Reduce(reduce), reason, effects);
                    any = true;
                }
            }
            self.reduces_saturated = !any;
        }
    }
}
