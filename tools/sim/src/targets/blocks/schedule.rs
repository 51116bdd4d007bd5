//! One block store schedule: clients that write, read, discard and flush a few sectors under
//! faults.
//!
//! After enough events all faults are healed, and every chain must return to full strength. Then
//! all sectors are read again, the replicas are compared, and the history is checked for
//! linearizability.

mod checks;
mod coordinators;
mod nemesis;
pub(super) mod room;
pub(super) mod snapshots;
mod worker;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use blockstore::{Offset, VirtualDisk, client::Client, map::MAIN};
use parking_lot::Mutex;
use world::Clock;

use super::{
    Options,
    cluster::{CAPACITY, Cluster, LEASE},
    faults::{Fault, choose},
    history::{self, History, OpId, Value},
    net::{Dialer, NodeAddr},
};
use crate::{
    Error, Report,
    runtime::{event_queue::EventQueue, rng::Rng, simulation::Trace},
};
use coordinators::CoordinatorMachine;
use snapshots::{OWN_VOLUME, Snapshotter};
use worker::Worker;

/// The minimum number of task polls in a valid schedule.
const MIN_EVENTS: u64 = 500;
/// The minimum number of fault kinds in a valid schedule.
const MIN_FAULT_KINDS: usize = 3;
/// The maximum number of fault injection rounds.
const MAX_ROUNDS: u64 = 120;
/// The time limit for recovery after healing, and for the final reads.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(240);
/// The maximum number of task polls in a schedule.
const MAX_POLLS: u64 = 3_000_000;

/// The network address of the first client that takes snapshots.
const SNAPSHOTTERS: NodeAddr = 950;

/// The state that a schedule shares with its clients.
#[derive(Default)]
struct Shared {
    history: History,
    /// The id of the last write.
    value: Value,
    /// Whether all servers may lose power at once, and with it unflushed writes.
    lossy: bool,
    stop: bool,
    /// The number of client operations in flight.
    in_flight: u64,
    report: Report,
    /// The first violation: the invariant's name and the details.
    violation: Option<(&'static str, String)>,
    /// The writes acknowledged during the current poll.
    acknowledged: Vec<(OpId, Value)>,
    trace: Trace,
}

impl Shared {
    fn count_check(&mut self, invariant: &'static str) {
        self.report.count_check(invariant);
    }

    fn report_violation(&mut self, invariant: &'static str, what: String) {
        self.violation.get_or_insert((invariant, what));
    }

    fn log(&mut self, now: Duration, line: impl FnOnce() -> String) {
        self.trace.log_at(now, line);
    }
}

type Handle = Arc<Mutex<Option<Arc<Client>>>>;

/// A client of the virtual disk, standing in for a mount.
struct Session {
    number: u64,
    disk: Handle,
}

/// A deferred action that ends a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Deferred {
    Start(NodeAddr),
    Thaw(NodeAddr),
    RestoreCapacity(NodeAddr),
    StartCoordinator(usize),
    ThawCoordinator(usize),
}

/// The state of one simulated run.
pub(super) struct Schedule {
    seed: u64,
    rng: Rng,
    clock: Arc<dyn Clock>,
    cluster: Cluster,
    coordinators: Vec<CoordinatorMachine>,
    shared: Arc<Mutex<Shared>>,
    sessions: Vec<Session>,
    last_session: u64,
    /// The fault kinds that this schedule injects.
    faults: Vec<Fault>,
    /// Message faults, which always have an effect. They are used if too few other faults did.
    fallback_faults: Vec<Fault>,
    /// How many more faults may be injected.
    faults_left: u64,
    /// Whether the number of faults is unlimited.
    is_unrestricted: bool,
    /// The number of task polls so far.
    steps: u64,
    /// Whether all servers may lose power at once, and with it unflushed writes.
    lossy: bool,
    deferred: EventQueue<Deferred>,
    /// The lowest replica count that the volume has had or was asked to have.
    copies: u64,
    /// Servers that are being drained.
    draining: BTreeSet<NodeAddr>,
    /// Servers that have been removed and powered off.
    removed: Vec<NodeAddr>,
    /// Servers that are shutting down cleanly.
    stopping: BTreeSet<NodeAddr>,
    /// The time of the last fault or recovery. Leases can still expire for a while after it.
    last_disturbance: Duration,
    /// Servers that the map has removed but that are still running.
    removed_from_map: Arc<Mutex<Vec<NodeAddr>>>,
}

