//! Runs the scheduler against a simulated cluster: workers that vary in speed, pause, crash and
//! restart, late and duplicate messages, and coordinator failover by journal replay. The job must
//! always finish with each output part committed once.

mod several_jobs;
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    time::Duration,
};

use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng as _, SeedableRng as _},
};
use world::Time;

use super::{Effect, Event, Limits, Scheduler, Sizes, WorkerNo};
use crate::protocol::task::Task;

/// A seeded random number generator.
struct Rng(SplitMix64);

impl Rng {
    fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.0.next_u64() % limit
    }

    fn one_in(&mut self, chances: u64) -> bool {
        self.below(chances) == 0
    }
}

/// The job size and fault rates of a simulation.
#[derive(Clone, Copy)]
struct Scenario {
    maps: u32,
    reduces: u32,
    workers: u32,
    /// A fault is injected in one of this many events. 0 disables faults.
    fault_rate: u64,
    /// One of this many attempts is ten times slower. 0 disables stragglers.
    stragglers: u64,
    limits: Limits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SimEvent {
    /// An attempt ends, unless its worker has crashed or restarted.
    End {
        worker: u32,
        incarnation: u32,
        task: (bool, u32),
        attempt: u32,
        fails: bool,
    },
    /// The result of an attempt reaches the coordinator.
    Done {
        worker: u32,
        task: (bool, u32),
        attempt: u32,
    },
    Committed {
        task: (bool, u32),
        attempt: u32,
    },
    Heartbeat {
        worker: u32,
        incarnation: u32,
    },
    Restart {
        worker: u32,
    },
    Tick,
    /// The journal becomes durable up to its current end.
    Synced,
    /// A new coordinator takes over.
    Resume,
}

/// A journal entry: the time, the event and its effects.
type JournalEntry = (Time, Event, Vec<Effect>);

/// The state of the job's successive coordinators.
#[derive(Default)]
struct Coordinators {
    /// The steps at which the coordinator crashes. `None` disables the journal.
    lost_at: Option<BTreeSet<u64>>,
    steps: u64,
    journal: Vec<JournalEntry>,
    /// Number of durable entries, whose effects have been executed.
    durable: usize,
    /// No coordinator is running.
    down: bool,
}

struct SimWorker {
    incarnation: u32,
    alive: bool,
    paused_until: u64,
    held: BTreeSet<(bool, u32, u32)>,
}

struct Simulation {
    rng: Rng,
    scenario: Scenario,
    scheduler: Scheduler,
    workers: Vec<SimWorker>,
    /// The worker and incarnation that store each map attempt's output.
    outputs: BTreeMap<(u32, u32), (u32, u32)>,
    queue: BinaryHeap<Reverse<(u64, u64, SimEvent)>>,
    sequence: u64,
    now: u64,
    started: BTreeMap<(bool, u32, u32), u64>,
    accepted: BTreeMap<(bool, u32), u32>,
    /// The attempt that produced each output part.
    parts: BTreeMap<u32, u32>,
    coordinators: Coordinators,
    /// Partition sizes, indexed by map number modulo [`SIZE_PATTERNS`].
    sizes: Vec<Sizes>,
    succeeded: Option<bool>,
}

/// Number of distinct patterns of empty partitions.
const SIZE_PATTERNS: u32 = 11;
/// Maximum number of maps that a simulated reduce checks.
const MAX_CHECKED_MAPS: u32 = 200;

/// Whether a map has output for a reduce.
fn has_output(map: u32, reduce: u32) -> bool {
    !(map % SIZE_PATTERNS * 5 + reduce).is_multiple_of(SIZE_PATTERNS)
}

/// Generates roughly even partition sizes, with some partitions empty.
fn sizes(rng: &mut Rng, reduces: u32) -> Vec<Sizes> {
    let mut of = |map, reduce| if has_output(map, reduce) { 9_000 + rng.below(8_000) } else { 0 };
    let mut all = |map| (0..reduces).map(|reduce| of(map, reduce)).collect::<Vec<_>>();
    (0..SIZE_PATTERNS).map(|map| Sizes::new(&all(map))).collect()
}

fn task((reduce, number): (bool, u32)) -> Task {
    if reduce { Task::Reduce(number) } else { Task::Map(number) }
}

fn of(task: Task) -> (bool, u32) {
    match task {
        Task::Map(number) => (false, number),
        Task::Reduce(number) => (true, number),
    }
}

impl Simulation {
    fn new(seed: u64, scenario: Scenario) -> Self {
        let sim_worker =
            || SimWorker { incarnation: 0, alive: true, paused_until: 0, held: BTreeSet::new() };
        let hosts = vec![Vec::new(); scenario.maps as usize];
        Self {
            rng: Rng::new(seed),
            scenario,
            scheduler: Scheduler::new(hosts, scenario.reduces, scenario.limits),
            workers: (0..scenario.workers).map(|_| sim_worker()).collect(),
            outputs: BTreeMap::new(),
            queue: BinaryHeap::new(),
            sequence: 0,
            now: 0,
            started: BTreeMap::new(),
            accepted: BTreeMap::new(),
            parts: BTreeMap::new(),
            coordinators: Coordinators::default(),
            sizes: sizes(&mut Rng::new(seed), scenario.reduces),
            succeeded: None,
        }
    }

