//! The simulated storage cluster: block servers with their engines and disks, and the volume map.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use blockstore::{
    Fence,
    client::{Client, ClientConfig},
    engine::{CommitterMode, Engine, EngineConfig},
    ids::{GroupBits, ServerId},
    map::{Map, MapClient, MapConfig, MapView},
    protocol::empty_disk::EmptyDiskPolicy,
    protocol::{link::Chain, service::Service},
    server::{DiskCheck, Server, ServerConfig},
};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use world::{Address, Clock, Task, Tasks, World, watch};

use super::{
    faults::{Fault, FaultCounts},
    map_group::MapGroup,
    net::{Dialer, Net, NodeAddr},
};
use crate::runtime::{
    disk::SimDisk,
    executor::{ClockSkew, Executor, MachineId},
    rng::Rng,
};

/// The lease of a block server.
pub(crate) const LEASE: Duration = Duration::from_secs(1);
/// The size of a server's disk, in bytes. Extent files grow in steps of 16 MiB.
pub(crate) const CAPACITY: u64 = 128 << 20;
/// The bytes of each disk that clients cannot reserve.
pub(super) const RESERVE: u64 = 32 << 20;
/// The amount of uncommitted data, in bytes, that starts a commit.
const DIRTY_LIMIT: u64 = 512 << 10;
const CLUSTER: u128 = 7;

/// The address of server `id`. It is not local, so a client assumes nothing about its link.
pub(crate) fn server_address(id: NodeAddr) -> Address {
    Address::Tcp(([192, 0, 2, 1], id as u16).into())
}

/// A running server and its storage engine.
#[derive(Clone)]
pub(crate) struct Running {
    pub(crate) server: Arc<Server>,
    pub(crate) engine: Arc<Engine>,
}

type Slot = Arc<Mutex<Option<Running>>>;

/// The machine of a block server.
struct Machine {
    id: MachineId,
    world: World,
    disk: SimDisk,
    /// The maximum extra latency of disk work, in milliseconds.
    slow: Arc<Mutex<u64>>,
    is_disk_hung: watch::Sender<bool>,
    slot: Slot,
    /// The number of pages that the engine keeps in its journal before a checkpoint.
    journal_pages: u64,
    /// The size, in bytes, up to which a commit always goes through the journal.
    small_commit_bytes: u64,
    /// The number of blocks that a joining replica may still lack when it is admitted.
    admit_backlog: usize,
    /// What the server does on an empty disk. Without a policy it formats the disk at once.
    disk_policy: Option<EmptyDiskPolicy>,
}

/// The machines, network and volume map of one schedule.
pub(crate) struct Cluster {
    pub(crate) executor: Executor,
    pub(crate) net: Net,
    pub(crate) map_group: MapGroup,
    machines: BTreeMap<NodeAddr, Machine>,
    rng: Rng,
    fault_counts: FaultCounts,
    drift: bool,
    /// Servers that exited on their own and have not been restarted.
    ended: Arc<Mutex<Vec<NodeAddr>>>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Break the reference cycle between the network and the servers.
        self.machines.keys().for_each(|id| self.net.detach(*id));
        self.net.links.remove_limits();
    }
}

impl Cluster {
    /// Creates `servers` stopped servers for a volume with `copies` replicas.
    pub(crate) fn new(mut rng: Rng, servers: u64, copies: u8, drift: bool) -> Self {
        let executor = Executor::new(rng.fork());
        let fault_counts = FaultCounts::default();
        let net = Net::new(rng.fork(), fault_counts.clone());
        let config = MapConfig {
            cluster: CLUSTER,
            servers: (1..=servers).map(ServerId).collect(),
            replication: copies,
            bits: GroupBits([0, 1, 2][rng.pick(3)]),
            spread: 0,
            lease: LEASE,
            replace: Duration::from_secs(8),
            rate: 0,
        };
        let mut cluster = Self {
            executor,
            net,
            map_group: MapGroup::new(rng.fork(), config),
            machines: BTreeMap::new(),
            rng,
            fault_counts,
            drift,
            ended: Arc::default(),
        };
        for id in 1..=servers {
            cluster.install(id);
        }
        cluster
    }