impl Schedule {
    pub(super) fn new(seed: u64, options: &Options) -> Self {
        let mut rng = Rng::new(seed ^ 0xb10c);
        let copies = [3, 3, 3, 2][rng.pick(4)];
        let servers = copies + [0, 0, 1, 2][rng.pick(4)];
        let drift = rng.chance(30) && !options.without.contains(&Fault::Drift);
        let lossy = rng.chance(25) && !options.without.contains(&Fault::PowerLossOfAll);
        let mut cluster = Cluster::new(rng.fork(), servers, copies as u8, drift);
        if drift {
            cluster.fault_counts().add(Fault::Drift);
        }
        let mut faults = choose(&mut rng, lossy);
        let mut fallback_faults = vec![Fault::Loss, Fault::Delay, Fault::Duplicate];
        for some in [&mut faults, &mut fallback_faults] {
            some.retain(|fault| !options.without.contains(fault));
        }
        let trace = Trace::new(options.lines);
        let shared = Shared { trace, lossy, ..Shared::default() };
        Self {
            seed,
            rng,
            clock: cluster.true_clock(),
            cluster,
            coordinators: Vec::new(),
            shared: Arc::new(Mutex::new(shared)),
            sessions: Vec::new(),
            last_session: 0,
            faults,
            fallback_faults,
            faults_left: options.strikes.unwrap_or(u64::MAX),
            is_unrestricted: options.strikes.is_none(),
            steps: 0,
            lossy,
            deferred: EventQueue::default(),
            copies,
            draining: BTreeSet::new(),
            removed: Vec::new(),
            stopping: BTreeSet::new(),
            last_disturbance: Duration::ZERO,
            removed_from_map: Arc::default(),
        }
    }

    /// Runs the schedule, and checks that its machines are freed: a long run would exhaust the memory.
    pub(super) fn run(self) -> (Result<Report, Error>, Vec<String>) {
        // This returns `Some` for as long as any clock of the executor is alive.
        let running = self.cluster.executor.running();
        let (result, trace) = self.run_and_report();
        assert!(result.is_err() || running().is_none(), "a machine outlived its schedule");
        (result, trace)
    }

    fn run_and_report(mut self) -> (Result<Report, Error>, Vec<String>) {
        let end = self.run_phases();
        let mut shared = self.shared.lock();
        let lines = shared.trace.take();
        let mut report = std::mem::take(&mut shared.report);
        drop(shared);
        report.count("schedules", 1);
        report.count("with power loss of all", u64::from(self.lossy));
        report.count("events", self.steps);
        report.faults = self.cluster.fault_counts().named();
        (end.map(|()| report), lines)
    }

    fn run_phases(&mut self) -> Result<(), Error> {
        self.start_coordinators();
        for id in self.cluster.servers() {
            self.cluster.start(id);
        }
        for _ in 0..self.rng.between(2, 4) {
            self.add_session();
        }
        if self.has_snapshots() {
            self.add_snapshotters();
        }
        let min_rounds = self.rng.between(8, 20);
        let mut rounds = 0;
        // Add rounds while too few faults have had an effect.
        while rounds < min_rounds || (rounds < MAX_ROUNDS && self.is_too_quiet()) {
            rounds += 1;
            let gap = self.rng.millis(20, 1500);
            self.run_for(gap)?;
            match self.fallback_faults.last() {
                Some(fault) if rounds > min_rounds => self.inject_fallback_fault(*fault),
                _ => self.inject_next_fault(),
            }
        }
        self.heal()?;
        self.finish()?;
        if self.is_unrestricted && self.is_too_quiet() {
            let kinds = self.cluster.fault_counts().kinds();
            return Err(Error::Tame { seed: self.seed, events: self.steps, kinds });
        }
        self.copy_to_small_disks()
    }

