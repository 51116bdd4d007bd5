//! One lock service schedule: coordinators, clients, faults and the final checks.
//!
//! The Raft group's event queue orders everything. Tasks run until none is ready; then the next
//! event occurs, which is a Raft message, a disk sync, a timer or a fault.

mod clients;
mod coordinators;
mod faults;

use std::{sync::Arc, time::Duration};

use lockservice::Shard;
use parking_lot::Mutex;
use raft::{Index, Status};
use world::World;

use super::{
    check::LockChecker,
    history::{Lock, Node},
    net::Links,
    quorum::Quorum,
    shards::{self, ExtraShard},
    workload::{LIVENESS, SharedStage, Stage},
};
use crate::{
    Error, Report,
    linearizability::{self, Model, Operation, Outcome, Verdict},
    runtime::{
        executor::{ClockSkew, Executor, MachineId},
        rng::Rng,
    },
    targets::raft::Options,
};
use clients::ClientSlot;
use coordinators::skew;
use faults::FaultPlan;

/// The session lease in milliseconds. It exceeds the router's timeout for an unresponsive
/// coordinator.
const LEASE_MILLIS: u64 = 5_000;
/// The session lease.
const LEASE: Duration = Duration::from_millis(LEASE_MILLIS);
/// The time limit for progress after healing.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(240);
/// A schedule fails if it has seen too few events or fault kinds after this time.
const MAX_FAULT_PHASE: Duration = Duration::from_secs(120);
/// The linearizability checker's budget per key.
const SEARCH_BUDGET: u64 = 2_000_000;

/// An event of the schedule.
#[derive(Clone, Copy, Debug)]
enum Actor {
    /// The executor's timer for this time is due.
    Tick(Duration),
    /// The next fault is injected.
    Fault,
    /// A frozen client resumes.
    Thaw(usize, MachineId),
    /// A new client replaces one that ended.
    ReplaceClient(usize),
    /// The clients' message fault rate returns to its base level.
    EndFaultBurst,
    /// A client whose streams drop everything is cut off completely.
    CutOff(usize),
}

/// The state of one simulated run.
pub(super) struct Schedule {
    seed: u64,
    rng: Rng,
    executor: Executor,
    /// A machine that is never frozen, on which messages travel.
    network: World,
    quorum: Quorum<Actor>,
    /// The shards other than the home shard.
    extra_shards: Vec<Arc<Mutex<ExtraShard>>>,
    slots: Vec<ClientSlot>,
    links: Arc<Mutex<Links>>,
    checker: Arc<Mutex<LockChecker>>,
    /// The time of the next queued `Actor::Tick`.
    tick: Option<Duration>,
    plan: FaultPlan,
    stage: Arc<SharedStage>,
    /// When all faults were healed.
    healed: Option<Duration>,
    /// When the remaining silent sessions may next be expired.
    next_expiry: Duration,
    /// The number of task polls so far.
    polls: u64,
    /// The minimum duration of the fault phase.
    length: Duration,
    report: Report,
}

impl Schedule {
    pub(super) fn new(seed: u64, options: &Options) -> Self {
        let mut rng = Rng::new(seed);
        let size = if rng.chance(70) { 3 } else { 5 };
        let checker = Arc::new(Mutex::new(LockChecker::default()));
        let shards = [1, 1, 2, 3][rng.pick(4)];
        let extra_shard =
            |shard| shards::extra_shard(Shard(shard), shards, size as usize, &checker, rng.fork());
        let extra_shards: Vec<_> = (1..shards).map(extra_shard).collect();
        let given = (&options.without[..], options.lines);
        let quorum = Quorum::new(&mut rng, (size, shards), &checker, given);
        let mut executor = Executor::new(rng.fork());
        let (_, network) = executor.machine(ClockSkew { offset: Duration::ZERO, fast: 0 });
        let fault_percent = rng.between(0, 6);
        let links = Links::new(rng.fork(), size as usize, fault_percent);
        let plan = FaultPlan::new(&mut rng, size as usize, options);
        let length = rng.millis(8_000, 30_000);
        let mut schedule = Self {
            seed,
            executor,
            network,
            quorum,
            extra_shards,
            slots: Vec::new(),
            links: Arc::new(Mutex::new(links)),
            checker,
            tick: None,
            plan,
            stage: Arc::default(),
            healed: None,
            next_expiry: Duration::ZERO,
            polls: 0,
            length,
            report: Report::default(),
            rng,
        };
        let rng = &mut schedule.rng;
        schedule.quorum.add_machines(&mut schedule.executor, || skew(rng));
        for _ in 0..schedule.rng.between(3, 7) {
            schedule.add_client();
        }
        schedule
    }