    fn at(&mut self, when: u64, sim_event: SimEvent) {
        self.sequence += 1;
        self.queue.push(Reverse((when, self.sequence, sim_event)));
    }

    fn inject_fault(&mut self) -> bool {
        let chances = self.scenario.fault_rate;
        chances > 0 && self.rng.one_in(chances)
    }

    /// Runs the job. Returns whether it succeeded, and its duration in milliseconds.
    fn run(mut self) -> (bool, u64, Self) {
        for worker in 0..self.scenario.workers {
            self.at(0, SimEvent::Restart { worker });
        }
        self.at(0, SimEvent::Tick);
        while self.succeeded.is_none() {
            let Some(Reverse((when, _, sim_event))) = self.queue.pop() else {
                panic!("the event queue is empty")
            };
            self.now = when;
            assert!(when < 100_000_000, "the job did not finish");
            self.handle(sim_event);
        }
        (self.succeeded == Some(true), self.now, self)
    }

    fn deliver(&mut self, event: Event) {
        let now = Time::ZERO + Duration::from_millis(self.now);
        let Some(lost_at) = &self.coordinators.lost_at else {
            for effect in self.scheduler.handle(now, event) {
                self.execute(&effect);
            }
            return;
        };
        if self.coordinators.down {
            return;
        }
        self.coordinators.steps += 1;
        if lost_at.contains(&self.coordinators.steps) {
            return self.lose_coordinator();
        }
        let effects = self.scheduler.handle(now, event.clone());
        self.coordinators.journal.push((now, event, effects));
        let when = self.now + self.rng.below(30);
        self.at(when, SimEvent::Synced);
    }

    /// Executes the effects of the entries that are now durable.
    fn sync(&mut self) {
        if self.coordinators.down {
            return;
        }
        let from =
            std::mem::replace(&mut self.coordinators.durable, self.coordinators.journal.len());
        let effects: Vec<_> =
            self.coordinators.journal[from..].iter().flat_map(|entry| entry.2.clone()).collect();
        for effect in effects {
            self.execute(&effect);
        }
    }

    /// Crashes the coordinator, losing a random suffix of the unsynced entries. A successor takes
    /// over after 30 seconds.
    fn lose_coordinator(&mut self) {
        let Coordinators { journal, durable, down, .. } = &mut self.coordinators;
        let torn = journal.len() - *durable + 1;
        journal.truncate(*durable + self.rng.below(torn as u64) as usize);
        *down = true;
        self.at(self.now + 30_000, SimEvent::Resume);
    }

    fn resume(&mut self) {
        let hosts = vec![Vec::new(); self.scenario.maps as usize];
        self.scheduler = Scheduler::new(hosts, self.scenario.reduces, self.scenario.limits);
        self.accepted.clear();
        for (now, event, effects) in &self.coordinators.journal {
            let again = self.scheduler.handle(*now, event.clone());
            assert!(
                again == *effects,
                "{event:?} produced {effects:?}, but its replay produced {again:?}"
            );
            for effect in again {
                if let Effect::Accept { task, .. } = effect {
                    *self.accepted.entry(of(task)).or_default() += 1;
                }
            }
        }
        // The new term cancels the attempts of the previous coordinator.
        for sim_worker in &mut self.workers {
            sim_worker.held.clear();
        }
        self.coordinators.down = false;
        self.coordinators.durable = self.coordinators.journal.len();
        self.deliver(Event::Resumed);
    }

