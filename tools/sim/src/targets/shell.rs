//! Simulates the lock service's RPC layer.
//!
//! Clerks and a server communicate through the production `wire` crate and tonic, including their
//! timers, flow control and reconnects, over a network that [`turmoil`] simulates. Faults partition
//! hosts in one or both directions, hold or slow messages, and kill the server. The lock table
//! survives the server, as if it were replicated.
//!
//! tokio and hyper keep process-wide state, so the binary runs each schedule in its own process.

mod client;
mod host;

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc, time::Duration};

use lockservice::{Clerk, Locks as _, Mode, Server, Span, engine::InMemory, server};
use parking_lot::Mutex;
use wire::{ClusterId, Identity, NodeId, Role};
use world::Address;

use crate::{
    Counters, Error, Report, Simulation,
    runtime::{
        event_queue::EventQueue,
        rng::Rng,
        simulation::{self, Trace},
    },
    targets::locks::check::exclusion::conflict,
};

/// Options for one schedule.
pub type Options = simulation::Options<Fault>;

/// The name of the only invariant that this target checks.
pub const EXCLUSION: &str = "L1 no conflicting locks";

const SERVER: &str = "coordinator";
const PORT: u16 = 7000;
const CLUSTER: ClusterId = ClusterId(7);
/// The session lease.
const LEASE: Duration = Duration::from_secs(4);
/// The simulated time by which each step advances the hosts.
const TICK: Duration = Duration::from_millis(2);
/// The length of the fault phase.
const FAULT_PHASE: Duration = Duration::from_secs(40);
/// The time limit for progress after healing.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// The simulation of the RPC layer.
pub struct Shell;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A client and the server cannot reach each other. Messages are lost, which breaks the
    /// connection.
    Partition,
    /// A link drops messages in one direction only.
    OneWay,
    /// Messages are held for a while and then all delivered.
    Hold,
    /// A link has high latency.
    Slow,
    /// The server is killed and restarts deferred.
    Crash,
}

impl Fault {
    const ALL: [Self; 5] = [Self::Partition, Self::OneWay, Self::Hold, Self::Slow, Self::Crash];

    fn name(self) -> &'static str {
        match self {
            Self::Partition => "partition",
            Self::OneWay => "one-way partition",
            Self::Hold => "everything late",
            Self::Slow => "slow link",
            Self::Crash => "server crash",
        }
    }
}

impl Simulation for Shell {
    const NAME: &'static str = "shell";
    type Fault = Fault;

    fn faults() -> Vec<(&'static str, Fault)> {
        Fault::ALL.into_iter().map(|fault| (fault.name(), fault)).collect()
    }

    fn trace(seed: u64, options: &Options) -> (Result<Report, Error>, Vec<String>) {
        let mut schedule = Schedule::new(seed, options);
        let end = schedule.run();
        let lines = schedule.shared.lock().trace.take();
        (end.map(|()| schedule.report()), lines)
    }
}

/// The state that the hosts share with the schedule.
#[derive(Default)]
struct Shared {
    /// The clerk of each client that has a session.
    clerks: BTreeMap<u64, Arc<Clerk>>,
    /// Set when the faults end. Each client then acquires every lock once and exits.
    healed: bool,
    counts: Counters,
    trace: Trace,
}

impl Shared {
    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }
}

/// A deferred action that ends a fault.
enum Deferred {
    RepairLink(String),
    RestartServer,
}

struct Schedule {
    seed: u64,
    rng: Rng,
    sim: turmoil::Sim<'static>,
    clients: Vec<String>,
    /// The fault kinds that this schedule injects.
    faults: Vec<Fault>,
    faults_left: u64,
    deferred: EventQueue<Deferred>,
    shared: Arc<Mutex<Shared>>,
    fault_counts: Counters,
    checks: u64,
}

impl Schedule {
    fn new(seed: u64, options: &Options) -> Self {
        let mut rng = Rng::new(seed ^ 0x5e11);
        let mut sim = turmoil::Builder::new()
            .rng_seed(rng.next_u64())
            .simulation_duration(FAULT_PHASE + RECOVERY_TIMEOUT * 2)
            .tick_duration(TICK)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(rng.millis(4, 40))
            .tcp_capacity(1 << 16)
            .build();
        let shared = Arc::new(Mutex::new(Shared::default()));
        shared.lock().trace = Trace::new(options.lines);
        let (engine, server_rng) = (Arc::<InMemory>::default(), Mutex::new(rng.fork()));
        sim.host(SERVER, move || serve(Arc::clone(&engine), server_rng.lock().fork()));
        let mut clients = Vec::new();
        for number in 1..=rng.between(2, 5) {
            let name = format!("client-{number}");
            sim.client(name.clone(), client::run(number, rng.fork(), Arc::clone(&shared)));
            clients.push(name);
        }
        let mut faults = Fault::ALL.to_vec();
        faults.retain(|fault| !options.without.contains(fault));
        Self {
            seed,
            sim,
            clients,
            faults,
            faults_left: options.strikes.unwrap_or(u64::MAX),
            deferred: EventQueue::default(),
            shared,
            fault_counts: Counters::new(),
            checks: 0,
            rng,
        }
    }

