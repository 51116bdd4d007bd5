//! Simulates several jobs on the same workers, of which one may stall. The invariant: no task waits
//! longer than the delay for locality and one ping while a worker is idle.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use super::Rng;
use crate::{
    coordinator::scheduler::{
        Effect, Event, Limits, Rules, Scheduler, Sizes, SlotState, WorkerNo, tests::LIMITS,
    },
    data::input::plan::NodeNo,
    protocol::task::Task,
};

/// The times are in milliseconds. A message takes one step.
const STEP: u64 = 10;
const TICK: u64 = 250;
const PING: u64 = 500;
const MAX_WAIT: u64 = LIMITS.locality_delay.as_millis() as u64 + PING;
const WORKERS: u32 = 5;

#[derive(Clone, Copy)]
struct Scenario {
    rules: Rules,
    jobs: usize,
    slots: u32,
    /// When the first worker stalls for good.
    stall: u64,
}

struct Attempt {
    job: usize,
    task: Task,
    number: u32,
    slot: SlotState,
    has_input: bool,
    work_left: u64,
}

struct Job {
    scheduler: Scheduler,
    starts_at: u64,
    hosts: Vec<Vec<NodeNo>>,
    /// The duration of each task.
    work: BTreeMap<Task, u64>,
    inbox: Vec<Event>,
    waiting_since: BTreeMap<Task, u64>,
    is_over: bool,
}

#[derive(Default)]
struct Outcome {
    /// The longest time for which one task waited and one worker was idle.
    longest_wait: u64,
    /// The input of the maps. A map reads one byte in a millisecond.
    bytes: u64,
    local_bytes: u64,
    /// The number of tasks that were given a slot a second time.
    repeated: u64,
}

struct Cluster {
    scenario: Scenario,
    now: u64,
    jobs: Vec<Job>,
    /// The attempts on each worker, in the order of their arrival.
    workers: Vec<Vec<Attempt>>,
    idle_since: Vec<Option<u64>>,
    begun: BTreeMap<(usize, Task), u32>,
    outcome: Outcome,
}

impl Job {
    fn new(rng: &mut Rng, rules: Rules) -> Self {
        let (maps, reduces) = (1 + rng.below(24) as u32, 1 + rng.below(6) as u32);
        let mut copies = || [0; 2].map(|_| NodeNo(rng.below(WORKERS.into()) as u32)).to_vec();
        let hosts: Vec<_> = (0..maps).map(|_| copies()).collect();
        let tasks = (0..maps).map(Task::Map).chain((0..reduces).map(Task::Reduce));
        // Long tasks are the ones that others get stuck behind.
        let work =
            tasks.map(|task| (task, if rng.one_in(12) { 8000 } else { 50 + rng.below(1500) }));
        let limits = Limits { rules, early_percent: 5, backups: (false, false), ..LIMITS };
        Self {
            scheduler: Scheduler::new(hosts.clone(), reduces, limits),
            hosts,
            work: work.collect(),
            // Jobs that start together choose the same workers.
            starts_at: rng.below(3) * rng.below(300) * STEP,
            inbox: Vec::new(),
            waiting_since: BTreeMap::new(),
            is_over: false,
        }
    }
}

impl Cluster {
    fn run(seed: u64, scenario: Scenario) -> Outcome {
        let mut rng = Rng::new(seed);
        let mut cluster = Self {
            scenario,
            now: 0,
            jobs: (0..scenario.jobs).map(|_| Job::new(&mut rng, scenario.rules)).collect(),
            workers: (0..WORKERS).map(|_| Vec::new()).collect(),
            idle_since: vec![None; WORKERS as usize],
            begun: BTreeMap::new(),
            outcome: Outcome::default(),
        };
        while cluster.jobs.iter().any(|job| !job.is_over) {
            assert!(cluster.now < 200_000, "seed {seed}: a job does not finish");
            (0..scenario.jobs).for_each(|job| cluster.coordinate(job));
            cluster.note_idle_workers();
            (0..WORKERS as usize).for_each(|worker| cluster.work(worker));
            cluster.measure_waits();
            cluster.now += STEP;
        }
        cluster.outcome.repeated = cluster.begun.values().filter(|it| **it > 1).count() as u64;
        cluster.outcome
    }

    fn is_stalled(&self, worker: usize) -> bool {
        worker == 0 && self.now >= self.scenario.stall
    }

    /// The number of a worker's slots that the attempts for which `counts` is true hold or wait for.
    fn load(&self, worker: usize, counts: impl Fn(&Attempt) -> bool) -> u32 {
        let attempts = self.workers[worker].iter().filter(|it| it.slot != SlotState::WaitsForMaps);
        (attempts.filter(|it| counts(it)).count() as u32).min(self.scenario.slots)
    }

