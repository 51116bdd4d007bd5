//! Backup attempts under the LATE policy (Zaharia et al., OSDI'08, section 4). Once a phase has no
//! idle task, the attempt with the longest estimated time left gets a backup, provided that its
//! rate is in the slowest quarter. Backups run on workers that are not slow, and their number is
//! capped.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use super::{Effect, Reason, Scheduler, SlotState, Worker, WorkerNo};
use crate::protocol::task::Task;

/// Maximum concurrent backups, as a percentage of all slots. At least one is allowed.
const MAX_BACKUP_PERCENT: usize = 10;

/// A running attempt and its estimated speed.
struct Candidate {
    task: Task,
    worker: WorkerNo,
    /// Thousandths of the task per second.
    rate: f64,
    /// Estimated seconds left.
    seconds_left: f64,
    since: Duration,
}

impl Scheduler {
    /// Starts the backup attempts that the policy calls for.
    pub(super) fn start_backups(&mut self, now: Time, effects: &mut Vec<Effect>) {
        let in_maps = !self.maps.are_done();
        let tasks = if in_maps { &self.maps } else { &self.reduces };
        let (for_maps, for_reduces) = self.limits.backups;
        let enabled = if in_maps { for_maps } else { for_reduces };
        if !enabled || tasks.idle() > 0 || self.over.is_some() {
            return;
        }
        if let Some(task) = self.lone_task(in_maps) {
            return self.back_up_lone_task(now, task, effects);
        }
        let slots: u32 = self.workers.values().map(|worker| worker.slots).sum();
        let limit = (slots as usize * MAX_BACKUP_PERCENT / 100).max(1);
        let running = self.workers.values().flat_map(|worker| worker.running.values());
        let mut backups = running.filter(|running| running.backup).count();
        while backups < limit {
            let Some((task, worker)) = self.slowest(now, in_maps) else { return };
            self.start(now, worker, task, Reason::Backup, effects);
            backups += 1;
        }
    }

    /// Records a worker's rate, which is the only evidence of its speed once it is idle.
    pub(super) fn record_rate(&mut self, worker: WorkerNo, task: Task, took: Duration) {
        let Some(info) = self.workers.get_mut(&worker) else { return };
        let (for_maps, for_reduces) = &mut info.rates;
        let rate = if matches!(task, Task::Map(_)) { for_maps } else { for_reduces };
        let latest = 1000.0 / took.as_secs_f64().max(0.001);
        *rate = Some(rate.map_or(latest, |before| f64::midpoint(before, latest)));
    }

    /// Number of running attempts with less than half the median rate.
    pub(crate) fn stragglers(&self, now: Time) -> u32 {
        let in_maps = !self.maps.are_done();
        let candidates = self.candidates(now, in_maps);
        let Some((_, median)) = self.quartiles(in_maps, &candidates) else { return 0 };
        let old = candidates.iter().filter(|candidate| candidate.since >= self.limits.backup_delay);
        old.filter(|candidate| candidate.rate < median / 2.0).count() as u32
    }

    /// The lower quartile and the median of the rates of running and finished attempts.
    fn quartiles(&self, in_maps: bool, candidates: &[Candidate]) -> Option<(f64, f64)> {
        let tasks = if in_maps { &self.maps } else { &self.reduces };
        let mut rates: Vec<f64> = candidates.iter().map(|candidate| candidate.rate).collect();
        let done = tasks.durations().iter().map(|time| 1000.0 / time.as_secs_f64().max(0.001));
        rates.extend(done);
        rates.sort_unstable_by(f64::total_cmp);
        Some((*rates.get(rates.len() / 4)?, *rates.get(rates.len() / 2)?))
    }

    fn candidates(&self, now: Time, in_maps: bool) -> Vec<Candidate> {
        let mut found = Vec::new();
        for (number, worker) in &self.workers {
            for ((task, _), running) in &worker.running {
                if matches!(task, Task::Map(_)) != in_maps || running.slot == SlotState::Queued {
                    continue;
                }
                let since = now.since(running.since);
                let seconds = since.as_secs_f64().max(0.001);
                // An attempt without progress counts as half a thousandth done.
                let rate = f64::from(running.thousandths).max(0.5) / seconds;
                let seconds_left = f64::from(1000 - running.thousandths) / rate;
                found.push(Candidate { task: *task, worker: *number, rate, seconds_left, since });
            }
        }
        found
    }

    /// The task that most needs a backup, and a worker to run the backup.
    fn slowest(&self, now: Time, in_maps: bool) -> Option<(Task, WorkerNo)> {
        let tasks = if in_maps { &self.maps } else { &self.reduces };
        let candidates = self.candidates(now, in_maps);
        let (quartile, median) = self.quartiles(in_maps, &candidates)?;
        // Among equal rates the lowest quarter is not slow, so also require half the median.
        let is_slow = |rate: f64| rate <= quartile && rate < median / 2.0;
        let chosen = candidates
            .iter()
            .filter(|candidate| candidate.since >= self.limits.backup_delay)
            .filter(|candidate| tasks.runners(number(candidate.task)).len() == 1)
            .filter(|candidate| is_slow(candidate.rate))
            .max_by(|a, b| a.seconds_left.total_cmp(&b.seconds_left))?;
        let worker = self.fast_and_free(chosen, &candidates, (in_maps, is_slow))?;
        Some((chosen.task, worker))
    }

    /// A free worker that is not slow and is not already running the task.
    fn fast_and_free(
        &self,
        chosen: &Candidate,
        candidates: &[Candidate],
        (in_maps, is_slow): (bool, impl Fn(f64) -> bool),
    ) -> Option<WorkerNo> {
        let mut slowest: BTreeMap<WorkerNo, f64> = BTreeMap::new();
        for candidate in candidates {
            let rate = slowest.entry(candidate.worker).or_insert(f64::INFINITY);
            *rate = rate.min(candidate.rate);
        }
        let remembered = |worker: &WorkerNo| {
            let (for_maps, for_reduces) = self.workers.get(worker)?.rates;
            if in_maps { for_maps } else { for_reduces }
        };
        let fast = |worker: &WorkerNo| {
            let rate = slowest.get(worker).copied().or_else(|| remembered(worker));
            !rate.is_some_and(&is_slow)
        };
        let free = self.free.iter().copied();
        let free = free.filter(|worker| *worker != chosen.worker && fast(worker));
        let order = |info: &Worker| (info.idle_slots() == 0, info.failures, info.running.len());
        free.min_by_key(|worker| self.workers.get(worker).map(order))
    }
}

fn number(task: Task) -> u32 {
    match task {
        Task::Map(number) | Task::Reduce(number) => number,
    }
}
