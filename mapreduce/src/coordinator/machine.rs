//! The deterministic state machine of a job: the scheduler, the counters of accepted attempts, and
//! recent failures. The same events always produce the same state and effects, which a running
//! digest verifies during replay.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use world::Time;

use super::{
    journal::Begin,
    scheduler::{Effect, Event, Limits, Scheduler, WorkerNo},
};
use crate::{
    data::{
        counters::{Counters, JOB, name},
        input::{
            checksums::RangesRead,
            plan::{NodeNo, Split},
        },
    },
    protocol::{
        progress::{Failure, LostWorker, Skip},
        spec::JobSpec,
        task::Task,
    },
};

/// How long a job waits without any live worker before it fails.
const NO_WORKERS_TIMEOUT: Duration = Duration::from_secs(20);
/// Lower bound on the worker timeout, even for a job that has just started.
const MIN_WORKER_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum running time before an attempt can get a backup.
const BACKUP_DELAY: Duration = Duration::from_secs(2);
/// How long an idle worker waits before taking a map whose input is on another host.
const LOCALITY_DELAY: Duration = Duration::from_secs(1);
/// Number of recent failures, and of lost workers, kept for the status.
const MAX_RECENT: usize = 20;

/// Maximum number of skipped records and key groups listed in the status.
const MAX_LISTED_SKIPS: usize = 1000;
/// Maximum length of the reason for each, in characters.
const MAX_SKIP_REASON_CHARS: usize = 1000;

/// The size of a split, and how many of its bytes each host stores.
type SplitLocality = (u64, Vec<(NodeNo, u64)>);

/// The state machine of a job.
pub(crate) struct StateMachine {
    pub(crate) scheduler: Scheduler,
    pub(crate) ranges_read: RangesRead,
    workers: Vec<String>,
    held: Vec<SplitLocality>,
    /// The counters of each task's accepted attempt.
    counters: BTreeMap<Task, Counters>,
    /// The number of each task's accepted attempt.
    accepted: BTreeMap<Task, u32>,
    /// The sum of `counters`.
    counted: Counters,
    failures: VecDeque<Failure>,
    lost: VecDeque<LostWorker>,
    /// The reason for each skipped record or key group, by task and index.
    skips: BTreeMap<(Task, u64), String>,
    /// Digest of all effects so far.
    digest: u32,
    /// Job time of the last event.
    at: Time,
}

impl StateMachine {
    /// Creates the initial state of a job.
    pub(crate) fn new(spec: &JobSpec, begin: &Begin) -> Self {
        let Begin { splits, workers, .. } = begin;
        let limits = Limits {
            rules: begin.rules(),
            attempts: (spec.attempts.0.max(1), spec.attempts.1.max(1)),
            worker_timeout: spec.silence,
            min_worker_timeout: MIN_WORKER_TIMEOUT,
            no_workers_timeout: NO_WORKERS_TIMEOUT,
            skip: (spec.skip, spec.skip_groups),
            backups: spec.backups,
            lone_backups: (spec.allows_lone_backup("map"), spec.allows_lone_backup("reduce")),
            backup_delay: BACKUP_DELAY,
            locality_delay: LOCALITY_DELAY,
            early_percent: spec.early_percent,
        };
        let preferred_hosts = splits.iter().map(Split::preferred_hosts).collect();
        Self {
            scheduler: Scheduler::new(preferred_hosts, spec.reduces, limits),
            ranges_read: RangesRead::default(),
            workers: workers.clone(),
            held: splits.iter().map(|split| (split.bytes, split.held.clone())).collect(),
            counters: BTreeMap::new(),
            accepted: BTreeMap::new(),
            counted: Counters::default(),
            failures: VecDeque::new(),
            lost: VecDeque::new(),
            skips: BTreeMap::new(),
            digest: 0,
            at: Time::ZERO,
        }
    }

