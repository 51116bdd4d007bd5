//! One cluster schedule: set up the cluster, run the workload under faults, heal, and check.

mod backups;
mod chunk_rows;
mod clients;
mod drill;
mod export;
mod finish;
mod half_failure;
mod history;
mod margin;
mod nemesis;
mod operator;
mod outage;
mod pressure;
mod quiet;
mod read_replica;
mod repository;
mod saved_work;
mod services;
mod setup;
mod slow_links;
mod sparse_fill;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use blockstore::quorum::Quorum;
use fs::{Config, InodeNo};
use lockservice::{Locks, Mode, SessionId, Span};
use parking_lot::Mutex;
use world::{Clock, World};

use self::{operator::OperatorState, read_replica::ReadReplica, services::StopSignal};
use super::{
    Options, Scope,
    check::{disk_history::DiskHistory, foreign, loans},
    coordinators::Coordinators,
    events,
    faults::{Fault, choose},
    features::Features,
    log_capture::LogCapture,
    mount::Mount,
    observers::Observers,
    recorder::Recorder,
    tree::Tree,
};
use crate::{
    Counters, Error, Report,
    runtime::{
        event_queue::EventQueue,
        executor::{ClockSkew, MachineId},
        rng::Rng,
    },
    targets::{
        blocks::{
            authority,
            cluster::{CAPACITY, Cluster as Servers},
            net::NodeAddr,
        },
        locks::check::exclusion,
    },
};

/// The time limit for each step that runs without faults.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(240);
/// The minimum number of task polls in a valid schedule.
const MIN_EVENTS: u64 = 500;
/// The minimum number of fault kinds in a valid schedule.
const MIN_FAULT_KINDS: usize = 3;
/// The maximum number of fault injection rounds.
const MAX_ROUNDS: u64 = 100;
/// The maximum number of task polls in a schedule.
const MAX_POLLS: u64 = 20_000_000;
/// The faults of a schedule with one writer.
const LOAN_FAULTS: [Fault; 5] = [
    Fault::ClientCrash,
    Fault::ClientPause,
    Fault::ClientFromCoordinators,
    Fault::CoordinatorCrash,
    Fault::Delay,
];
/// Task polls between two checks of locks and chain authority. A check costs as much as many polls.
const CHECK_INTERVAL: u64 = 32;

/// A deferred action that ends a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Deferred {
    Start(NodeAddr),
    Thaw(MachineId),
    ThawServer(NodeAddr),
    /// Restores the capacity of a server's disk.
    RestoreCapacity(NodeAddr),
    /// Starts a new client, which may replace the session of a dead one.
    AddClient(Option<u64>),
}

/// A client's number and its mount.
type NumberedMount = (u64, Mount);

/// The state of one simulated run.
pub(super) struct Schedule {
    seed: u64,
    scope: Scope,
    rng: Rng,
    clock: Arc<dyn Clock>,
    features: Features,
    servers: Servers,
    /// The failure domain of each server, including removed ones.
    domains: BTreeMap<NodeAddr, String>,
    operator: OperatorState,
    /// `None` if the coordinators run no services.
    services: Option<StopSignal>,
    /// `None` if they record no history.
    history: Option<Arc<Mutex<history::Seen>>>,
    coordinators: Coordinators,
    recorder: Arc<Mutex<Recorder>>,
    observers: Observers,
    /// The file system settings of new mounts.
    config: Config,
    /// Whether each mount has a caching kernel above it.
    kernel_caches: bool,
    /// Whether one client writes while the others mostly read, which keeps loans in use.
    has_one_writer: bool,
    /// The client that writes in such a schedule.
    writer: u64,
    /// The distance in bytes between the file sectors that the workload writes.
    stride: u64,
    /// The clients that have not been killed.
    mounts: Vec<NumberedMount>,
    /// While no client may start: the arguments of the postponed [`Deferred::AddClient`].
    held_clients: Option<Vec<Option<u64>>>,
    read_replica: Option<ReadReplica>,
    /// The number of clients started so far.
    started: u64,
    tree: Tree,
    /// The fault kinds that this schedule injects.
    faults: Vec<Fault>,
    /// How many more faults may be injected.
    faults_left: u64,
    /// Whether no option limits the faults.
    is_unrestricted: bool,
    /// Servers that are down and waiting for their restart.
    down: BTreeSet<NodeAddr>,
    /// Sessions whose lease has lapsed, and was not renewed since.
    lapsed: BTreeSet<SessionId>,
    deferred: EventQueue<Deferred>,
    /// The number of task polls so far.
    steps: u64,
    /// Whether clocks run at different speeds.
    drift: bool,
    fault_counts: Counters,
    report: Report,
}