    pub(crate) fn fault_counts(&self) -> &FaultCounts {
        &self.fault_counts
    }

    /// Adds a server machine with an empty disk.
    pub(crate) fn install(&mut self, id: NodeAddr) {
        let fast = if self.drift { 40_000 - self.rng.between(0, 80_000).cast_signed() } else { 0 };
        let skew = ClockSkew { offset: self.rng.millis(0, 100_000), fast: fast / 4 };
        let (machine, world) = self.executor.machine(skew);
        let disk = self.empty_disk();
        let slow = Arc::new(Mutex::new(0));
        let (is_disk_hung, is_hung) = watch::channel(false);
        let tasks = SlowDiskTasks {
            is_hung,
            tasks: Arc::clone(&world.tasks),
            clock: Arc::clone(&world.clock),
            rng: Mutex::new(self.rng.fork()),
            slow: Arc::clone(&slow),
            fault_counts: self.fault_counts.clone(),
        };
        let world = World { disk: Arc::new(disk.clone()), tasks: Arc::new(tasks), ..world };
        let journal_pages = [0, 1, 1000][self.rng.pick(3)];
        let small_commit_bytes = [0, 32 << 10, 256 << 10][self.rng.pick(3)];
        let admit_backlog = [0, 1, 32][self.rng.pick(3)];
        let machine = Machine {
            id: machine,
            world,
            disk,
            slow,
            is_disk_hung,
            slot: Slot::default(),
            journal_pages,
            small_commit_bytes,
            admit_backlog,
            disk_policy: None,
        };
        self.machines.insert(id, machine);
    }

    /// Kills a server, and destroys its machine and disk.
    pub(crate) fn uninstall(&mut self, id: NodeAddr) {
        self.kill(id, None);
        self.machines.remove(&id);
    }

    pub(crate) fn empty_disk(&mut self) -> SimDisk {
        SimDisk::new(self.rng.fork(), CAPACITY)
    }

    pub(crate) fn set_disk_policy(&mut self, id: NodeAddr, policy: EmptyDiskPolicy) {
        if let Some(machine) = self.machines.get_mut(&id) {
            machine.disk_policy = Some(policy);
        }
    }

    /// Puts `disk` into a server that is stopped.
    pub(crate) fn swap_disk(&mut self, id: NodeAddr, disk: SimDisk) {
        if let Some(machine) = self.machines.get_mut(&id) {
            // The end of a period without space applies only to the disk that is then in use.
            disk.resize(disk.capacity().max(CAPACITY));
            machine.world.disk = Arc::new(disk.clone());
            machine.disk = disk;
        }
    }

    pub(crate) fn servers(&self) -> Vec<NodeAddr> {
        self.machines.keys().copied().collect()
    }

    pub(crate) fn disk(&self, id: NodeAddr) -> Option<&SimDisk> {
        self.machines.get(&id).map(|machine| &machine.disk)
    }

    pub(crate) fn disks(&self) -> impl Iterator<Item = (NodeAddr, &SimDisk)> {
        self.machines.iter().map(|(id, machine)| (*id, &machine.disk))
    }

    /// Adds up to `millis` to the latency of a server's disk work.
    pub(crate) fn slow_down(&self, id: NodeAddr, millis: u64) {
        if let Some(machine) = self.machines.get(&id) {
            *machine.slow.lock() = millis;
        }
    }

    /// Holds all disk work of a server back, or releases it.
    pub(crate) fn hang_disk(&self, id: NodeAddr, is_hung: bool) {
        self.machines[&id].is_disk_hung.send_replace(is_hung);
    }

    /// Returns the running servers.
    pub(crate) fn running(&self) -> Vec<(NodeAddr, Running)> {
        let running =
            self.machines.iter().filter_map(|(id, m)| Some((*id, m.slot.lock().clone()?)));
        running.collect()
    }

    pub(crate) fn is_running(&self, id: NodeAddr) -> bool {
        self.machines.get(&id).is_some_and(|machine| machine.slot.lock().is_some())
    }

