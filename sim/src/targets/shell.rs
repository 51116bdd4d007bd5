//! The shell of the lock service under one seed: clerks and their server speak through the real `wire` and tonic, with all
//! their timers, windows and reconnects, over sockets of a network that [`turmoil`] simulates. It cuts hosts off, one way or
//! both, holds back what is on its way, is slow, and kills the server, whose table outlives it as if it were
//! replicated.
//!
//! What consensus, disks and file systems do is simulated elsewhere, without sockets. tokio and hyper keep some state of
//! their own in a process, so each schedule deserves one to itself: the binary sees to that.

mod client;
mod host;

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc, time::Duration};

use lockservice::{Clerk, Locks as _, Mode, Server, Span, engine::Direct, server};
use parking_lot::Mutex;
use wire::{ClusterId, Identity, NodeId, Role};
use world::Address;

use crate::{
    Error, Report, Simulation, Tally,
    runtime::event_queue::Agenda,
    runtime::rng::Dice,
    runtime::simulation::{self, Lines},
    targets::locks::check::exclusion::conflict,
};

/// How to run a schedule.
pub type Options = simulation::Options<Fault>;

/// What must hold while clients use their locks.
pub const EXCLUSION: &str = "L1 no conflicting locks";

const SERVER: &str = "coordinator";
const PORT: u16 = 7000;
const CLUSTER: ClusterId = ClusterId(7);
/// The lease of sessions.
const LEASE: Duration = Duration::from_secs(4);
/// Hosts run for so long in turn.
const TICK: Duration = Duration::from_millis(2);
/// How long a schedule has faults, and how long everybody may take when these are over.
const TROUBLE: Duration = Duration::from_secs(40);
const PATIENCE: Duration = Duration::from_secs(120);

/// The simulation of the shell.
pub struct Shell;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A client and the server do not hear each other. What was sent meanwhile is lost, and with it the connection.
    Partition,
    /// One of them does not hear the other.
    OneWay,
    /// Nothing arrives for a while, and then everything.
    Hold,
    /// Messages take long.
    Slow,
    /// The server is killed, and begins again.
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
        let lines = schedule.shared.lock().lines.take();
        (end.map(|()| schedule.report()), lines)
    }
}

/// What hosts and the schedule share.
#[derive(Default)]
struct Shared {
    /// The session of each client that has one.
    clerks: BTreeMap<u64, Arc<Clerk>>,
    /// No more faults: each client takes every lock once more, and ends.
    healed: bool,
    counts: Tally,
    lines: Lines,
}

impl Shared {
    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }
}

/// What ends a fault.
enum Later {
    Mend(String),
    Begin,
}

struct Schedule {
    seed: u64,
    dice: Dice,
    sim: turmoil::Sim<'static>,
    clients: Vec<String>,
    faults: Vec<Fault>,
    strikes: u64,
    later: Agenda<Later>,
    shared: Arc<Mutex<Shared>>,
    struck: Tally,
    judged: u64,
}

impl Schedule {
    fn new(seed: u64, options: &Options) -> Self {
        let mut dice = Dice::new(seed ^ 0x5e11);
        let mut sim = turmoil::Builder::new()
            .rng_seed(dice.roll())
            .simulation_duration(TROUBLE + PATIENCE * 2)
            .tick_duration(TICK)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(dice.millis(4, 40))
            .tcp_capacity(1 << 16)
            .build();
        let shared = Arc::new(Mutex::new(Shared::default()));
        shared.lock().lines = Lines::new(options.lines);
        let (engine, chances) = (Arc::<Direct>::default(), Mutex::new(dice.fork()));
        sim.host(SERVER, move || serve(Arc::clone(&engine), chances.lock().fork()));
        let mut clients = Vec::new();
        for number in 1..=dice.between(2, 5) {
            let name = format!("client-{number}");
            sim.client(name.clone(), client::run(number, dice.fork(), Arc::clone(&shared)));
            clients.push(name);
        }
        let mut faults = Fault::ALL.to_vec();
        faults.retain(|fault| !options.without.contains(fault));
        Self {
            seed,
            sim,
            clients,
            faults,
            strikes: options.strikes.unwrap_or(u64::MAX),
            later: Agenda::default(),
            shared,
            struck: Tally::new(),
            judged: 0,
            dice,
        }
    }