impl Schedule {
    pub(super) fn new(seed: u64, scope: Scope, options: &Options) -> Self {
        let mut rng = Rng::new(seed ^ 0xc105);
        let drift = rng.chance(30) && !options.without.contains(&Fault::Drift);
        let features = Features::choose(seed, scope);
        let (servers, copies) = match scope {
            Scope::Cluster if features.quorum == Quorum::FourOfSix => (6, 3),
            Scope::Cluster => (3 + [0, 0, 1, 2][rng.pick(4)], 3),
            Scope::Files => (1, 1),
        };
        let mut servers = Servers::new(rng.fork(), servers, copies, drift);
        let has_one_writer = scope == Scope::Files && seed.is_multiple_of(2);
        let config = random_config(&mut rng);
        let mut clock_rng = rng.fork();
        let skews = || skew(&mut clock_rng, drift);
        let coordinators = Coordinators::new(&mut rng, &mut servers.executor, skews);
        if rng.chance(50) {
            servers.executor.set_delay_percent(rng.between(1, 10));
        }
        let kernel_caches = rng.chance(50);
        let stride = [512, 4608, 20_480][rng.pick(3)];
        let mut faults = choose(&mut rng, scope);
        if has_one_writer {
            // Without crashes, fewer recoveries excuse the loss of an open file.
            faults = LOAN_FAULTS[usize::from(seed % 6 == 2)..].into();
        }
        faults.retain(|fault| !options.without.contains(fault));
        let total_power_loss = [Fault::AllServersPower, Fault::AllPower];
        let blocks = DiskHistory::new(total_power_loss.iter().any(|fault| faults.contains(fault)));
        let observers = Observers::new(&coordinators, blocks, servers.true_clock());
        Self {
            seed,
            scope,
            clock: servers.true_clock(),
            observers,
            features,
            servers,
            domains: BTreeMap::new(),
            operator: OperatorState::default(),
            services: (scope == Scope::Cluster).then(|| StopSignal::new(false)),
            history: features.has_history.then(Arc::default),
            rng,
            coordinators,
            recorder: Arc::new(Mutex::new(Recorder::new(options.lines))),
            config,
            kernel_caches,
            has_one_writer,
            writer: 0,
            stride,
            mounts: Vec::new(),
            held_clients: None,
            read_replica: None,
            started: 0,
            tree: Tree { top: InodeNo::ROOT, dirs: Vec::new() },
            faults,
            faults_left: options.strikes.unwrap_or(u64::MAX),
            is_unrestricted: options.strikes.is_none() && options.without.is_empty(),
            down: BTreeSet::new(),
            lapsed: BTreeSet::new(),
            deferred: EventQueue::default(),
            steps: 0,
            drift,
            fault_counts: Counters::new(),
            report: Report::default(),
        }
    }

    /// Runs the schedule, and checks that its machines are freed: a long run would exhaust the memory.
    pub(super) fn run(self) -> (Result<Report, Error>, Vec<String>) {
        // This returns `Some` for as long as any clock of the executor is alive.
        let running = self.servers.executor.running();
        let (result, trace) = self.run_and_report();
        assert!(result.is_err() || running().is_none(), "a machine outlived its schedule");
        (result, trace)
    }

