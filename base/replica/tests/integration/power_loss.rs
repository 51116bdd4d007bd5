//! Repeated power loss, which discards unsynced data, loses no acknowledged command and applies
//! none twice.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::testing::cluster::{CLUSTER, GROUP, Sum, number};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};
use replica::{Caller, Client, ClientId, Endpoint, Error, GroupConfig, Host, LocalMesh};
use wire::NodeId;
use world::{
    Time, World,
    testing::FaultyDisk,
    testing::{DEADLINE, test_world, virtual_time},
};

const NODES: u64 = 3;

/// Cuts the power. Each unsynced sector survives with a probability of one in three.
fn lose_power(disk: &FaultyDisk, seed: u64) {
    let mut rng = SplitMix64::seed_from_u64(seed);
    disk.lose_power(|| rng.next_u64().is_multiple_of(3));
}

struct Machine {
    world: World,
    disk: Arc<FaultyDisk>,
    host: Arc<Mutex<Option<Host<Sum>>>>,
}

impl Machine {
    async fn start(&self, me: NodeId, mesh: &LocalMesh) {
        let nodes = (1..=NODES).map(NodeId).collect();
        let mut config = GroupConfig::new(CLUSTER, GROUP, me, nodes, "/node".into());
        // Frequent checkpoints, so that power also fails during checkpoints and transfers.
        config.checkpoint_every = 40;
        let host = Host::open(&self.world, config, Sum::default(), mesh.transport(me)).await;
        *self.host.lock() = Some(host.unwrap());
    }
}

/// An endpoint for a node that may be down.
struct RestartableEndpoint(Arc<Mutex<Option<Host<Sum>>>>);

#[async_trait]
impl Endpoint for RestartableEndpoint {
    async fn enrol(&self, deadline: Time) -> Result<ClientId, Error> {
        let host = self.0.lock().clone();
        host.ok_or(Error::NotLeader { leader: None })?.enrol(deadline).await
    }

    async fn call(&self, caller: Caller, command: Bytes, deadline: Time) -> Result<Bytes, Error> {
        let host = self.0.lock().clone();
        let host = host.ok_or(Error::NotLeader { leader: None })?;
        host.propose_once(caller, command, deadline).await
    }
}

async fn run_power_losses(seed: u64, all: bool) {
    let world = test_world();
    let mesh = LocalMesh::new(&world);
    let mut machines = BTreeMap::new();
    for me in (1..=NODES).map(NodeId) {
        let disk = FaultyDisk::in_memory();
        let world = World { disk: disk.clone(), ..world.clone() };
        let machine = Machine { world, disk, host: Arc::default() };
        machine.start(me, &mesh).await;
        machines.insert(me, machine);
    }
    let endpoints = machines.iter().map(|(node, machine)| {
        let endpoint: Arc<dyn Endpoint> = Arc::new(RestartableEndpoint(machine.host.clone()));
        (*node, endpoint)
    });
    let client = Arc::new(Client::new(&world, endpoints.collect()));
    let (deadline, stop) = (world.clock.now() + DEADLINE, Arc::new(AtomicU64::new(0)));
    let (progress, mut replies) = tokio::sync::watch::channel(0_u64);
    let calls = (0..8).map(|_| {
        let (client, stop, progress) = (client.clone(), stop.clone(), progress.clone());
        tokio::spawn(async move {
            while stop.load(Ordering::Relaxed) == 0 {
                client.call(number(1), deadline).await.unwrap();
                progress.send_modify(|count| *count += 1);
            }
        })
    });
    let calls: Vec<_> = calls.collect();
    for round in 0..12 {
        // Each round has several checkpoints, and ends while commands are in flight.
        let target = *replies.borrow() + 400 + 37 * ((seed + round) % 7);
        let reached = world.until(deadline, replies.wait_for(|count| *count >= target));
        drop(reached.await.expect("the group makes progress").unwrap());
        let hit = |node: &NodeId| all || node.0 == (seed + round) % NODES + 1;
        for (_, machine) in machines.iter().filter(|(node, _)| hit(node)) {
            lose_power(&machine.disk, seed * 100 + round);
        }
        for (node, machine) in machines.iter().filter(|(node, _)| hit(node)) {
            drop(machine.host.lock().take());
            machine.start(*node, &mesh).await;
        }
    }
    stop.store(1, Ordering::Relaxed);
    for call in calls {
        call.await.unwrap();
    }
    let acknowledged = *replies.borrow();
    let reply = client.call(number(0), deadline).await.unwrap();
    assert_eq!(u64::from_le_bytes(reply[..].try_into().unwrap()), acknowledged);
}

/// A new segment's directory entry must be as durable as its contents.
#[virtual_time(threads)]
#[test]
async fn new_segment_survives_power_loss() {
    const COMMANDS: u64 = 40;
    let node = SingleNode::new();
    let host = node.start().await;
    let mut large = vec![0; 256 << 10];
    large[0] = 1;
    for _ in 0..COMMANDS {
        node.propose(&host, large.clone().into()).await;
    }
    assert_eq!(node.after_power_loss(host).await, COMMANDS);
}

/// The process that created the segment was killed before it synced the directory.
#[virtual_time(threads)]
#[test]
async fn recovered_segment_survives_power_loss() {
    let node = SingleNode::new();
    let killed = node.start().await;
    node.propose(&killed, number(0)).await;
    lose_power(&node.disk, 1);
    drop(killed);
    node.disk.unsync_names();
    let host = node.start().await;
    node.propose(&host, number(7)).await;
    assert_eq!(node.after_power_loss(host).await, 7);
}

/// The machine of a single-member group, where no peer can restore lost data.
struct SingleNode {
    world: World,
    disk: Arc<FaultyDisk>,
}

impl SingleNode {
    fn new() -> Self {
        let disk = FaultyDisk::in_memory();
        Self { world: World { disk: disk.clone(), ..test_world() }, disk }
    }

    async fn start(&self) -> Host<Sum> {
        let mut config =
            GroupConfig::new(CLUSTER, GROUP, NodeId(1), vec![NodeId(1)], "/node".into());
        config.checkpoint_every = 1 << 20;
        let transport = LocalMesh::new(&self.world).transport(NodeId(1));
        Host::open(&self.world, config, Sum::default(), transport).await.unwrap()
    }

    async fn propose(&self, host: &Host<Sum>, command: Bytes) -> u64 {
        let clock = &self.world.clock;
        let deadline = clock.now() + DEADLINE;
        loop {
            match host.propose(command.clone(), deadline).await {
                Ok(reply) => return u64::from_le_bytes(reply[..].try_into().unwrap()),
                // The node has not elected itself yet.
                Err(error) => assert!(clock.now() < deadline, "{error}"),
            }
            clock.sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns the sum after a power loss and a restart.
    async fn after_power_loss(&self, host: Host<Sum>) -> u64 {
        lose_power(&self.disk, 1);
        drop(host);
        self.propose(&self.start().await, number(0)).await
    }
}

#[virtual_time(threads)]
#[test]
async fn all_nodes_lose_power() {
    run_power_losses(1, true).await;
}

#[virtual_time(threads)]
#[test]
async fn nodes_lose_power_in_turn() {
    run_power_losses(2, false).await;
}
