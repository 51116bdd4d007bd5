//! The job scheduler, a pure state machine. It decides which task runs where, and what runs again
//! when an attempt fails, lags or is lost with its worker.
//!
//! The rules follow MapReduce (OSDI'04, sections 3.3 to 3.6 and 4.6):
//!
//! - A lost worker's maps run again even if they were done, unless all reduces are done.
//! - A finished reduce stays finished.
//! - The first attempt of a task to finish is accepted, and the others are ignored.
//! - Backup attempts follow the LATE policy (OSDI'08).
//! - Reduces may start before all maps are done, but never displace a map.
//! - Maps wait briefly for a worker that has their input (delay scheduling, EuroSys'10).
//! - Tasks go to the workers that other jobs leave idle; see [`sharing`].
//!
//! Replaying the events reproduces the state, which makes coordinator failover possible. Running
//! attempts end with the coordinator that started them ([`Event::Resumed`]).

mod assignment;
mod backups;
mod failures;
mod lone_task;
mod query;
mod sharing;
mod sizes;
mod slow_start;
mod tasks;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use world::Time;

use assignment::Reason;
pub(crate) use failures::explain_give_up;
use failures::{Departure, FailureInfo};
pub(crate) use sizes::Sizes;
use tasks::{State, Tasks};

use crate::{data::input::plan::NodeNo, protocol::task::Task};

/// The worker timeout is the job's age divided by this number, within the configured bounds.
const JOB_AGE_DIVISOR: u32 = 4;
/// Ticks arrive four times a second. A gap longer than this means that the coordinator itself was
/// paused and could not receive heartbeats.
const MAX_TICK_GAP: Duration = Duration::from_millis(750);

/// A worker, by its index in the job's worker list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct WorkerNo(pub(crate) u32);

/// The rules that a job follows from its start to its end. Other rules would give other effects, and
/// the replay of its journal would fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rules {
    /// The rules of journals up to version 6. The job knows nothing of other jobs, and a reduce keeps
    /// its slot when map output is lost.
    Version6,
    /// The rules of later journals.
    Current,
}

/// Whether an attempt has a slot on its worker. The names are part of the journal format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SlotState {
    Held,
    /// The attempt waits in its worker's queue.
    Queued,
    /// The attempt is a reduce, and needs no slot until all maps are done.
    WaitsForMaps,
}

/// An input to the scheduler. The variant and field names are part of the journal format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Event {
    /// A worker is available with `slots` slots. A new incarnation means that the worker restarted
    /// and lost its state.
    Joined { worker: WorkerNo, incarnation: u64, slots: u32, node: Option<NodeNo> },
    /// A heartbeat.
    #[serde(rename = "Heard")]
    Heartbeat { worker: WorkerNo },
    /// The progress of an attempt, from 0 to 1000.
    Progress { worker: WorkerNo, task: Task, attempt: u32, thousandths: u32 },
    /// An attempt succeeded. For a map, `sizes` holds the partition sizes.
    Done { worker: WorkerNo, task: Task, attempt: u32, sizes: Sizes },
    /// An attempt's output was renamed to its final name.
    Committed { task: Task, attempt: u32 },
    /// An attempt failed. `lost` lists the (map, attempt) outputs that a reduce could not fetch.
    /// `record` is the index of the failing record or key group.
    Failed {
        worker: WorkerNo,
        task: Task,
        attempt: u32,
        reason: String,
        lost: Vec<(u32, u32)>,
        record: Option<u64>,
    },
    /// Other jobs hold or wait for this many of the worker's slots.
    Load { worker: WorkerNo, others: u32 },
    /// A worker has reported the state of an attempt.
    Slot { worker: WorkerNo, task: Task, attempt: u32, state: SlotState },
    /// A busy worker has returned an attempt that never had a slot.
    Withdrawn { worker: WorkerNo, task: Task, attempt: u32 },
    /// A worker is unreachable.
    Lost { worker: WorkerNo },
    /// A worker is shutting down and has aborted its attempts.
    Left { worker: WorkerNo },
    /// Time has passed.
    Tick,
    /// A new coordinator took over. The attempts of the previous coordinator are cancelled.
    Resumed,
}

