//! Read-only queries of the scheduler.

use std::time::Duration;

use world::Time;

use super::{Rules, Running, Scheduler, SchedulerStats, SlotState, Worker, WorkerNo};
use crate::{data::input::plan::NodeNo, protocol::task::Task};

impl Scheduler {
    /// The worker, map, attempt and approximate size of each non-empty output for `reduce`.
    pub(crate) fn sources(&self, reduce: u32) -> Vec<(WorkerNo, u32, u32, u64)> {
        self.maps.sources(reduce)
    }

    /// Like [`Self::sources`], for the finished maps among `maps`.
    pub(crate) fn sources_of(
        &self,
        maps: impl Iterator<Item = u32>,
        reduce: u32,
    ) -> Vec<(WorkerNo, u32, u32, u64)> {
        maps.filter_map(|map| self.maps.source(map, reduce)).collect()
    }

    /// Whether the outputs of all maps are available.
    pub(crate) fn are_maps_done(&self) -> bool {
        self.maps.are_done()
    }

    pub(super) fn attempt(
        &self,
        task: Task,
        (worker, attempt): (WorkerNo, u32),
    ) -> Option<&Running> {
        self.workers.get(&worker)?.running.get(&(task, attempt))
    }

    /// Whether an attempt is running on a worker.
    pub(crate) fn is_running(&self, worker: WorkerNo, attempt: (Task, u32)) -> bool {
        self.attempt(attempt.0, (worker, attempt.1)).is_some()
    }

    /// The state of a running attempt, as last reported or assumed.
    pub(crate) fn slot_state(&self, worker: WorkerNo, attempt: (Task, u32)) -> Option<SlotState> {
        Some(self.attempt(attempt.0, (worker, attempt.1))?.slot)
    }

    /// The number of a live worker's slots that other jobs are known to hold or wait for.
    pub(crate) fn load_of_others(&self, worker: WorkerNo) -> Option<u32> {
        Some(self.workers.get(&worker)?.others)
    }

    pub(crate) fn rules(&self) -> Rules {
        self.limits.rules
    }

    /// The host of a worker, if known.
    pub(crate) fn node(&self, worker: WorkerNo) -> Option<NodeNo> {
        self.workers.get(&worker)?.node
    }

    /// Whether a record or key group of `task` is skipped.
    pub(crate) fn skips(&self, task: Task, record: u64) -> bool {
        match task {
            Task::Map(number) => self.maps.skips(number, record),
            Task::Reduce(number) => self.reduces.skips(number, record),
        }
    }

    /// The current worker timeout.
    pub(crate) fn worker_timeout_at(&self, now: Time) -> Duration {
        self.limits.worker_timeout_at(now)
    }

    /// Number of finished maps and of finished reduces.
    pub(crate) fn counts(&self) -> (u32, u32) {
        (self.maps.done(), self.reduces.done())
    }

    /// Whether this incarnation of the worker has joined.
    pub(crate) fn has_joined(&self, worker: WorkerNo, incarnation: u64) -> bool {
        self.workers.get(&worker).is_some_and(|info| info.incarnation == incarnation)
    }

    pub(crate) fn is_live(&self, worker: WorkerNo) -> bool {
        self.workers.contains_key(&worker)
    }

    /// The live workers.
    pub(crate) fn live_workers(&self) -> impl Iterator<Item = WorkerNo> {
        self.workers.keys().copied()
    }

    pub(crate) fn workers(&self) -> u32 {
        self.workers.len() as u32
    }

    /// Workers excluded after too many failures.
    pub(crate) fn excluded(&self) -> impl Iterator<Item = WorkerNo> {
        self.workers.iter().filter(|(_, worker)| worker.excluded).map(|(number, _)| *number)
    }

    /// Whether an attempt of the task was ever accepted, even if its output was lost later.
    pub(crate) fn was_accepted(&self, task: Task) -> bool {
        match task {
            Task::Map(number) => self.maps.was_accepted(number),
            Task::Reduce(number) => self.reduces.was_accepted(number),
        }
    }

    pub(crate) fn stats(&self) -> SchedulerStats {
        self.stats
    }

    /// The worker, task, attempt number, progress and running time of each running attempt.
    pub(crate) fn running(&self, now: Time) -> Vec<(WorkerNo, Task, u32, u32, Duration)> {
        let of = |(number, worker): (&WorkerNo, &Worker)| {
            let number = *number;
            let rows = worker.running.iter().map(move |((task, attempt), running)| {
                (number, *task, *attempt, running.thousandths, now.since(running.since))
            });
            rows.collect::<Vec<_>>()
        };
        self.workers.iter().flat_map(of).collect()
    }
}