    fn run_and_report(mut self) -> (Result<Report, Error>, Vec<String>) {
        let end = if self.recorder.lock().is_tracing() {
            let capture = LogCapture {
                clock: Arc::clone(&self.clock),
                running: Box::new(self.servers.executor.running()),
                recorder: Arc::clone(&self.recorder),
            };
            tracing::subscriber::with_default(capture, || self.run_phases())
        } else {
            self.run_phases()
        };
        let mut recorder = self.recorder.lock();
        let mut report = std::mem::take(&mut self.report);
        report.judged.insert(foreign::NAME, recorder.foreign.checks);
        report.judged.append(&mut self.observers.blocks.lock().results.check_counts);
        report.faults = self.all_faults();
        for (what, n) in [
            ("schedules", 1),
            ("events", self.steps),
            ("simulated milliseconds", u64::try_from(self.now().as_millis()).unwrap_or(u64::MAX)),
            ("operations judged", recorder.count()),
            ("reconnections", recorder.reconnections),
            ("forwarded appends", recorder.forwarded_appends),
            ("file-system clients", self.started),
            (events::COMMITS_ON_SIX, self.observers.quorums.lock().commits_on_six),
        ] {
            report.count(what, n);
        }
        report.counts.append(&mut recorder.events);
        for (point, times) in self.servers.executor.injected_delays() {
            report.count(point, times);
        }
        let lines = recorder.take_trace();
        drop(recorder);
        report.add(&self.coordinators.finish());
        (end.map(|()| report), lines)
    }

    fn run_phases(&mut self) -> Result<(), Error> {
        if self.drift {
            self.fault_counts.insert(Fault::Drift.name(), 1);
        }
        self.set_up()?;
        self.add_client(None);
        // A snapshot needs the locks of every mount.
        let starts_with_outages = self.features.has_outages && !self.features.takes_snapshots;
        if starts_with_outages && self.seed.is_multiple_of(2) {
            self.run_long_partition()?;
        }
        for _ in 1..self.rng.between(2, 5) {
            self.add_client(None);
        }
        if starts_with_outages && !self.seed.is_multiple_of(2) {
            self.run_outage()?;
        }
        if self.features.has_operator {
            self.start_operator();
        }
        if self.features.has_read_replica {
            // With the longest bound, the publisher waits for idle mounts.
            let max_lag = [3, 12, 36][self.rng.pick(3)];
            self.start_read_replica(Duration::from_secs(max_lag));
        }
        let backups = self.features.has_backups.then(|| self.start_backups());
        if self.features.has_backups {
            let Self { seed, servers, observers, recorder, .. } = self;
            let (world, commands) =
                repository::commands(*seed, &mut servers.executor, observers, recorder);
            world.spawn("repository commands", commands);
        }
        let (rounds_factor, max_gap) = if self.has_one_writer { (3, 1200) } else { (1, 5000) };
        let min_rounds = self.rng.between(8, 24) * rounds_factor;
        let mut rounds = 0;
        // Add rounds while too few faults have had an effect.
        while rounds < min_rounds || (rounds < MAX_ROUNDS && self.is_too_quiet()) {
            rounds += 1;
            let gap = self.rng.millis(50, max_gap);
            self.run_for(gap)?;
            if self.features.has_reloads && self.rng.chance(40) {
                let time = clients::start_reload(&self.mounts, &mut self.rng);
                self.run_for(time)?;
            }
            self.check_chunk_rows()?;
            self.inject_next_fault();
        }
        if let Some(machine) = backups {
            self.servers.executor.kill(machine);
        }
        self.heal()?;
        self.finish()?;
        if self.features.has_backups {
            drill::run(self)?;
        }
        if self.is_too_quiet() {
            let kinds = self.all_faults().len();
            return Err(Error::Tame { seed: self.seed, events: self.steps, kinds });
        }
        Ok(())
    }

    /// Returns whether an unrestricted schedule has had too few events or fault kinds.
    fn is_too_quiet(&self) -> bool {
        self.is_unrestricted
            && (self.steps < MIN_EVENTS || self.all_faults().len() < MIN_FAULT_KINDS)
    }

    /// Returns the counts of all fault kinds, including message and disk faults.
    fn all_faults(&self) -> Counters {
        let mut all = self.fault_counts.clone();
        for (name, n) in self.servers.fault_counts().named() {
            *all.entry(name).or_default() += n;
        }
        all
    }