    /// Applies an event and returns its effects. `counters` accompanies a finished attempt.
    pub(crate) fn apply(
        &mut self,
        at: Time,
        event: Event,
        counters: Option<Counters>,
    ) -> Vec<Effect> {
        self.at = self.at.max(at);
        let failure = self.failure(&event);
        let bad = bad_record(&event);
        let ran_on = match &event {
            Event::Done { worker, .. } => self.scheduler.node(*worker),
            _ => None,
        };
        let before = self.scheduler.stats().failures;
        let effects = self.scheduler.handle(self.at, event);
        // Cancelled attempts do not count as failures.
        if self.scheduler.stats().failures > before
            && let Some(failure) = failure
        {
            push_recent(&mut self.failures, failure);
        }
        for (worker, how, attempts) in self.scheduler.take_lost() {
            let attempt = |(task, attempt): (Task, u32)| format!("{task} attempt {attempt}");
            let attempts = attempts.into_iter().map(attempt).collect();
            let worker = self.worker_address(worker);
            push_recent(&mut self.lost, LostWorker { worker, how: how.to_owned(), attempts });
        }
        if let Some((task, record, reason)) = bad
            && self.skips.len() < MAX_LISTED_SKIPS
            && self.scheduler.skips(task, record)
        {
            self.skips.insert((task, record), reason);
        }
        let accepted = effects.iter().find_map(|effect| match effect {
            Effect::Accept { task, attempt } => Some((*task, *attempt)),
            _ => None,
        });
        self.accepted.extend(accepted);
        if let (Some((task, _)), Some(mut counters)) = (accepted, counters) {
            self.count_locality(task, ran_on, &mut counters);
            self.count(task, counters);
        }
        if !effects.is_empty() {
            // The digest is journaled, so the `Debug` output of effects is part of the journal
            // format.
            let text = format!("{:08x} {effects:?}", self.digest);
            self.digest = crc_fast::crc32_iscsi(text.as_bytes());
        }
        effects
    }

    fn failure(&self, event: &Event) -> Option<Failure> {
        let Event::Failed { worker, task, attempt, reason, .. } = event else { return None };
        Some(Failure {
            task: task.to_string(),
            attempt: *attempt,
            label: task.label(*attempt),
            worker: self.worker_address(*worker),
            reason: reason.clone(),
        })
    }

    /// Records the counters of an accepted attempt.
    fn count(&mut self, task: Task, counters: Counters) {
        if self.counters.contains_key(&task) {
            // A re-executed map replaces its earlier counters.
            self.counters.insert(task, counters);
            self.counted = Counters::default();
            self.counters.values().for_each(|more| self.counted.merge(more));
        } else {
            self.counted.merge(&counters);
            self.counters.insert(task, counters);
        }
    }

    /// Adds the counters for a map's local and remote input bytes.
    fn count_locality(&self, task: Task, ran_on: Option<NodeNo>, counters: &mut Counters) {
        let Task::Map(map) = task else { return };
        let Some((bytes, held)) = self.held.get(map as usize) else { return };
        // The location is unknown or does not matter.
        if held.is_empty() {
            return;
        }
        let local = held.iter().find(|(node, _)| Some(*node) == ran_on);
        let local = local.map_or(0, |(_, local)| *local).min(*bytes);
        counters.add(JOB, name::LOCAL_BYTES, local);
        counters.add(JOB, name::REMOTE_BYTES, bytes - local);
    }

    /// The skipped records and key groups.
    pub(crate) fn skips(&self) -> Vec<Skip> {
        let skip = |((task, record), reason): (&(Task, u64), &String)| Skip {
            task: task.to_string(),
            group: matches!(task, Task::Reduce(_)),
            record: *record,
            reason: reason.clone(),
        };
        self.skips.iter().map(skip).collect()
    }

    /// Gives the next worker number to `address`.
    pub(crate) fn add_worker(&mut self, address: String) {
        self.workers.push(address);
    }

    /// The addresses of all workers, by number.
    pub(crate) fn workers(&self) -> &[String] {
        &self.workers
    }

    /// The address of a worker.
    pub(crate) fn worker_address(&self, worker: WorkerNo) -> String {
        self.workers.get(worker.0 as usize).cloned().unwrap_or_default()
    }

    /// Each finished task with its accepted attempt.
    pub(crate) fn accepted(&self) -> impl Iterator<Item = (Task, u32)> {
        self.accepted.iter().map(|(task, attempt)| (*task, *attempt))
    }

    /// The most recent failures.
    pub(crate) fn failures(&self) -> impl Iterator<Item = &Failure> {
        self.failures.iter()
    }