    fn handle(&mut self, sim_event: SimEvent) {
        match sim_event {
            SimEvent::Synced => self.sync(),
            SimEvent::Resume => self.resume(),
            SimEvent::Tick => {
                self.at(self.now + 500, SimEvent::Tick);
                self.deliver(Event::Tick);
            }
            SimEvent::Restart { worker } => {
                let sim_worker = &mut self.workers[worker as usize];
                sim_worker.incarnation += 1;
                sim_worker.alive = true;
                sim_worker.held.clear();
                let incarnation = sim_worker.incarnation;
                self.join(worker, incarnation);
                self.at(self.now + 3000, SimEvent::Heartbeat { worker, incarnation });
            }
            SimEvent::Heartbeat { worker, incarnation } => self.heartbeat(worker, incarnation),
            SimEvent::End { worker, incarnation, task, attempt, fails } => {
                self.end((worker, incarnation), task, attempt, fails);
            }
            SimEvent::Done { worker, task: which, attempt } => {
                let (worker, task) = (WorkerNo(worker), task(which));
                let sizes = match task {
                    Task::Map(map) => self.sizes[(map % SIZE_PATTERNS) as usize].deep_copy(),
                    Task::Reduce(_) => Sizes::default(),
                };
                self.deliver(Event::Done { worker, task, attempt, sizes });
            }
            SimEvent::Committed { task: which, attempt } => {
                let before = self.parts.insert(which.1, attempt);
                let again = self.coordinators.lost_at.is_some() && before == Some(attempt);
                assert!(before.is_none() || again, "part {} was committed twice", which.1);
                self.deliver(Event::Committed { task: task(which), attempt });
            }
        }
    }

    fn join(&mut self, worker: u32, incarnation: u32) {
        let (worker, incarnation) = (WorkerNo(worker), u64::from(incarnation));
        self.deliver(Event::Joined { worker, incarnation, slots: 1, node: None });
    }

    fn heartbeat(&mut self, worker: u32, incarnation: u32) {
        let sim_worker = &self.workers[worker as usize];
        if sim_worker.incarnation != incarnation || !sim_worker.alive {
            return;
        }
        if self.now >= sim_worker.paused_until {
            let number = WorkerNo(worker);
            self.join(worker, incarnation);
            let held: Vec<_> = self.workers[worker as usize].held.iter().copied().collect();
            for (reduce, which, attempt) in held {
                let end =
                    self.started.get(&(reduce, which, attempt)).copied().unwrap_or(self.now + 1);
                let thousandths = (1000 * 1000 / end.saturating_sub(self.now).max(1000)) as u32 / 2;
                let task = task((reduce, which));
                self.deliver(Event::Progress { worker: number, task, attempt, thousandths });
            }
        }
        // Workers must live long enough for all map outputs to exist at the same time.
        let chances = self.scenario.fault_rate * 12;
        if chances > 0 && self.rng.one_in(chances) {
            let sim_worker = &mut self.workers[worker as usize];
            if self.rng.one_in(2) {
                sim_worker.alive = false;
                let when = self.now + 20_000 + self.rng.below(60_000);
                self.at(when, SimEvent::Restart { worker });
            } else {
                sim_worker.paused_until = self.now + 5_000 + self.rng.below(30_000);
            }
        }
        self.at(self.now + 3000, SimEvent::Heartbeat { worker, incarnation });
    }