    /// Returns the true time.
    fn now(&self) -> Duration {
        self.clock.now().as_duration()
    }

    fn defer(&mut self, time: Duration, action: Deferred) {
        self.deferred.push(self.now() + time, action);
    }

    fn run_deferred(&mut self, action: Deferred) {
        self.log(|| format!("{action:?}"));
        match action {
            Deferred::Start(id) => {
                self.down.remove(&id);
                self.servers.start(id);
            }
            Deferred::Thaw(machine) => self.servers.executor.thaw(machine),
            Deferred::ThawServer(id) => self.servers.thaw(id),
            Deferred::RestoreCapacity(id) => {
                self.servers.disk(id).into_iter().for_each(|disk| disk.resize(CAPACITY));
            }
            Deferred::AddClient(replaces) => self.add_client(replaces),
        }
    }

    /// Runs until `done` holds, and fails after `RECOVERY_TIMEOUT`.
    fn until(&mut self, what: &str, done: impl Fn(&Self) -> bool) -> Result<(), Error> {
        let end = self.now() + RECOVERY_TIMEOUT;
        while !done(self) {
            if self.now() >= end {
                return Err(self
                    .stuck(format!("timed out after {RECOVERY_TIMEOUT:?} waiting until {what}")));
            }
            self.run_for(Duration::from_millis(100))?;
        }
        Ok(())
    }