    fn run(&mut self) -> Result<(), Error> {
        let mut next = self.dice.millis(200, 2_000);
        loop {
            let now = self.sim.elapsed();
            while let Some(what) = self.later.due(now) {
                self.end(&what);
            }
            if now >= TROUBLE && !self.shared.lock().healed {
                self.say("all is healed");
                self.later.take().for_each(|what| self.end(&what));
                self.shared.lock().healed = true;
            } else if now >= next && now < TROUBLE {
                self.strike();
                next = now + self.dice.millis(100, 4_000);
            }
            match self.sim.step() {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) => return Err(self.stuck(error.to_string())),
            }
            self.judge()?;
            if now > TROUBLE + PATIENCE {
                return Err(self.stuck("not every client has got every lock".to_owned()));
            }
        }
    }

    fn strike(&mut self) {
        if self.strikes == 0 || self.faults.is_empty() {
            return;
        }
        self.strikes -= 1;
        let fault = self.faults[self.dice.pick(self.faults.len())];
        let client = self.clients[self.dice.pick(self.clients.len())].clone();
        // Half of them longer than a lease may last.
        let most = if self.dice.chance(50) { 10_000 } else { 900 };
        let until = self.sim.elapsed() + self.dice.millis(20, most);
        self.say(&format!("{}: {client}, until {until:?}", fault.name()));
        *self.struck.entry(fault.name()).or_default() += 1;
        match fault {
            Fault::Partition => self.sim.partition(client.as_str(), SERVER),
            Fault::OneWay if self.dice.chance(50) => {
                self.sim.partition_oneway(client.as_str(), SERVER);
            }
            Fault::OneWay => self.sim.partition_oneway(SERVER, client.as_str()),
            Fault::Hold => self.sim.hold(client.as_str(), SERVER),
            Fault::Slow => {
                let takes = self.dice.millis(20, 700);
                self.sim.set_link_latency(client.as_str(), SERVER, takes);
            }
            Fault::Crash => {
                if self.sim.is_host_running(SERVER) {
                    self.sim.crash(SERVER);
                    self.later.put(until, Later::Begin);
                }
                return;
            }
        }
        self.later.put(until, Later::Mend(client));
    }

    fn end(&mut self, what: &Later) {
        match what {
            Later::Mend(client) => {
                self.sim.repair(client.as_str(), SERVER);
                self.sim.release(client.as_str(), SERVER);
                self.sim.set_link_latency(client.as_str(), SERVER, Duration::from_millis(5));
            }
            Later::Begin => self.sim.bounce(SERVER),
        }
    }

    /// L1, as far as clients may use what they hold.
    fn judge(&mut self) -> Result<(), Error> {
        let now = host::at(self.sim.elapsed());
        let clerks = self.shared.lock().clerks.clone();
        let valid = clerks.iter().filter(|(_, clerk)| now < clerk.valid_until());
        let held: Vec<(Span, Mode, u64)> = valid
            .flat_map(|(client, clerk)| {
                clerk.all_held().into_iter().map(|held| (held.span, held.mode, *client))
            })
            .collect();
        self.judged += u64::from(held.len() > 1);
        let step = self.sim.elapsed().as_millis() as u64;
        conflict(held).map_or(Ok(()), |what| {
            Err(Error::Violated { seed: self.seed, step, invariant: EXCLUSION, what })
        })
    }

    fn say(&self, what: &str) {
        self.shared.lock().lines.say_at(self.sim.elapsed(), || what.to_owned());
    }

    fn stuck(&self, what: String) -> Error {
        Error::Stuck { seed: self.seed, step: self.sim.elapsed().as_millis() as u64, what }
    }

    fn report(&self) -> Report {
        let (counts, faults) = (self.shared.lock().counts.clone(), self.struck.clone());
        let judged = Tally::from([(EXCLUSION, self.judged)]);
        let mut report = Report { counts, faults, judged };
        report.count("schedules", 1);
        report.count("simulated milliseconds", self.sim.elapsed().as_millis() as u64);
        report
    }
}

/// The lock server's process.
async fn serve(engine: Arc<Direct>, dice: Dice) -> turmoil::Result {
    let world = host::world(dice);
    let server = Server::start(world.clone(), engine as _, server::Config { lease: LEASE });
    let me = Identity::new(CLUSTER, NodeId(1), Role::Coordinator);
    let address = Address::Tcp((Ipv4Addr::UNSPECIFIED, PORT).into());
    let _serving = wire::Server::new(&world, me)
        .service(lockservice::adapter(&world, server))
        .serve(&address)
        .await?;
    std::future::pending().await
}