/// An action for the coordinator to execute, in order.
///
/// The journal digest covers the `Debug` output of effects. Renaming a variant or field, or
/// rewording a `reason` that the scheduler creates, prevents other releases from resuming a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Start an attempt that skips the records or key groups in `skip`.
    Start { worker: WorkerNo, task: Task, attempt: u32, skip: Vec<u64> },
    /// The attempt is the task's result, so its counters count.
    Accept { task: Task, attempt: u32 },
    /// Rename an accepted attempt's output, then report [`Event::Committed`].
    Commit { task: Task, attempt: u32 },
    /// Cancel an attempt.
    Cancel { worker: WorkerNo, task: Task, attempt: u32 },
    /// Ask for an attempt back, unless it has a slot by now. [`Event::Withdrawn`] reports success.
    Withdraw { worker: WorkerNo, task: Task, attempt: u32 },
    /// All tasks are done.
    Finished,
    /// The job has failed.
    GiveUp { task: Option<Task>, attempts: u32, reason: String },
}

/// The scheduling parameters of a job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) rules: Rules,
    /// Maximum failed attempts per map task and per reduce task.
    pub(crate) attempts: (u32, u32),
    /// Upper bound on the worker timeout; see [`Limits::worker_timeout_at`].
    pub(crate) worker_timeout: Duration,
    /// Lower bound on the worker timeout.
    pub(crate) min_worker_timeout: Duration,
    /// The job fails after this long without any worker.
    pub(crate) no_workers_timeout: Duration,
    /// Maximum skipped records per split and key groups per partition. With 0, bad input fails the
    /// job.
    pub(crate) skip: (u32, u32),
    /// Whether maps and reduces get backup attempts.
    pub(crate) backups: (bool, bool),
    /// Whether that includes the only map and the only reduce of a job; see [`lone_task`].
    pub(crate) lone_backups: (bool, bool),
    /// Minimum running time before an attempt can get a backup.
    pub(crate) backup_delay: Duration,
    /// How long an idle worker waits before taking a map whose input is on another host.
    pub(crate) locality_delay: Duration,
    /// Reduces may start once this percentage of maps is done and no map is idle.
    pub(crate) early_percent: u32,
}

impl Limits {
    /// The worker timeout at job time `now`. A young job uses a shorter timeout, because little
    /// work is lost and every reduce waits for the silent worker's output.
    pub(crate) fn worker_timeout_at(&self, now: Time) -> Duration {
        (now.since(Time::ZERO) / JOB_AGE_DIVISOR)
            .max(self.min_worker_timeout)
            .min(self.worker_timeout)
    }
}

/// A running attempt.
#[derive(Clone, Copy, Debug)]
struct Running {
    since: Time,
    thousandths: u32,
    backup: bool,
    slot: SlotState,
    /// Whether a map's input is on its worker's host. `None` if the task prefers no host.
    is_local: Option<bool>,
    /// An [`Effect::Withdraw`] was issued since the last tick.
    is_withdrawing: bool,
    /// For a lone task, the running time after which it gets its next backup.
    next_backup: Duration,
}

/// The scheduler's view of a live worker.
#[derive(Debug)]
struct Worker {
    incarnation: u64,
    slots: u32,
    node: Option<NodeNo>,
    running: BTreeMap<(Task, u32), Running>,
    last_heartbeat: Time,
    /// Consecutive failures. Workers with fewer failures are preferred.
    failures: u32,
    /// The start of the wait for a map with local input; see [`Worker::last_known_busy`].
    idle_since: Time,
    /// The number of slots that other jobs hold or wait for.
    others: u32,
    /// The number of withdrawals that were open at a tick, since the worker last answered.
    unanswered: u32,
    /// Excluded from scheduling after too many failures.
    excluded: bool,
    /// Recent map and reduce rates, in thousandths of a task per second.
    rates: (Option<f64>, Option<f64>),
}

impl Worker {
    /// Whether the job may start another attempt here, which may have to queue behind other jobs.
    fn is_free(&self) -> bool {
        !self.excluded && self.load() < self.slots as usize
    }

    /// The number of slots that no job uses or waits for.
    fn idle_slots(&self) -> usize {
        self.slots.saturating_sub(self.others).saturating_sub(self.load() as u32) as usize
    }
}