    /// The most recently lost workers.
    pub(crate) fn lost(&self) -> impl Iterator<Item = &LostWorker> {
        self.lost.iter()
    }

    /// The summed counters of accepted attempts.
    pub(crate) fn counted(&self) -> &Counters {
        &self.counted
    }

    /// The counters of accepted attempts, plus the scheduler's locality counters.
    pub(crate) fn counters(&self) -> Counters {
        let mut all = self.counted.clone();
        let stats = self.scheduler.stats();
        for (name, amount) in [(name::LOCAL_MAPS, stats.local), (name::REMOTE_MAPS, stats.remote)] {
            if amount > 0 {
                all.add(JOB, name, u64::from(amount));
            }
        }
        all
    }

    /// Number of tasks that have finished at least once.
    pub(crate) fn finished_tasks(&self) -> usize {
        self.counters.len()
    }

    /// A checksum of all effects so far, in order.
    pub(crate) fn digest(&self) -> u32 {
        self.digest
    }

    /// Job time of the last event.
    pub(crate) fn at(&self) -> Time {
        self.at
    }
}

/// Appends `item` and drops the oldest beyond [`MAX_RECENT`].
fn push_recent<T>(latest: &mut VecDeque<T>, item: T) {
    if latest.len() == MAX_RECENT {
        latest.pop_front();
    }
    latest.push_back(item);
}