    /// Ends an attempt on its worker and reports the result, possibly late or twice.
    fn end(&mut self, by: (u32, u32), which: (bool, u32), attempt: u32, fails: bool) {
        let (worker, incarnation) = by;
        let sim_worker = &mut self.workers[worker as usize];
        if sim_worker.incarnation != incarnation || !sim_worker.alive {
            return;
        }
        if self.now < sim_worker.paused_until {
            let sim_event = SimEvent::End { worker, incarnation, task: which, attempt, fails };
            let when = sim_worker.paused_until;
            return self.at(when, sim_event);
        }
        if !sim_worker.held.remove(&(which.0, which.1, attempt)) {
            return;
        }
        if which.0 && !self.scheduler.are_maps_done() {
            // The reduce started early and is still waiting for maps.
            self.workers[worker as usize].held.insert((which.0, which.1, attempt));
            let sim_event = SimEvent::End { worker, incarnation, task: which, attempt, fails };
            return self.at(self.now + 500, sim_event);
        }
        let mut lost = Vec::new();
        if which.0 {
            lost = self.fetch(which.1);
        } else {
            self.outputs.insert((which.1, attempt), by);
        }
        if fails || !lost.is_empty() {
            let (worker, task) = (WorkerNo(worker), task(which));
            let reason = "trouble".to_owned();
            return self.deliver(Event::Failed {
                worker,
                task,
                attempt,
                reason,
                lost,
                record: None,
            });
        }
        let done = SimEvent::Done { worker, task: which, attempt };
        let mut when = self.now;
        if self.inject_fault() {
            when += self.rng.below(20_000);
        }
        if self.inject_fault() {
            let again = when + self.rng.below(5_000);
            self.at(again, done);
        }
        self.at(when, done);
    }

    /// Fetches a reduce's input from the scheduler's locations. Returns the missing outputs.
    fn fetch(&mut self, reduce: u32) -> Vec<(u32, u32)> {
        let maps = self.scenario.maps;
        let first = self.rng.below(u64::from(maps)) as u32;
        let checked = (0..maps.min(MAX_CHECKED_MAPS))
            .map(|step| (first + step * (maps / MAX_CHECKED_MAPS).max(1)) % maps);
        let sources = self.scheduler.sources_of(checked.clone(), reduce);
        let named = sources.iter().map(|(_, map, ..)| *map);
        assert!(
            named.eq(checked.filter(|map| has_output(*map, reduce))),
            "reduce {reduce} lacks maps"
        );
        let is_gone = |(source, map, attempt, _): &(WorkerNo, u32, u32, u64)| {
            let holder = self.outputs.get(&(*map, *attempt)).copied();
            !holder.is_some_and(|(worker, incarnation)| {
                let sim_worker = &self.workers[worker as usize];
                worker == source.0 && sim_worker.alive && sim_worker.incarnation == incarnation
            })
        };
        let gone = sources.iter().filter(|source| is_gone(source));
        gone.map(|(_, map, attempt, _)| (*map, *attempt)).collect()
    }

    fn execute(&mut self, effect: &Effect) {
        match *effect {
            Effect::Start { worker, task, attempt, .. } => {
                let (reduce, number) = of(task);
                let finished = reduce && self.parts.contains_key(&number);
                assert!(!finished, "finished reduce {number} ran again");
                let sim_worker = &mut self.workers[worker.0 as usize];
                let incarnation = sim_worker.incarnation;
                sim_worker.held.insert((reduce, number, attempt));
                let mut takes = 8_000 + self.rng.below(4_000);
                let stragglers = self.scenario.stragglers;
                if stragglers > 0 && attempt == 0 && self.rng.one_in(stragglers) {
                    takes *= 10;
                }
                let fails = self.inject_fault();
                let end = self.now + takes;
                self.started.insert((reduce, number, attempt), end);
                let sim_event = SimEvent::End {
                    worker: worker.0,
                    incarnation,
                    task: (reduce, number),
                    attempt,
                    fails,
                };
                self.at(end, sim_event);
            }
            Effect::Cancel { worker, task, attempt } => {
                let (reduce, number) = of(task);
                self.workers[worker.0 as usize].held.remove(&(reduce, number, attempt));
            }
            Effect::Accept { task, .. } => *self.accepted.entry(of(task)).or_default() += 1,
            Effect::Commit { task, attempt } => {
                let when = self.now + self.rng.below(50);
                self.at(when, SimEvent::Committed { task: of(task), attempt });
            }
            Effect::Withdraw { .. } => panic!("a job without rivals has nothing to withdraw"),
            Effect::Finished => self.succeeded = Some(true),
            Effect::GiveUp { .. } => self.succeeded = Some(false),
        }
    }

    /// Checks that each reduce was accepted and committed exactly once.
    fn check(&self) {
        assert_eq!(self.parts.len() as u32, self.scenario.reduces);
        for reduce in 0..self.scenario.reduces {
            assert_eq!(self.accepted.get(&(true, reduce)), Some(&1), "reduce {reduce}");
        }
    }
}