    /// Runs `task` on a machine, and returns its result.
    fn complete<T: Send + 'static>(
        &mut self,
        what: &str,
        world: &World,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Error> {
        let result = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&result);
        world.spawn("step of the schedule", async move {
            let value = task.await;
            *slot.lock() = Some(value);
        });
        self.until(what, |_| result.lock().is_some())?;
        Ok(result.lock().take().expect("the wait has succeeded"))
    }

    /// Advances the simulation by `time`, checking the invariants throughout.
    fn run_for(&mut self, time: Duration) -> Result<(), Error> {
        let until = self.now() + time;
        loop {
            while self.servers.executor.poll_one() {
                self.steps += 1;
                if self.steps.is_multiple_of(CHECK_INTERVAL) {
                    self.check_authority()?;
                }
                if self.steps > MAX_POLLS {
                    return Err(
                        self.stuck("the schedule exceeded its limit of task polls".to_owned())
                    );
                }
            }
            if let Some(what) = self.recorder.lock().foreign.violation.take() {
                return Err(self.violated(foreign::NAME, what));
            }
            if let Some(what) = self.recorder.lock().stall.take() {
                return Err(self.stuck(what));
            }
            let violation = self.observers.blocks.lock().results.violation.take();
            if let Some((invariant, what)) =
                violation.or_else(|| self.coordinators.take_violation())
            {
                return Err(self.violated(invariant, what));
            }
            if self.supervise() || self.coordinators.advance(&self.servers) {
                continue;
            }
            let next = self.deferred.next_time().into_iter().chain(self.coordinators.due()).min();
            let more = self.servers.executor.advance_to_next(next, until);
            let now = self.now();
            while let Some(action) = self.deferred.pop_due(now) {
                self.run_deferred(action);
            }
            if !more {
                return Ok(());
            }
        }
    }

    /// Acts as a supervisor: restarts servers that exited or lost power, and replaces clients that
    /// have failed permanently. Returns whether there were any.
    fn supervise(&mut self) -> bool {
        self.history.iter().for_each(|seen| seen.lock().down.clone_from(&self.down));
        self.start_services();
        self.start_publisher();
        let powered_off = self.servers.disks().filter(|(_, disk)| disk.is_dead());
        let powered_off: Vec<NodeAddr> = powered_off.map(|(id, _)| id).collect();
        let mut ended = self.servers.ended();
        ended.retain(|id| !powered_off.contains(id));
        let lost = std::mem::take(&mut self.recorder.lock().lost);
        let any = !powered_off.is_empty() || !ended.is_empty() || !lost.is_empty();
        for id in powered_off {
            let (kept_percent, downtime) = (self.rng.between(0, 101), self.rng.millis(5, 4000));
            self.kill_server(id, Some(kept_percent), downtime);
        }
        for id in ended {
            self.log(|| format!("server {id} exited"));
            self.kill_server(id, None, Duration::from_millis(300));
            self.maybe_fail_recovery(id);
        }
        for client in lost {
            self.log(|| format!("client {client} has failed and cannot reconnect"));
            self.kill_client(client, Duration::ZERO);
        }
        self.kill_trapped_recoverer()
            || self.kill_trapped_committer()
            || any
            || self.run_operator_actions()
            || self.poll_recovery()
    }

    fn log(&self, line: impl FnOnce() -> String) {
        self.recorder.lock().log(self.now(), line);
    }

    fn violated(&self, invariant: &'static str, what: String) -> Error {
        Error::Violated { seed: self.seed, step: self.steps, invariant, what }
    }

    fn stuck(&self, what: String) -> Error {
        Error::Stuck { seed: self.seed, step: self.steps, what }
    }

    fn count_check(&mut self, invariant: &'static str) {
        self.report.count_check(invariant);
    }

    /// Counts a check of `invariant`, and fails if there is a violation.
    fn judge(&mut self, invariant: &'static str, violation: Option<String>) -> Result<(), Error> {
        self.count_check(invariant);
        violation.map_or(Ok(()), |what| Err(self.violated(invariant, what)))
    }

    /// Checks B3 and B5, and L1 and L6 for the clients whose leases are valid by their own clocks.
    fn check_authority(&mut self) -> Result<(), Error> {
        match authority::check(&self.servers) {
            Ok(checked) => checked.into_iter().flatten().for_each(|name| self.count_check(name)),
            Err((invariant, what)) => return Err(self.violated(invariant, what)),
        }
        let resumed = outage::count_resumed(&self.mounts, &mut self.lapsed);
        self.report.count(events::RESUMED_SESSIONS, resumed);
        let mut held: Vec<(Span, Mode, u64)> = Vec::new();
        let mut leased = Vec::new();
        for (client, mount) in &self.mounts {
            let running = mount.running.lock();
            let Some(running) = &*running else { continue };
            if mount.world.clock.now() < running.clerk.valid_until() {
                held.extend(running.clerk.all_held().iter().map(|h| (h.span, h.mode, *client)));
                leased.push((Arc::clone(&running.view.fs), Arc::clone(&running.clerk)));
            }
        }
        if loans::check(&leased).map_err(|what| self.violated(loans::NAME, what))? > 0 {
            self.count_check(loans::NAME);
        }
        if held.len() > 1 {
            self.count_check(exclusion::NAME);
        }
        exclusion::conflict(held).map_or(Ok(()), |what| Err(self.violated(exclusion::NAME, what)))
    }

    /// Kills a server and schedules its restart. With `power`, its disk also loses power and keeps
    /// that percentage of the unsynced sectors.
    fn kill_server(&mut self, id: NodeAddr, power: Option<u64>, downtime: Duration) {
        self.log(|| format!("server {id} dies"));
        self.servers.kill(id, power);
        self.down.insert(id);
        self.defer(downtime, Deferred::Start(id));
    }

    /// Drops the pending restart of a server.
    fn cancel_restart(&mut self, id: NodeAddr) {
        self.deferred.retain(|action| *action != Deferred::Start(id));
        self.down.remove(&id);
    }
}

/// Returns the file system settings of a schedule.
fn random_config(rng: &mut Rng) -> Config {
    Config {
        // The smallest cache forces evictions and early write-back.
        cache_bytes: [1 << 20, 8 << 20, 64 << 20][rng.pick(3)],
        log_push_after: rng.millis(5, 5000),
        data_push_after: rng.millis(50, 20_000),
        patience: Duration::from_secs(60),
        ..Config::default()
    }
}

/// Returns a random clock skew. Leases tolerate a drift of 2% between clocks.
fn skew(rng: &mut Rng, drift: bool) -> ClockSkew {
    let fast = if drift { 9_000 - rng.between(0, 18_000).cast_signed() } else { 0 };
    ClockSkew { offset: rng.millis(0, 100_000), fast }
}