/// The task, record or group index, and error message of a failure on a specific record or group.
fn bad_record(event: &Event) -> Option<(Task, u64, String)> {
    match event {
        Event::Failed { task, record: Some(record), reason, .. } => {
            Some((*task, *record, reason.chars().take(MAX_SKIP_REASON_CHARS).collect()))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use world::Time;

    use super::{Begin, StateMachine};
    use crate::{
        coordinator::scheduler::{Event, Sizes, WorkerNo},
        data::{
            counters::Counters,
            input::plan::{NodeNo, Split},
        },
        protocol::{spec::JobSpec, task::Task},
    };

    fn machine_for(spec: &JobSpec, splits: &[Split], workers: &[String]) -> StateMachine {
        StateMachine::new(spec, &Begin::new(1, spec.encode(), splits.to_vec(), workers.to_vec()))
    }

    #[test]
    fn locality_bytes_follow_accepted_attempt() {
        let split = |bytes, node, local| Split {
            bytes,
            held: vec![(NodeNo(node), local), (NodeNo(9), bytes)],
            ..Split::default()
        };
        let splits = [split(100, 0, 80), split(50, 1, 50), Split { bytes: 7, ..Split::default() }];
        let workers = ["a".to_owned(), "b".to_owned()];
        let mut machine = machine_for(&JobSpec::default(), &splits, &workers);
        for number in 0..2 {
            let (worker, node) = (WorkerNo(number), Some(NodeNo(number)));
            let joined = Event::Joined { worker, incarnation: 1, slots: 3, node };
            machine.apply(Time(1), joined, None);
        }
        let mut done = |worker, map, attempt| {
            let (worker, sizes) = (WorkerNo(worker), Sizes::new(&[1]));
            let event = Event::Done { worker, task: Task::Map(map), attempt, sizes };
            machine.apply(Time(2), event, Some(Counters::default()));
            let counted = machine.counters();
            let of = |name| counted.get("Job Counters", name);
            (of("Data-local bytes"), of("Remote bytes"))
        };
        assert_eq!(done(0, 0, 0), (80, 20));
        // A duplicate result is not counted.
        assert_eq!(done(0, 0, 0), (80, 20));
        assert_eq!(done(1, 1, 0), (130, 20));
        // This split's location is unknown.
        assert_eq!(done(0, 2, 0), (130, 20));
        // The first map's output is lost, and the map runs again on a host without its input.
        let lost = Event::Lost { worker: WorkerNo(0) };
        machine.apply(Time(3), lost, None);
        let done = Event::Done {
            worker: WorkerNo(1),
            task: Task::Map(0),
            attempt: 1,
            sizes: Sizes::new(&[1]),
        };
        let later = Time::ZERO + std::time::Duration::from_secs(9);
        machine.apply(later, Event::Heartbeat { worker: WorkerNo(1) }, None);
        machine.apply(later, Event::Tick, None);
        machine.apply(Time(4), done, Some(Counters::default()));
        let counted = machine.counters();
        let of = |name| counted.get("Job Counters", name);
        assert_eq!((of("Data-local bytes"), of("Remote bytes")), (50, 100));
    }

    /// A job started by an earlier release can only be resumed if this text stays the same.
    #[test]
    fn digest_input_is_stable() {
        let mut machine = machine_for(&JobSpec::default(), &[Split::default()], &["w".to_owned()]);
        let joined = Event::Joined { worker: WorkerNo(0), incarnation: 1, slots: 1, node: None };
        machine.apply(Time(1), joined, None);
        let text = "00000000 [Start { worker: WorkerNo(0), task: Map(0), attempt: 0, skip: [] }]";
        assert_eq!(machine.digest(), crc_fast::crc32_iscsi(text.as_bytes()));
    }

    #[test]
    fn lost_worker_lists_its_attempts() {
        let workers = ["a".to_owned(), "b".to_owned()];
        let mut machine = machine_for(&JobSpec::default(), &[Split::default()], &workers);
        for worker in [WorkerNo(1), WorkerNo(0)] {
            let joined = Event::Joined { worker, incarnation: 1, slots: 1, node: None };
            machine.apply(Time(1), joined, None);
        }
        machine.apply(Time(2), Event::Lost { worker: WorkerNo(1) }, None);
        machine.apply(Time(3), Event::Left { worker: WorkerNo(0) }, None);
        let lost: Vec<_> = machine.lost().map(|one| (one.worker.clone(), one.reason())).collect();
        let text = |worker: &str, reason: &str| (worker.to_owned(), reason.to_owned());
        let expected = [
            text("b", "was lost while running map 0 attempt 0"),
            text("a", "left while running map 0 attempt 1"),
        ];
        assert_eq!(lost, expected);
    }

    #[test]
    fn record_is_skipped_after_two_failures() {
        let spec = JobSpec { skip: 5, ..JobSpec::default() };
        let mut machine = machine_for(&spec, &[Split::default()], &["w".to_owned()]);
        let worker = WorkerNo(0);
        let joined = Event::Joined { worker, incarnation: 1, slots: 1, node: None };
        machine.apply(Time(1), joined, None);
        let mut failed = |attempt, record| {
            let event = Event::Failed {
                worker,
                task: Task::Map(0),
                attempt,
                reason: format!("attempt {attempt}"),
                lost: Vec::new(),
                record: Some(record),
            };
            machine.apply(Time(2), event, None);
            let skips = machine.skips();
            skips.into_iter().map(|skip| (skip.record, skip.reason)).collect::<Vec<_>>()
        };
        assert!(failed(0, 7).is_empty());
        assert!(failed(1, 3).is_empty());
        assert_eq!(failed(2, 7), [(7, "attempt 2".to_owned())]);
    }

    #[test]
    fn counts_accepted_attempts_and_digests() {
        let new = || machine_for(&JobSpec::default(), &[Split::default()], &["w".to_owned()]);
        let (mut one, mut other) = (new(), new());
        let worker = WorkerNo(0);
        let joined = Event::Joined { worker, incarnation: 1, slots: 1, node: None };
        let done = |attempt| Event::Done {
            worker,
            task: Task::Map(0),
            attempt,
            sizes: Sizes::new(&[1, 1]),
        };
        let mut counters = Counters::default();
        counters.add("g", "n", 5);
        for machine in [&mut one, &mut other] {
            machine.apply(Time(1), joined.clone(), None);
            // This attempt was never started.
            machine.apply(Time(2), done(7), Some(counters.clone()));
            assert_eq!(machine.counters().get("g", "n"), 0);
        }
        assert_eq!(one.digest(), other.digest());
        one.apply(Time(3), done(0), Some(counters.clone()));
        one.apply(Time(4), done(0), Some(counters.clone()));
        assert_eq!(one.counters().get("g", "n"), 5);
        assert_ne!(one.digest(), other.digest());
        other.apply(Time(9), done(0), Some(counters));
        assert_eq!(one.digest(), other.digest());
    }
}