/// A lost worker, the cause, and the attempts that were running on it.
pub(crate) type Lost = (WorkerNo, &'static str, Vec<(Task, u32)>);

/// Scheduling statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SchedulerStats {
    /// Attempts that failed or were lost.
    pub(crate) failures: u32,
    /// Backup attempts started.
    pub(crate) backups: u32,
    /// Backup attempts that finished first.
    pub(crate) backups_won: u32,
    /// Maps started on a host that has their input.
    pub(crate) local: u32,
    /// Maps started elsewhere although some host has their input.
    pub(crate) remote: u32,
}

impl SchedulerStats {
    /// The count to which the start of `attempt` adds.
    fn count_of(&mut self, attempt: &Running) -> Option<&mut u32> {
        match attempt.is_local {
            Some(true) => Some(&mut self.local),
            Some(false) => Some(&mut self.remote),
            None => attempt.backup.then_some(&mut self.backups),
        }
    }
}

/// The scheduling state of one job.
#[derive(Debug)]
pub(crate) struct Scheduler {
    limits: Limits,
    maps: Tasks,
    reduces: Tasks,
    workers: BTreeMap<WorkerNo, Worker>,
    /// Workers with a free slot.
    free: BTreeSet<WorkerNo>,
    /// Contains every worker on which an attempt is [`SlotState::Queued`].
    queued_on: BTreeSet<WorkerNo>,
    /// All maps are done.
    reducing: bool,
    /// No worker has room for another early reduce.
    reduces_saturated: bool,
    /// Since when the job has had no worker.
    no_workers_since: Option<Time>,
    /// Time of the last tick.
    last_tick: Option<Time>,
    stats: SchedulerStats,
    /// Lost workers not yet returned by [`Scheduler::take_lost`].
    lost: Vec<Lost>,
    /// The final effect, once the job is over.
    over: Option<Effect>,
}

impl Scheduler {
    /// Creates a scheduler. `hosts` lists, for each map, the hosts that have its input.
    pub(crate) fn new(hosts: Vec<Vec<NodeNo>>, reduces: u32, limits: Limits) -> Self {
        let reducing = hosts.is_empty();
        Self {
            limits,
            maps: Tasks::new(hosts),
            reduces: Tasks::new(vec![Vec::new(); reduces as usize]),
            workers: BTreeMap::new(),
            free: BTreeSet::new(),
            queued_on: BTreeSet::new(),
            reducing,
            reduces_saturated: false,
            no_workers_since: None,
            last_tick: None,
            stats: SchedulerStats::default(),
            lost: Vec::new(),
            over: None,
        }
    }

    /// Applies an event and returns its effects.
    pub(crate) fn handle(&mut self, now: Time, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        if let Some(over) = &self.over {
            effects.extend((event == Event::Resumed).then(|| over.clone()));
            return effects;
        }
        match event {
            Event::Joined { worker, incarnation, slots, node } => {
                let restarted = |info: &Worker| info.incarnation != incarnation;
                if self.workers.get(&worker).is_some_and(restarted) {
                    let cause = Departure::Lost("was started again");
                    self.remove_worker(now, worker, cause, &mut effects);
                }
                self.join(now, worker, (incarnation, slots, node));
            }
            Event::Heartbeat { worker } => self.record_heartbeat(now, worker),
            Event::Progress { worker, task, attempt, thousandths } => {
                self.record_heartbeat(now, worker);
                let info = self.workers.get_mut(&worker);
                if let Some(running) = info.and_then(|w| w.running.get_mut(&(task, attempt))) {
                    running.thousandths = thousandths.min(1000).max(running.thousandths);
                }
            }
            Event::Done { worker, task, attempt, sizes } => {
                self.record_heartbeat(now, worker);
                self.on_done(now, worker, (task, attempt), sizes, &mut effects);
            }
            Event::Committed { task, attempt } => self.on_committed(task, attempt),
            Event::Failed { worker, task, attempt, reason, lost, record } => {
                self.record_heartbeat(now, worker);
                self.on_lost_outputs(&lost, &reason, &mut effects);
                let failure = FailureInfo { reason, record, lost: !lost.is_empty() };
                self.on_failed(now, worker, (task, attempt), failure, &mut effects);
            }
            Event::Load { worker, others } => self.on_load(now, worker, others),
            Event::Slot { worker, task, attempt, state } => {
                self.record_heartbeat(now, worker);
                self.on_slot(now, worker, (task, attempt), state);
            }
            Event::Withdrawn { worker, task, attempt } => {
                self.record_heartbeat(now, worker);
                self.on_withdrawn(worker, task, attempt);
            }
            Event::Lost { worker } => {
                self.remove_worker(now, worker, Departure::Lost("was lost"), &mut effects);
            }
            Event::Left { worker } => {
                self.remove_worker(now, worker, Departure::Left, &mut effects);
            }
            Event::Tick => self.tick(now, &mut effects),
            Event::Resumed => self.resume(now, &mut effects),
        }
        if self.over.is_none() {
            self.assign(now, &mut effects);
            self.withdraw_for_idle_slots(now, &mut effects);
        }
        effects
    }