    /// Returns the servers that exited on their own since the last call.
    pub(crate) fn ended(&self) -> Vec<NodeAddr> {
        std::mem::take(&mut self.ended.lock())
    }

    pub(crate) fn freeze(&self, id: NodeAddr) {
        if let Some(machine) = self.machines.get(&id) {
            self.executor.freeze(machine.id);
        }
    }

    pub(crate) fn thaw(&self, id: NodeAddr) {
        if let Some(machine) = self.machines.get(&id) {
            self.executor.thaw(machine.id);
        }
    }

    pub(crate) fn map_client(&self, local: NodeAddr, world: &World) -> MapClient {
        self.map_group.client(&self.net, local, world)
    }

    /// Returns the committed view of the map, or `None` while none exists.
    pub(crate) fn map_view(&self) -> Option<MapView> {
        Some(self.map_group.inspect(Map::view))
            .filter(|map_view| map_view.version > 0 && !self.map_group.is_lost())
    }

    /// Returns whether every chain has its full number of in-sync replicas.
    pub(crate) fn is_healthy(&self) -> bool {
        let Some(map_view) = self.map_view() else { return false };
        let healthy = |chain: &Chain| {
            chain.equal && chain.serving().count() == usize::from(map_view.replication)
        };
        map_view.chains.len() as u32 == map_view.bits.groups()
            && map_view.chains.iter().all(healthy)
    }

    /// Starts a server from the state on its disk.
    pub(crate) fn start(&self, id: NodeAddr) {
        let Some(machine) = self.machines.get(&id) else { return };
        let (disk, slot, world, few) = (
            machine.disk.clone(),
            Arc::clone(&machine.slot),
            machine.world.clone(),
            machine.admit_backlog,
        );
        let config = EngineConfig {
            dirty_limit: DIRTY_LIMIT,
            noted: machine.journal_pages,
            light: machine.small_commit_bytes,
            ..EngineConfig::new(PathBuf::from("/data"), CLUSTER, ServerId(id))
        };
        // The two halves lose unsynced data independently, as all simulated files do.
        let fast_half = id.is_multiple_of(2).then(|| PathBuf::from("/data/ssd"));
        let options = blockstore::EngineOptions {
            fast_half,
            index_cache: None,
            metadata: fs::METADATA_ADDRESSES,
        };
        let check = |policy| DiskCheck::new(ServerId(id), config.dir.clone(), policy);
        let check = machine.disk_policy.map(check);
        let link = Arc::new(self.map_client(id, &world));
        let dial = Arc::new(Dialer { net: self.net.clone(), local: id, world: world.clone() });
        let (net, ended, task_world) = (self.net.clone(), Arc::clone(&self.ended), world.clone());
        world.spawn("boot", async move {
            let index = |path: &std::path::Path| {
                // Only the existence of the database's directory is simulated.
                let _ = task_world.disk.create_dir_all(path);
                Ok(disk.index())
            };
            let address = server_address(id);
            let server =
                ServerConfig { reserve: RESERVE, few, ..ServerConfig::new(ServerId(id), address) };
            let started = async {
                if let Some(check) = check {
                    check.wait(&task_world, &*link, |_| {}).await.ok()?;
                }
                let engine = Arc::new(
                    Engine::with_options(
                        &task_world,
                        config,
                        &options,
                        index,
                        CommitterMode::Stepped,
                    )
                    .ok()?,
                );
                let server =
                    Server::start(&task_world, server, engine.clone(), link, dial).await.ok()?;
                Some(Running { server, engine })
            };
            let Some(running) = started.await else { return ended.lock().push(id) };
            net.attach(id, task_world.clone(), Arc::clone(&running.server) as Arc<dyn Service>);
            let server = Arc::clone(&running.server);
            *slot.lock() = Some(running);
            server.failure().await;
            ended.lock().push(id);
        });
    }

