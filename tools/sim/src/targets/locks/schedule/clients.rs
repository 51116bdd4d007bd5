//! The clients of a schedule. Each client slot runs one session after another.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use lockservice::{Error, Router, Service, SessionId, clerk, message::Kind};
use parking_lot::Mutex;
use world::{Time, World};

use super::{Actor, LEASE, Schedule, coordinators::skew};
use crate::{
    runtime::executor::MachineId,
    targets::locks::{
        net::Connection,
        process::Launcher,
        workload::{SharedStage, Stage, Worker},
    },
};

/// The number of concurrent operations per client.
const WORKERS: usize = 2;
/// For how long the service keeps a client's silent session; `None` if it ends with its lease. The
/// longest one outlasts the schedule, so only a demand for its locks can end it.
const RETENTIONS: [Option<Duration>; 5] =
    [None, None, Some(Duration::ZERO), Some(LEASE), Some(Duration::from_secs(3600))];

/// The state that a client's task reports to the schedule.
#[derive(Default)]
struct ClientStatus {
    sessions: Arc<Mutex<Vec<SessionId>>>,
    ended: Option<Error>,
}

/// One client slot and its current process.
pub(super) struct ClientSlot {
    pub(super) machine: MachineId,
    status: Arc<Mutex<ClientStatus>>,
    /// For each worker, the last stage in which it acquired every lock.
    completed: Vec<Arc<SharedStage>>,
    pub(super) alive: bool,
    pub(super) frozen: bool,
}

impl ClientSlot {
    /// Returns whether every worker has acquired every lock in `stage`.
    pub(super) fn has_completed(&self, stage: Stage) -> bool {
        self.completed.iter().all(|completed| completed.get() >= stage)
    }
}

impl Schedule {
    /// Adds a slot and starts its client.
    pub(super) fn add_client(&mut self) {
        let slot = self.slots.len();
        let client = self.start_client(slot);
        self.slots.push(client);
    }

    /// Starts a new client in a slot whose client has ended.
    pub(super) fn replace_client(&mut self, slot: usize) {
        if !self.slots[slot].alive {
            self.slots[slot] = self.start_client(slot);
            self.checker.lock().count("clients that came back");
        }
    }

    /// Returns a router to all coordinators for the client with index `slot`.
    pub(super) fn router(&self, slot: usize, world: &World) -> Arc<Router> {
        let connection = |member_index| Connection {
            client_world: world.clone(),
            network: self.network.clone(),
            links: Arc::clone(&self.links),
            checker: Arc::clone(&self.checker),
            link: (slot, member_index),
            shard: 0,
            renewal: false,
        };
        let member = |member_index| {
            let service: Arc<dyn Service> = Arc::new(connection(member_index));
            (member_index as u64 + 1, service)
        };
        Router::new(world.clone(), (0..self.quorum.replicas.len()).map(member).collect())
    }

    fn start_client(&mut self, slot: usize) -> ClientSlot {
        let skew = skew(&mut self.rng);
        let (machine, world) = self.executor.machine(skew);
        let status = Arc::new(Mutex::new(ClientStatus::default()));
        let completed: Vec<Arc<SharedStage>> = (0..WORKERS).map(|_| Arc::default()).collect();
        let launcher = Launcher {
            world: world.clone(),
            network: self.network.clone(),
            router: self.router(slot, &world),
            config: clerk_config(slot),
            retention: RETENTIONS[self.rng.pick(RETENTIONS.len())],
            checker: Arc::clone(&self.checker),
            rng: self.rng.fork(),
            sessions: Arc::clone(&status.lock().sessions),
        };
        let sharded = !self.extra_shards.is_empty();
        let client = run_client(launcher, sharded, Arc::clone(&self.stage), completed.clone());
        let reported = Arc::clone(&status);
        world.spawn("client", async move {
            let Err(error) = client.await;
            reported.lock().ended = Some(error);
        });
        ClientSlot { machine, status, completed, alive: true, frozen: false }
    }