    /// Every fourth schedule has snapshots.
    const fn has_snapshots(&self) -> bool {
        self.seed % 4 == 1
    }

    fn add_snapshotters(&mut self) {
        for (local, volume) in (SNAPSHOTTERS..).zip([MAIN, OWN_VOLUME]) {
            let (world, net) = (self.cluster.helper_machine(), self.cluster.net.clone());
            let snapshotter = Snapshotter {
                clock: Arc::clone(&self.clock),
                shared: Arc::clone(&self.shared),
                map: self.cluster.map_client(local, &world),
                dial: Arc::new(Dialer { net, local, world: world.clone() }),
                rng: self.rng.fork(),
                world: world.clone(),
                volume,
            };
            world.spawn("snapshots", snapshotter.work());
        }
    }

    fn is_too_quiet(&self) -> bool {
        self.steps < MIN_EVENTS || self.cluster.fault_counts().kinds() < MIN_FAULT_KINDS
    }

    /// Advances the simulation by `time`, and checks the invariants after every poll.
    fn run_for(&mut self, time: Duration) -> Result<(), Error> {
        let until = self.now() + time;
        loop {
            while self.cluster.executor.poll_one() {
                self.check()?;
            }
            self.check_authority()?;
            if self.supervise() || self.cluster.map_group.update_roles(self.clock.now()) {
                continue;
            }
            let more = self.cluster.executor.advance_to_next(self.deferred.next_time(), until);
            let now = self.now();
            while let Some(action) = self.deferred.pop_due(now) {
                self.run_deferred(action);
            }
            if !more {
                return Ok(());
            }
        }
    }

    fn defer(&mut self, time: Duration, action: Deferred) {
        self.deferred.push(self.now() + time, action);
    }

    fn run_deferred(&mut self, action: Deferred) {
        self.log(|| format!("{action:?}"));
        self.last_disturbance = self.now();
        match action {
            Deferred::Start(id) if self.removed.contains(&id) => {}
            Deferred::Start(id) => self.cluster.start(id),
            Deferred::Thaw(id) => self.cluster.thaw(id),
            Deferred::RestoreCapacity(id) => {
                if let Some(disk) = self.cluster.disk(id) {
                    disk.resize(CAPACITY);
                }
            }
            Deferred::StartCoordinator(member_index) => self.start_coordinator(member_index),
            Deferred::ThawCoordinator(member_index) => self.thaw_coordinator(member_index),
        }
    }

    /// Kills the servers that exited or lost power, and schedules their restart. Returns whether
    /// there were any.
    fn supervise(&mut self) -> bool {
        let dead: Vec<NodeAddr> =
            self.cluster.disks().filter(|(_, disk)| disk.is_dead()).map(|(id, _)| id).collect();
        let mut ended = self.cluster.ended();
        ended.retain(|id| !dead.contains(id));
        let any = !dead.is_empty() || !ended.is_empty();
        for id in dead {
            self.cluster.fault_counts().add(Fault::PowerCut);
            let kept_percent = self.rng.between(0, 101);
            self.crash_server(id, Some(kept_percent));
        }
        for id in ended {
            self.crash_server(id, None);
        }
        self.count_disk_faults();
        self.power_off_removed();
        any
    }

    /// Returns the true time.
    fn now(&self) -> Duration {
        now(&*self.clock)
    }

    fn log(&self, line: impl FnOnce() -> String) {
        self.shared.lock().log(self.now(), line);
    }

    fn violated(&self, invariant: &'static str, what: String) -> Error {
        Error::Violated { seed: self.seed, step: self.steps, invariant, what }
    }

    fn stuck(&self, what: String) -> Error {
        Error::Stuck { seed: self.seed, step: self.steps, what }
    }