    fn coordinate(&mut self, job: usize) {
        let Some(age) = self.now.checked_sub(self.jobs[job].starts_at) else { return };
        let mut events = std::mem::take(&mut self.jobs[job].inbox);
        events.extend((age > 0 && age.is_multiple_of(TICK)).then_some(Event::Tick));
        for worker in (0..WORKERS as usize).filter(|worker| !self.is_stalled(*worker)) {
            if age % PING == worker as u64 * STEP {
                events.extend(self.ping(job, worker));
            }
        }
        for event in events {
            let now = Time::ZERO + Duration::from_millis(age);
            for effect in self.jobs[job].scheduler.handle(now, event) {
                self.execute(job, &effect);
            }
        }
    }

    fn ping(&self, job: usize, index: usize) -> Vec<Event> {
        let (worker, node) = (WorkerNo(index as u32), Some(NodeNo(index as u32)));
        let mut events =
            vec![Event::Joined { worker, incarnation: 1, slots: self.scenario.slots, node }];
        if self.scenario.rules == Rules::Current {
            events.push(Event::Load { worker, others: self.load(index, |it| it.job != job) });
            let own = self.workers[index].iter().filter(|it| it.job == job);
            events.extend(own.map(|it| Event::Slot {
                worker,
                task: it.task,
                attempt: it.number,
                state: it.slot,
            }));
        }
        events
    }

    fn execute(&mut self, job: usize, effect: &Effect) {
        match *effect {
            Effect::Start { worker, .. } | Effect::Withdraw { worker, .. }
                if self.is_stalled(worker.0 as usize) => {}
            Effect::Start { worker, task, attempt, .. } => self.start(job, worker, task, attempt),
            Effect::Withdraw { worker, task, attempt } => {
                let is_named = |it: &mut Attempt| {
                    (it.job, it.task, it.number, it.slot) == (job, task, attempt, SlotState::Queued)
                };
                if self.workers[worker.0 as usize].extract_if(.., is_named).count() > 0 {
                    self.jobs[job].inbox.push(Event::Withdrawn { worker, task, attempt });
                }
            }
            Effect::Commit { task, attempt } => {
                self.jobs[job].inbox.push(Event::Committed { task, attempt });
            }
            Effect::Accept { .. } => {}
            Effect::Finished => {
                self.jobs[job].is_over = true;
                self.workers.iter_mut().for_each(|attempts| attempts.retain(|it| it.job != job));
            }
            Effect::Cancel { .. } | Effect::GiveUp { .. } => panic!("{effect:?}"),
        }
    }

    fn start(&mut self, job: usize, worker: WorkerNo, task: Task, attempt: u32) {
        let index = worker.0 as usize;
        let expected = self.jobs[job].scheduler.slot_state(worker, (task, attempt));
        let is_taken = self.load(index, |_| true) == self.scenario.slots
            && self.load(index, |it| it.job != job) > 0;
        if self.scenario.rules == Rules::Current && expected == Some(SlotState::Held) && is_taken {
            return self.jobs[job].inbox.push(Event::Withdrawn { worker, task, attempt });
        }
        let has_input = matches!(task, Task::Map(_));
        let slot = match has_input || self.jobs[job].scheduler.are_maps_done() {
            true => SlotState::Queued,
            false => SlotState::WaitsForMaps,
        };
        let work_left = self.jobs[job].work[&task];
        self.workers[index].push(Attempt {
            job,
            task,
            number: attempt,
            slot,
            has_input,
            work_left,
        });
    }

    fn work(&mut self, index: usize) {
        if self.is_stalled(index) {
            return;
        }
        let mut attempts = std::mem::take(&mut self.workers[index]);
        attempts.iter_mut().filter(|it| !it.has_input).for_each(|reduce| self.fetch(reduce));
        let held = attempts.iter().filter(|it| it.slot == SlotState::Held).count();
        let queued = attempts.iter_mut().filter(|it| it.slot == SlotState::Queued);
        for attempt in queued.take(self.scenario.slots as usize - held) {
            attempt.slot = SlotState::Held;
            *self.begun.entry((attempt.job, attempt.task)).or_default() += 1;
        }
        for attempt in attempts.iter_mut().filter(|it| it.slot == SlotState::Held && it.has_input) {
            attempt.work_left = attempt.work_left.saturating_sub(STEP);
        }
        for Attempt { job, task, number, .. } in attempts.extract_if(.., |it| it.work_left == 0) {
            if let Task::Map(map) = task {
                let is_local = self.jobs[job].hosts[map as usize].contains(&NodeNo(index as u32));
                let bytes = self.jobs[job].work[&task];
                self.outcome.local_bytes += if is_local { bytes } else { 0 };
                self.outcome.bytes += bytes;
            }
            let (worker, sizes) = (WorkerNo(index as u32), Sizes::new(&[1]));
            self.jobs[job].inbox.push(Event::Done { worker, task, attempt: number, sizes });
        }
        self.workers[index] = attempts;
    }