    /// Replaces the clients whose session has ended.
    pub(super) fn reap_clients(&mut self) {
        for slot in 0..self.slots.len() {
            let ended = self.slots[slot].status.lock().ended.take();
            if let Some(error) = ended {
                let what = match error {
                    Error::Closed => "sessions closed",
                    Error::Expired => "sessions that found themselves expired",
                    _ => "clients that gave up",
                };
                self.checker.lock().count(what);
                self.kill_client(slot);
            }
        }
    }

    /// Kills a slot's client and schedules its replacement.
    pub(super) fn kill_client(&mut self, slot: usize) {
        self.slots[slot].alive = false;
        let sessions = self.slots[slot].status.lock().sessions.lock().clone();
        let remove = |session| self.checker.lock().clients.remove(session);
        let processes: Vec<_> = sessions.iter().filter_map(remove).collect();
        self.executor.kill(self.slots[slot].machine);
        drop(processes);
        let max_millis = if self.healed.is_some() { 20 } else { 3_000 };
        let at = self.quorum.group.now + self.rng.millis(1, max_millis);
        self.quorum.group.at(at, Actor::ReplaceClient(slot));
    }

    /// Resumes a client, unless it has been replaced since it was frozen.
    pub(super) fn thaw(&mut self, slot: usize, machine: MachineId) {
        if self.slots[slot].machine == machine && self.slots[slot].frozen {
            self.slots[slot].frozen = false;
            self.executor.thaw(machine);
        }
    }

    /// Freezes a client for `duration`.
    pub(super) fn freeze(&mut self, slot: usize, duration: Duration) {
        if self.slots[slot].alive && !self.slots[slot].frozen {
            self.slots[slot].frozen = true;
            let machine = self.slots[slot].machine;
            self.executor.freeze(machine);
            self.links.lock().count_fault("client frozen");
            self.quorum.group.at(self.quorum.group.now + duration, Actor::Thaw(slot, machine));
        }
    }
}

/// Runs the workload until a session ends. Half of the clients replace their process now and then.
async fn run_client(
    mut launcher: Launcher,
    sharded: bool,
    stage: Arc<SharedStage>,
    completed: Vec<Arc<SharedStage>>,
) -> Result<!, Error> {
    let mut process = launcher.start().await?;
    let worker = |(completed, number)| Worker {
        number,
        private_offset: 0,
        earlier_forfeitures: 0,
        sharded,
        world: launcher.world.clone(),
        clerk: Arc::clone(&process.clerk),
        service: Arc::clone(&launcher.router) as _,
        mount: Arc::clone(&process.mount),
        checker: Arc::clone(&launcher.checker),
        cache: Arc::clone(&process.mount.cache),
        rng: launcher.rng.fork(),
        stage: Arc::clone(&stage),
        completed,
    };
    let mut workers: Vec<Worker> = completed.into_iter().zip(0..).map(worker).collect();
    let mut is_replaced = launcher.rng.chance(50);
    loop {
        let lifetime = launcher.rng.millis(100, 4_000);
        let pause_at =
            if is_replaced { launcher.world.clock.now() + lifetime } else { Time::NEVER };
        let ended = join_all(workers.iter_mut().map(|worker| worker.run(pause_at))).await;
        ended.into_iter().flatten().next().map_or(Ok(()), Err)?;
        is_replaced = stage.get() == Stage::Faults;
        if is_replaced {
            process = launcher.replace(process).await?;
        }
        for worker in &mut workers {
            worker.clerk = Arc::clone(&process.clerk);
            worker.mount = Arc::clone(&process.mount);
            worker.cache = Arc::clone(&process.mount.cache);
        }
    }
}

fn clerk_config(slot: usize) -> clerk::Config {
    clerk::Config {
        owner: format!("client {slot}"),
        host: String::new(),
        kind: Kind::Mount,
        replace: false,
        patience: None,
    }
}