    fn run(&mut self) -> Result<(), Error> {
        let mut next = self.rng.millis(200, 2_000);
        loop {
            let now = self.sim.elapsed();
            while let Some(action) = self.deferred.pop_due(now) {
                self.end(&action);
            }
            if now >= FAULT_PHASE && !self.shared.lock().healed {
                self.log("all faults healed");
                self.deferred.drain().for_each(|action| self.end(&action));
                self.shared.lock().healed = true;
            } else if now >= next && now < FAULT_PHASE {
                self.inject_next_fault();
                next = now + self.rng.millis(100, 4_000);
            }
            match self.sim.step() {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) => return Err(self.stuck(error.to_string())),
            }
            self.check_exclusion()?;
            if now > FAULT_PHASE + RECOVERY_TIMEOUT {
                return Err(self.stuck("not every client has acquired every lock".to_owned()));
            }
        }
    }

    fn inject_next_fault(&mut self) {
        if self.faults_left == 0 || self.faults.is_empty() {
            return;
        }
        self.faults_left -= 1;
        let fault = self.faults[self.rng.pick(self.faults.len())];
        let client = self.clients[self.rng.pick(self.clients.len())].clone();
        // Half of the faults can outlast a lease.
        let max_millis = if self.rng.chance(50) { 10_000 } else { 900 };
        let until = self.sim.elapsed() + self.rng.millis(20, max_millis);
        self.log(&format!("{}: {client}, until {until:?}", fault.name()));
        *self.fault_counts.entry(fault.name()).or_default() += 1;
        match fault {
            Fault::Partition => self.sim.partition(client.as_str(), SERVER),
            Fault::OneWay if self.rng.chance(50) => {
                self.sim.partition_oneway(client.as_str(), SERVER);
            }
            Fault::OneWay => self.sim.partition_oneway(SERVER, client.as_str()),
            Fault::Hold => self.sim.hold(client.as_str(), SERVER),
            Fault::Slow => {
                let latency = self.rng.millis(20, 700);
                self.sim.set_link_latency(client.as_str(), SERVER, latency);
            }
            Fault::Crash => {
                if self.sim.is_host_running(SERVER) {
                    self.sim.crash(SERVER);
                    self.deferred.push(until, Deferred::RestartServer);
                }
                return;
            }
        }
        self.deferred.push(until, Deferred::RepairLink(client));
    }

    fn end(&mut self, action: &Deferred) {
        match action {
            Deferred::RepairLink(client) => {
                self.sim.repair(client.as_str(), SERVER);
                self.sim.release(client.as_str(), SERVER);
                self.sim.set_link_latency(client.as_str(), SERVER, Duration::from_millis(5));
            }
            Deferred::RestartServer => self.sim.bounce(SERVER),
        }
    }

    /// Checks L1 for the clients whose leases are valid.
    fn check_exclusion(&mut self) -> Result<(), Error> {
        let now = host::at(self.sim.elapsed());
        let clerks = self.shared.lock().clerks.clone();
        let valid = clerks.iter().filter(|(_, clerk)| now < clerk.valid_until());
        let held: Vec<(Span, Mode, u64)> = valid
            .flat_map(|(client, clerk)| {
                clerk.all_held().into_iter().map(|held| (held.span, held.mode, *client))
            })
            .collect();
        self.checks += u64::from(held.len() > 1);
        let step = self.sim.elapsed().as_millis() as u64;
        conflict(held).map_or(Ok(()), |what| {
            Err(Error::Violated { seed: self.seed, step, invariant: EXCLUSION, what })
        })
    }

    fn log(&self, what: &str) {
        self.shared.lock().trace.log_at(self.sim.elapsed(), || what.to_owned());
    }

    fn stuck(&self, what: String) -> Error {
        Error::Stuck { seed: self.seed, step: self.sim.elapsed().as_millis() as u64, what }
    }

    fn report(&self) -> Report {
        let (counts, faults) = (self.shared.lock().counts.clone(), self.fault_counts.clone());
        let judged = Counters::from([(EXCLUSION, self.checks)]);
        let mut report = Report { counts, faults, judged };
        report.count("schedules", 1);
        report.count("simulated milliseconds", self.sim.elapsed().as_millis() as u64);
        report
    }
}

/// The main function of the lock server's host.
async fn serve(engine: Arc<InMemory>, rng: Rng) -> turmoil::Result {
    let world = host::world(rng);
    let server = Server::start(world.clone(), engine as _, server::Config { lease: LEASE });
    let me = Identity::new(CLUSTER, NodeId(1), Role::Coordinator);
    let address = Address::Tcp((Ipv4Addr::UNSPECIFIED, PORT).into());
    let _serving = wire::Server::new(&world, me)
        .service(lockservice::adapter(&world, server, Arc::new(|_| None)))
        .serve(&address)
        .await?;
    std::future::pending().await
}