    /// Runs the schedule and returns its result and trace.
    pub(super) fn run(mut self) -> (Result<Report, Error>, Vec<String>) {
        let mut end = self.run_events();
        if end.is_ok() {
            end = self.check_histories();
        }
        self.slots.clear();
        // Break the reference cycles through clerks and servers.
        let servers = std::mem::take(&mut self.links.lock().running);
        drop(servers);
        let checker = std::mem::take(&mut *self.checker.lock());
        let (group, lines) = self.quorum.group.finish();
        let mut report = self.report;
        report.count("events of consensus", group.of("events"));
        report.count("turns of tasks", self.polls);
        for what in ["schedules", "leaders elected", "checkpoints installed"] {
            report.count(what, group.of(what));
        }
        report.faults = group.faults;
        report.judged = group.judged;
        let fault_counts = self.links.lock().fault_counts.clone();
        report.add(&Report {
            counts: checker.counts,
            faults: fault_counts,
            judged: checker.check_counts,
        });
        (end.map(|()| report), lines)
    }

    fn run_events(&mut self) -> Result<(), Error> {
        self.quorum.group.at(Duration::from_millis(400), Actor::Fault);
        loop {
            if self.run_until_idle() {
                LockChecker::check_exclusion(&self.checker);
            }
            self.reap_clients();
            let violation =
                self.checker.lock().violation.take().or_else(|| self.quorum.group.violation.take());
            if let Some((LIVENESS, what)) = violation {
                return Err(self.stuck(&what));
            }
            if let Some((invariant, what)) = violation {
                return Err(Error::Violated { seed: self.seed, step: self.polls, invariant, what });
            }
            if self.is_complete()? {
                return Ok(());
            }
            if let Some(at) = self.executor.next_timer()
                && self.tick.is_none_or(|tick| at < tick)
            {
                self.tick = Some(at);
                self.quorum.group.at(at.max(self.quorum.group.now), Actor::Tick(at));
            }
            let Some(event) = self.quorum.group.next() else {
                return Err(self.stuck("the event queue is empty"));
            };
            self.executor.advance(self.quorum.group.now);
            if let Some(actor) = event {
                self.act(actor);
            }
        }
    }

    fn act(&mut self, actor: Actor) {
        match actor {
            // Ignore a tick that an earlier one has superseded.
            Actor::Tick(at) => self.tick = self.tick.filter(|tick| *tick != at),
            Actor::Fault => self.inject_next_fault(),
            Actor::Thaw(slot, machine) => self.thaw(slot, machine),
            Actor::ReplaceClient(slot) => self.replace_client(slot),
            Actor::CutOff(slot) if self.healed.is_none() => {
                let until = self.network.clock.now() + LEASE;
                self.links.lock().cut_off(slot, until);
            }
            Actor::CutOff(_) => {}
            // Healing has already set the rate to zero.
            Actor::EndFaultBurst if self.healed.is_some() => {}
            Actor::EndFaultBurst => self.links.lock().fault_percent = self.plan.base_percent,
        }
    }

    /// Runs tasks and serves their Raft requests until both are idle. Returns whether any task ran.
    fn run_until_idle(&mut self) -> bool {
        let before = self.polls;
        loop {
            self.sync_coordinators();
            let mut busy = false;
            while self.executor.poll_one() {
                self.polls += 1;
                busy = true;
            }
            if !(self.quorum.serve() | busy) {
                return self.polls > before;
            }
        }
    }

    /// Advances to the next stage when it is time, and returns whether the schedule is complete.
    fn is_complete(&mut self) -> Result<bool, Error> {
        let now = self.quorum.group.now;
        let Some(healed) = self.healed else {
            let kinds = self.kinds();
            let events = self.quorum.group.events + self.polls;
            let enough = events >= 500 && (kinds >= 3 || self.plan.is_exhausted());
            if now >= self.length && enough {
                self.heal();
            } else if now > MAX_FAULT_PHASE {
                return Err(Error::Tame { seed: self.seed, events, kinds });
            }
            return Ok(false);
        };
        let stage = self.stage.get();
        if now >= self.next_expiry && self.slots.iter().all(|slot| slot.has_completed(stage)) {
            self.next_expiry = now + Duration::from_secs(1);
            self.expire_silent_sessions();
        }
        let unmet = self.unmet_condition();
        if unmet.is_none() {
            let quiescent = self.stage.get() == Stage::Quiescent;
            if let Some(leader) = self.quorum.group.leader().filter(|_| quiescent) {
                self.checker
                    .lock()
                    .check_no_advisory_locks(&self.quorum.replicas[leader].lock().table);
            }
            self.stage.set(Stage::Quiescent);
            return Ok(quiescent);
        }
        match unmet.filter(|_| now > healed + RECOVERY_TIMEOUT) {
            Some(what) => Err(self.stuck(&what)),
            None => Ok(false),
        }
    }