    /// A reduce gets its input once it has a slot, and no output lies on the stalled worker.
    fn fetch(&self, reduce: &mut Attempt) {
        let scheduler = &self.jobs[reduce.job].scheduler;
        match (scheduler.are_maps_done(), reduce.slot) {
            (false, _) => reduce.slot = SlotState::WaitsForMaps,
            (true, SlotState::WaitsForMaps | SlotState::Queued) => reduce.slot = SlotState::Queued,
            (true, SlotState::Held) => {
                let sources = scheduler.sources(0);
                reduce.has_input = !sources.iter().any(|(at, ..)| self.is_stalled(at.0 as usize));
            }
        }
    }

    fn note_idle_workers(&mut self) {
        for worker in 0..WORKERS as usize {
            let is_idle =
                !self.is_stalled(worker) && self.load(worker, |_| true) < self.scenario.slots;
            self.idle_since[worker] = is_idle.then(|| self.idle_since[worker].unwrap_or(self.now));
        }
    }

    fn measure_waits(&mut self) {
        self.note_idle_workers();
        let idle_since = self.idle_since.iter().flatten().min().copied().unwrap_or(self.now);
        for job in 0..self.jobs.len() {
            let tasks = self.jobs[job].work.keys().filter(|task| self.is_waiting(job, **task));
            let since = |task: &Task| *self.jobs[job].waiting_since.get(task).unwrap_or(&self.now);
            self.jobs[job].waiting_since = tasks.map(|task| (*task, since(task))).collect();
            if let Some(since) = self.jobs[job].waiting_since.values().min() {
                let wait = self.now - idle_since.max(*since);
                self.outcome.longest_wait = self.outcome.longest_wait.max(wait);
            }
        }
    }

    /// Whether a task could run, and does not. Nobody can tell that of one on the stalled worker.
    fn is_waiting(&self, job: usize, task: Task) -> bool {
        let Job { scheduler, starts_at, is_over, .. } = &self.jobs[job];
        let (tasks, number) = scheduler.table_of(task);
        let is_due = matches!(task, Task::Map(_)) || scheduler.are_maps_done();
        let runs_on = |(worker, _): &(WorkerNo, u32)| {
            let is_it = |it: &Attempt| (it.job, it.task, it.slot) == (job, task, SlotState::Held);
            self.is_stalled(worker.0 as usize) || self.workers[worker.0 as usize].iter().any(is_it)
        };
        self.now >= *starts_at
            && !is_over
            && is_due
            && tasks.is_open(number)
            && !scheduler.runners(task).iter().any(runs_on)
    }
}

/// The seeds of each scenario. `cargo xtask soak` raises their number.
fn seeds() -> std::ops::Range<u64> {
    let cases = std::env::var("PLUMERIA_CASES").ok().and_then(|cases| cases.parse().ok());
    0..cases.unwrap_or(40_u64).min(1000)
}

#[test]
fn no_task_waits_beside_an_idle_worker() {
    for seed in seeds() {
        for (jobs, slots) in [(1, 3), (2, 1), (4, 2), (9, 1)] {
            for stall in [u64::MAX, 500 + seed % 40 * 200] {
                let outcome =
                    Cluster::run(seed, Scenario { rules: Rules::Current, jobs, slots, stall });
                let scenario = format!("seed {seed}, {jobs} jobs, {slots} slots, stall at {stall}");
                assert!(
                    outcome.longest_wait <= MAX_WAIT,
                    "{scenario}: {} ms",
                    outcome.longest_wait
                );
                assert!(stall < u64::MAX || outcome.repeated == 0, "{scenario}: a task ran twice");
            }
        }
    }
}

#[test]
fn old_rules_break_the_invariant() {
    let scenario = Scenario { rules: Rules::Version6, jobs: 4, slots: 1, stall: u64::MAX };
    assert!(seeds().any(|seed| Cluster::run(seed, scenario).longest_wait > 3 * MAX_WAIT));
}

#[test]
fn share_of_local_bytes_does_not_fall() {
    for (jobs, slots) in [(1, 1), (1, 3), (2, 1), (4, 2), (9, 1)] {
        let [old, current] = [Rules::Version6, Rules::Current].map(|rules| {
            let outcomes = seeds()
                .map(|seed| Cluster::run(seed, Scenario { rules, jobs, slots, stall: u64::MAX }));
            outcomes.fold((0, 0), |sum, it| (sum.0 + it.local_bytes, sum.1 + it.bytes))
        });
        assert!(
            current.0 >= old.0,
            "{jobs} jobs, {slots} slots: {current:?} local, before {old:?}"
        );
    }
}