    /// Starts a client with a new session. Its workers run until it is fenced or the schedule stops
    /// them.
    fn add_session(&mut self) -> Handle {
        // Session numbers are never reused.
        self.last_session += 1;
        let number = self.last_session;
        let disk = Handle::default();
        let world = self.cluster.open(1000 + number, number, Arc::clone(&disk));
        for _ in 0..self.rng.between(1, 3) {
            let worker = Worker {
                session: number,
                world: world.clone(),
                clock: Arc::clone(&self.clock),
                shared: Arc::clone(&self.shared),
                disk: Arc::clone(&disk),
                rng: self.rng.fork(),
                lossy: self.lossy,
            };
            world.spawn("worker", worker.work());
        }
        self.sessions.push(Session { number, disk: Arc::clone(&disk) });
        disk
    }

    /// Ends all faults and waits until the clients are idle and all chains are healthy.
    fn heal(&mut self) -> Result<(), Error> {
        self.log(|| "all faults healed".to_owned());
        self.cluster.net.heal();
        self.cluster.map_group.heal();
        for id in self.cluster.servers() {
            self.cluster.thaw(id);
            self.cluster.slow_down(id, 0);
            self.run_deferred(Deferred::RestoreCapacity(id));
        }
        self.cluster.disks().for_each(|(_, disk)| disk.disarm());
        let done =
            |action: &Deferred| matches!(action, Deferred::Thaw(_) | Deferred::RestoreCapacity(_));
        for action in self.deferred.drain().filter(|action| !done(action)) {
            self.defer(Duration::ZERO, action);
        }
        self.shared.lock().stop = true;
        let end = self.now() + RECOVERY_TIMEOUT;
        loop {
            self.run_for(LEASE)?;
            let in_flight = self.shared.lock().in_flight;
            let up = self.all_running();
            if in_flight == 0 && up && self.cluster.is_healthy() {
                return Ok(());
            }
            if self.now() > end {
                let map_view = self.cluster.map_view();
                let what = format!(
                    "{in_flight} operations in flight, all servers running: {up}, {map_view:?}"
                );
                return Err(self.stuck(what));
            }
        }
    }

    fn all_running(&self) -> bool {
        let servers = self.cluster.servers();
        servers.iter().all(|id| self.removed.contains(id) || self.cluster.is_running(*id))
    }

    /// Reads all sectors again, compares the replicas, and checks the history.
    fn finish(&mut self) -> Result<(), Error> {
        let sectors = self.shared.lock().history.sectors();
        let disk = self.add_session();
        self.run_for(Duration::from_secs(1))?;
        let Some(disk) = disk.lock().clone() else {
            return Err(self.stuck("the final reader cannot open the disk".to_owned()));
        };
        let (shared, clock) = (Arc::clone(&self.shared), Arc::clone(&self.clock));
        let fault_counts = self.cluster.fault_counts();
        let corrupted = fault_counts.has(Fault::BitRot) || fault_counts.has(Fault::Misdirected);
        shared.lock().in_flight += 1;
        self.cluster.helper_machine().spawn("last", async move {
            for sector in sectors {
                let began = now(&*clock);
                let read = disk.read(Offset(sector), 512).await;
                let (shared, now) = (&mut shared.lock(), now(&*clock));
                match read {
                    Ok(bytes) => worker::check_strong_read(shared, 0, sector, (began, now), &bytes),
                    Err(_) if corrupted => shared.count_check(history::CHECKSUMS),
                    Err(error) => {
                        shared.report_violation(
                            history::CHECKSUMS,
                            format!("{}: {error}", at(sector)),
                        );
                    }
                }
            }
            shared.lock().in_flight -= 1;
        });
        let end = self.now() + RECOVERY_TIMEOUT;
        while self.shared.lock().in_flight != 0 {
            self.run_for(LEASE)?;
            if self.now() > end {
                return Err(self.stuck("the final reads timed out".to_owned()));
            }
        }
        self.compare_replicas()?;
        if self.has_snapshots() {
            self.check_collected()?;
        }
        self.check_history()
    }
}

/// Returns the reading of `clock` as a duration.
fn now(clock: &dyn Clock) -> Duration {
    Duration::from_nanos(clock.now().0)
}

/// Formats a sector for error messages.
fn at(sector: u64) -> String {
    format!("sector at {sector}")
}