    fn tasks(&mut self, task: Task) -> (&mut Tasks, u32) {
        match task {
            Task::Map(number) => (&mut self.maps, number),
            Task::Reduce(number) => (&mut self.reduces, number),
        }
    }

    fn table_of(&self, task: Task) -> (&Tasks, u32) {
        match task {
            Task::Map(number) => (&self.maps, number),
            Task::Reduce(number) => (&self.reduces, number),
        }
    }

    /// The worker and number of each running attempt of `task`, oldest first.
    fn runners(&self, task: Task) -> &[(WorkerNo, u32)] {
        let (tasks, number) = self.table_of(task);
        tasks.runners(number)
    }

    /// Whether the task writes a part of the job's output.
    fn writes_output(&self, task: Task) -> bool {
        matches!(task, Task::Reduce(_)) || self.reduces.len() == 0
    }

    /// Ends the job with the effect `last`.
    fn end(&mut self, last: Effect, effects: &mut Vec<Effect>) {
        self.over = Some(last.clone());
        effects.push(last);
    }

    /// Drops all running attempts without counting failures, and repeats the pending commits, which
    /// may already have happened.
    fn resume(&mut self, now: Time, effects: &mut Vec<Effect>) {
        let numbers: Vec<_> = self.workers.keys().copied().collect();
        for number in numbers {
            let Some(info) = self.workers.get_mut(&number) else { continue };
            (info.last_heartbeat, info.idle_since) = (now, now);
            for (task, attempt) in std::mem::take(&mut info.running).into_keys() {
                let (tasks, which) = self.tasks(task);
                tasks.end_attempt(which, number, attempt);
                tasks.idle_if_unassigned(which);
            }
            self.update_free(number);
        }
        (self.no_workers_since, self.last_tick, self.reduces_saturated) = (None, None, false);
        let kind = if self.reduces.len() == 0 { Task::Map } else { Task::Reduce };
        let (tasks, _) = self.tasks(kind(0));
        effects.extend(
            tasks
                .committing()
                .map(|(number, attempt)| Effect::Commit { task: kind(number), attempt }),
        );
    }

    fn join(
        &mut self,
        now: Time,
        worker: WorkerNo,
        (incarnation, slots, node): (u64, u32, Option<NodeNo>),
    ) {
        let fresh = Worker {
            incarnation,
            slots: slots.max(1),
            node,
            running: BTreeMap::new(),
            last_heartbeat: now,
            failures: 0,
            idle_since: now,
            others: 0,
            unanswered: 0,
            excluded: false,
            rates: (None, None),
        };
        self.reduces_saturated &= self.workers.contains_key(&worker);
        self.workers.entry(worker).or_insert(fresh).last_heartbeat = now;
        self.update_free(worker);
    }

    /// Updates the worker's membership in `free`.
    fn update_free(&mut self, worker: WorkerNo) {
        if self.workers.get(&worker).is_some_and(Worker::is_free) {
            self.free.insert(worker);
        } else {
            self.free.remove(&worker);
        }
    }

    fn record_heartbeat(&mut self, now: Time, worker: WorkerNo) {
        if let Some(worker) = self.workers.get_mut(&worker) {
            worker.last_heartbeat = now;
            worker.unanswered = 0;
        }
    }

