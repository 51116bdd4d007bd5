//! Starts reduces before all maps are done, so that the shuffle overlaps the last maps (MapReduce,
//! OSDI'04, section 3.2).
//!
//! A waiting reduce takes no slot, so it never blocks a map, including a re-executed one. When the
//! last map finishes, every waiting reduce has a slot available. No reduce starts early while a map
//! is idle.

use world::Time;

use super::{Effect, Scheduler, Worker, WorkerNo};
use crate::protocol::task::Task;

impl Worker {
    /// Number of attempts that hold a slot, which excludes reduces that wait for maps.
    pub(super) fn load(&self) -> usize {
        self.running.values().filter(|running| !running.waits).count()
    }

    fn reduces(&self) -> usize {
        self.running.keys().filter(|(task, _)| matches!(task, Task::Reduce(_))).count()
    }
}

impl Scheduler {
    /// Updates whether all maps are done. When they are, the waiting reduces take their slots, and
    /// their rates are measured from now.
    pub(super) fn update_phase(&mut self, now: Time) {
        let reducing = self.maps.are_done();
        if reducing == self.reducing {
            return;
        }
        (self.reducing, self.reduces_saturated) = (reducing, false);
        let numbers: Vec<_> = self.workers.keys().copied().collect();
        for number in numbers {
            let running = self.workers.get_mut(&number).map(|worker| worker.running.iter_mut());
            for (_, running) in running.into_iter().flatten() {
                if reducing && running.waits {
                    (running.waits, running.since) = (false, now);
                }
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
                has_room.then_some((worker.failures, reduces, *number))
            };
            let mut candidates: Vec<_> = self.workers.iter().filter_map(candidate).collect();
            candidates.sort_unstable();
            let mut any = false;
            for (_, _, worker) in candidates {
                if let Some((reduce, _)) = self.reduces.pick(None, true, self.eligible_for(worker))
                {
                    self.start(now, worker, Task::Reduce(reduce), false, effects);
                    any = true;
                }
            }
            self.reduces_saturated = !any;
        }
    }
}
