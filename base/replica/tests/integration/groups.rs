//! Many groups share one log and its syncs, and keep separate state.

use std::path::Path;

use crate::testing::cluster::{CLUSTER, Sum, number};
use replica::{GroupConfig, GroupId, Host, LocalMesh, Runtime};
use wire::{Identity, NodeId, Role};
use world::{
    World,
    testing::{DEADLINE, test_world, virtual_time},
    testing::{FaultyDisk, Operation},
};

const ME: NodeId = NodeId(1);
const GROUPS: u64 = 20;

async fn open(world: &World, dir: &Path) -> (Runtime, Vec<Host<Sum>>) {
    let me = Identity::new(CLUSTER, ME, Role::Coordinator);
    let runtime = Runtime::open(world, me, dir, false).await.unwrap();
    let mesh = LocalMesh::new(world);
    let mut hosts = Vec::new();
    for group in 1..=GROUPS {
        let mut config = GroupConfig::new(CLUSTER, GroupId(group), ME, vec![ME], dir.to_owned());
        config.checkpoint_every = 30;
        let (machine, transport) = (Sum::default(), mesh.transport(ME));
        let host = Host::open_on(world, &runtime, config, machine, transport).await.unwrap();
        let mut role = host.role();
        let soon = world.clock.now() + DEADLINE;
        let leads = world.until(soon, role.wait_for(|role| role.is_ready_leader())).await;
        leads.expect("a single node becomes leader").unwrap();
        hosts.push(host);
    }
    (runtime, hosts)
}

async fn add_to_all(world: &World, hosts: &[Host<Sum>], times: u64) {
    let deadline = world.clock.now() + DEADLINE;
    let calls = hosts.iter().zip(1..).map(|(host, value)| {
        let host = host.clone();
        tokio::spawn(async move {
            for _ in 0..times {
                host.propose(number(value), deadline).await.unwrap();
            }
        })
    });
    for call in calls.collect::<Vec<_>>() {
        call.await.unwrap();
    }
}

#[virtual_time(threads)]
#[test]
async fn groups_share_syncs_but_not_state() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = test_world();
    let disk = FaultyDisk::on(&world.disk);
    world.disk = disk.clone();
    let (runtime, hosts) = open(&world, dir.path()).await;
    let before = disk.count(Operation::Sync);
    add_to_all(&world, &hosts, 20).await;
    let spent = disk.count(Operation::Sync) - before;
    // Without group commit, each command would need its own sync.
    assert!(spent < GROUPS * 20 / 2, "{spent} syncs for {} commands", GROUPS * 20);
    add_to_all(&world, &hosts, 40).await;
    for host in &hosts {
        host.stop().await;
    }
    drop(hosts);
    runtime.stop().await;
    drop(runtime);
    let (_runtime, hosts) = open(&world, dir.path()).await;
    for (host, value) in hosts.iter().zip(1..) {
        host.barrier(world.clock.now() + DEADLINE).await.unwrap();
        assert_eq!(host.with(|sum| sum.sum), value * 60);
    }
}

#[virtual_time(threads)]
#[test]
async fn stopped_group_does_not_affect_others() {
    let dir = tempfile::tempdir().unwrap();
    let world = test_world();
    let (_runtime, hosts) = open(&world, dir.path()).await;
    hosts[0].stop().await;
    // The state machine panics on a short command, which stops only its own group.
    let short = bytes::Bytes::from_static(b"short");
    let soon = world.clock.now() + DEADLINE;
    assert!(hosts[1].propose(short, soon).await.is_err());
    add_to_all(&world, &hosts[2..], 5).await;
    for (host, value) in hosts[2..].iter().zip(1..) {
        assert_eq!(host.with(|sum| sum.sum), value * 5);
    }
}

#[virtual_time(threads)]
#[test]
async fn failed_disk_stops_every_group() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = test_world();
    let disk = FaultyDisk::on(&world.disk);
    world.disk = disk.clone();
    let (_runtime, hosts) = open(&world, dir.path()).await;
    disk.fail(Operation::Sync, std::io::ErrorKind::Other);
    let soon = world.clock.now() + DEADLINE;
    assert!(hosts[3].propose(number(1), soon).await.is_err());
    for host in &hosts {
        let mut role = host.role();
        let stopped = role.wait_for(|role| *role == replica::Role::Stopped);
        world.until(soon, stopped).await.expect("stopped").unwrap();
    }
}