    /// Kills a server. With `power`, its disk also loses power and keeps that percentage of the
    /// unsynced sectors.
    pub(crate) fn kill(&mut self, id: NodeAddr, power: Option<u64>) {
        self.net.detach(id);
        let Some(machine) = self.machines.get(&id) else { return };
        self.executor.kill(machine.id);
        let gone = machine.slot.lock().take();
        drop(gone);
        let Some(percent) = power else { return machine.disk.crash() };
        let loss = machine.disk.lose_power(percent);
        if loss.lost > 0 {
            self.fault_counts.add(Fault::LostWrites);
        }
        if loss.is_torn() {
            self.fault_counts.add(Fault::TornWrites);
        }
    }

    /// Starts a clean shutdown, whose completion [`Self::ended`] reports. Returns false if the
    /// server is not running.
    pub(crate) fn stop(&self, id: NodeAddr) -> bool {
        let Some((machine, running)) =
            self.machines.get(&id).and_then(|m| Some((m, m.slot.lock().clone()?)))
        else {
            return false;
        };
        let ended = Arc::clone(&self.ended);
        machine.world.spawn("stop", async move {
            // The process exits even if the shutdown fails.
            let _ = running.server.stop(Duration::from_secs(2)).await;
            ended.lock().push(id);
        });
        true
    }

    /// Starts a client machine that opens the virtual disk for `session` and stores it in `slot`.
    pub(crate) fn open(
        &mut self,
        addr: NodeAddr,
        session: u64,
        slot: Arc<Mutex<Option<Arc<Client>>>>,
    ) -> World {
        let (_, world) = self.executor.machine(no_drift());
        let map = self.map_client(addr, &world);
        let dial = Arc::new(Dialer { net: self.net.clone(), local: addr, world: world.clone() });
        let task_world = world.clone();
        world.spawn("open", async move {
            loop {
                let config = ClientConfig {
                    deadline: Duration::from_secs(600),
                    ..ClientConfig::new(Fence(session))
                };
                if let Ok(client) =
                    Client::open(&task_world, map.clone(), dial.clone(), config).await
                {
                    *slot.lock() = Some(client);
                    return;
                }
            }
        });
        world
    }

    /// Returns a clock that shows the true time.
    pub(crate) fn true_clock(&mut self) -> Arc<dyn Clock> {
        let exact = ClockSkew { offset: Duration::ZERO, fast: 0 };
        self.executor.machine(exact).1.clock
    }

    /// Adds a machine for a coordinator. Leases tolerate a drift of 2% between clocks.
    pub(crate) fn coordinator(&mut self) -> (MachineId, World) {
        let fast = if self.drift { 9_000 - self.rng.between(0, 18_000).cast_signed() } else { 0 };
        self.executor.machine(ClockSkew { offset: self.rng.millis(0, 100_000), fast })
    }

    /// Adds a machine without drift or faults, for auxiliary tasks.
    pub(crate) fn helper_machine(&mut self) -> World {
        self.executor.machine(no_drift()).1
    }
}

pub(crate) fn no_drift() -> ClockSkew {
    ClockSkew { offset: Duration::from_secs(1), fast: 0 }
}

/// Wraps a machine's tasks so that blocking disk work takes simulated time.
struct SlowDiskTasks {
    is_hung: watch::Receiver<bool>,
    tasks: Arc<dyn Tasks>,
    clock: Arc<dyn Clock>,
    rng: Mutex<Rng>,
    slow: Arc<Mutex<u64>>,
    fault_counts: FaultCounts,
}

impl Tasks for SlowDiskTasks {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        self.tasks.spawn(name, future)
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        let slow = *self.slow.lock();
        if slow > 0 {
            self.fault_counts.add(Fault::SlowDisk);
        }
        let time = self.rng.lock().millis(0, 2 + slow);
        let timer = self.clock.sleep(time);
        let mut is_hung = self.is_hung.clone();
        // Dropping the handle does not cancel the task.
        let _ = self.tasks.spawn(
            "disk",
            Box::pin(async move {
                timer.await;
                drop(is_hung.wait_for(|is_hung| !is_hung).await);
                work();
            }),
        );
    }

    fn thread(&self, name: &'static str, _: Box<dyn FnOnce() + Send>) {
        unreachable!("simulated machines cannot start threads: {name}");
    }
}