    /// Returns the number of fault kinds that took effect, except reordering.
    fn kinds(&self) -> usize {
        self.quorum.group.fault_counts.kinds() + self.links.lock().fault_counts.len()
    }

    /// Describes a condition that is still unmet after healing, or returns `None`.
    fn unmet_condition(&self) -> Option<String> {
        if let Some(slot) = self.slots.iter().position(|slot| !slot.has_completed(self.stage.get()))
        {
            return Some(format!("client {slot} has not acquired every lock"));
        }
        let Some(leader) = self.quorum.group.leader() else {
            return Some("there is no leader".to_owned());
        };
        let groups = self.quorum.replicas[leader].lock().table.assignment().groups;
        if let Some(row) = groups.iter().find(|row| row.moving.is_some()) {
            return Some(format!("{:?} is still moving", row.group));
        }
        let rows = self.quorum.replicas[leader].lock().table.list_sessions();
        if let Some(row) = rows.iter().find(|row| !row.live) {
            return Some(format!("{:?} is not recovered by {:?}", row.session, row.recoverer));
        }
        let has_client = |session| self.checker.lock().clients.contains_key(session);
        if let Some(row) = rows.iter().find(|row| !has_client(&row.session)) {
            return Some(format!("{:?} has no client, and has not expired", row.session));
        }
        let index = |member_index: usize| self.quorum.group.members[member_index].machine.index();
        let reached: Index = index(leader);
        let behind = |s: &Option<Status>| s.as_ref().is_none_or(|s| s.applied < reached);
        let member_index = self.quorum.group.statuses.iter().position(behind)?;
        // New commands keep arriving, so a small lag is acceptable.
        (index(member_index).0 + 50 < reached.0).then(|| {
            format!("coordinator {member_index} is at {:?}, not {reached:?}", index(member_index))
        })
    }

    fn stuck(&self, what: &str) -> Error {
        Error::Stuck { seed: self.seed, step: self.polls, what: what.to_owned() }
    }

    fn check_histories(&mut self) -> Result<(), Error> {
        let histories = std::mem::take(&mut self.checker.lock().histories);
        self.check_history("grants", &Lock, &histories.locks)?;
        self.check_history("operations of the registry", &Node, &histories.nodes)
    }

    fn check_history<M: Model>(
        &mut self,
        what: &'static str,
        model: &M,
        history: &[Operation<M::Input, M::Output>],
    ) -> Result<(), Error>
    where
        M::Input: Clone,
        M::Output: Clone,
    {
        let unknown = history.iter().filter(|op| matches!(op.outcome, Outcome::Unknown { .. }));
        self.report.count("operations of unknown outcome", unknown.count() as u64);
        self.report.count(what, history.len() as u64);
        let report = match linearizability::check(model, history, SEARCH_BUDGET) {
            Verdict::Linearizable { .. } => return Ok(()),
            Verdict::Violated { report } => report,
            Verdict::Exhausted { key } => {
                format!("the linearizability check ran out of budget on key {key}")
            }
        };
        let report = format!("{what}: {report}");
        let invariant = "linearizable histories";
        Err(Error::Violated { seed: self.seed, step: self.polls, invariant, what: report })
    }

    /// Ends all faults. From now on every request must succeed.
    fn heal(&mut self) {
        self.healed = Some(self.quorum.group.now);
        self.quorum.group.heal();
        self.links.lock().heal();
        self.extra_shards.iter().for_each(|extra_shard| extra_shard.lock().heal());
        for slot in 0..self.slots.len() {
            let machine = self.slots[slot].machine;
            self.thaw(slot, machine);
        }
        self.stage.set(Stage::Healed);
        if !self.extra_shards.is_empty() {
            // Move lock groups while all clients are waiting for locks.
            (0..4).for_each(|_| self.move_random_group());
        }
    }
}