    /// Removes a running attempt from a worker. `None` if the attempt was already dropped.
    fn remove_attempt(
        &mut self,
        now: Time,
        worker: WorkerNo,
        attempt: (Task, u32),
    ) -> Option<Running> {
        let info = self.workers.get_mut(&worker)?;
        let idle_since = match self.limits.rules {
            Rules::Version6 => now,
            Rules::Current => info.last_known_busy(now, &self.limits),
        };
        let running = info.running.remove(&attempt)?;
        info.idle_since = idle_since;
        self.reduces_saturated = false;
        self.update_free(worker);
        Some(running)
    }

    fn on_done(
        &mut self,
        now: Time,
        worker: WorkerNo,
        (task, attempt): (Task, u32),
        sizes: Sizes,
        effects: &mut Vec<Effect>,
    ) {
        let taken = self.remove_attempt(now, worker, (task, attempt));
        if let Some(info) = self.workers.get_mut(&worker) {
            info.failures = 0;
        }
        let writes_output = self.writes_output(task);
        let (tasks, number) = self.tasks(task);
        // A lost worker's map output is unreachable, but an output part is in the file system and
        // stays valid.
        if !tasks.is_open(number)
            || !tasks.was_started(number, attempt)
            || (taken.is_none() && !writes_output)
        {
            return;
        }
        if let Some(running) = taken {
            let took = now.since(running.since);
            tasks.record_duration(took);
            self.stats.backups_won += u32::from(running.backup);
            self.record_rate(worker, task, took);
        }
        let (tasks, number) = self.tasks(task);
        if writes_output {
            tasks.set(number, State::Committing { attempt });
            effects.push(Effect::Accept { task, attempt });
            effects.push(Effect::Commit { task, attempt });
        } else {
            tasks.set(number, State::Done { worker: Some(worker), attempt, sizes });
            effects.push(Effect::Accept { task, attempt });
        }
        self.cancel_others(now, task, effects);
    }

    fn on_committed(&mut self, task: Task, attempt: u32) {
        let (tasks, number) = self.tasks(task);
        if tasks.state(number) == Some(&State::Committing { attempt }) {
            tasks.set(number, State::Done { worker: None, attempt, sizes: Sizes::default() });
        }
    }

    /// Cancels the other attempts of a task.
    fn cancel_others(&mut self, now: Time, task: Task, effects: &mut Vec<Effect>) {
        let (tasks, number) = self.tasks(task);
        for (worker, attempt) in tasks.take_runners(number) {
            if self.remove_attempt(now, worker, (task, attempt)).is_some() {
                effects.push(Effect::Cancel { worker, task, attempt });
            }
        }
    }

    /// Excludes time during which the coordinator was paused, for example by SIGSTOP or a suspended
    /// host, from the timeouts.
    fn discount_pause(&mut self, now: Time) {
        let Some(before) = self.last_tick.replace(now) else { return };
        let paused = now.since(before).saturating_sub(MAX_TICK_GAP);
        if paused.is_zero() {
            return;
        }
        let later = |then: &mut Time| *then = (*then + paused).min(now);
        self.workers.values_mut().map(|worker| &mut worker.last_heartbeat).for_each(later);
        self.no_workers_since.iter_mut().for_each(later);
    }

    fn tick(&mut self, now: Time, effects: &mut Vec<Effect>) {
        self.discount_pause(now);
        self.forget_withdrawals();
        let worker_timeout = self.limits.worker_timeout_at(now);
        let silent: Vec<_> = self
            .workers
            .iter()
            .filter(|(_, worker)| now.since(worker.last_heartbeat) >= worker_timeout)
            .map(|(worker, _)| *worker)
            .collect();
        for worker in silent {
            self.remove_worker(now, worker, Departure::Lost("fell silent"), effects);
        }
        if !self.workers.is_empty() {
            self.no_workers_since = None;
        } else if now.since(*self.no_workers_since.get_or_insert(now))
            >= self.limits.no_workers_timeout
            && self.over.is_none()
        {
            let reason = "no worker answers".to_owned();
            self.end(Effect::GiveUp { task: None, attempts: 0, reason }, effects);
        }
        if self.over.is_none() {
            self.assign(now, effects);
            self.start_backups(now, effects);
        }
    }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod transcripts;
