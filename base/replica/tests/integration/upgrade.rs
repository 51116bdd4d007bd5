//! A rolling upgrade: the group's version rises only when all members support it, and an older
//! release is then refused.

use std::time::Duration;

use crate::testing::cluster::Cluster;
use replica::Error;
use wire::{NodeId, VERSIONS, Version};
use world::testing::virtual_time;

const SIZE: u64 = 3;

/// Restarts a node with the cluster's current versions.
async fn restart(cluster: &mut Cluster, node: NodeId) -> Result<(), Error> {
    if let Some(before) = cluster.nodes.remove(&node) {
        before.host.stop().await;
    }
    cluster.start(node).await
}

async fn wait_for_version(cluster: &Cluster, node: NodeId, version: Version) {
    let deadline = cluster.deadline();
    while cluster.host(node).version() != version {
        assert!(cluster.world.clock.now() < deadline, "node {node} was not upgraded");
        cluster.world.clock.sleep(Duration::from_millis(5)).await;
    }
}

async fn upgrade(mut cluster: Cluster) {
    let (old, new) = (VERSIONS, VERSIONS.next());
    // Frequent checkpoints, so that they also carry the version.
    cluster.checkpoint_every = 10;
    cluster.start_all().await;
    for node in (1..=SIZE).map(NodeId) {
        wait_for_version(&cluster, node, old.newest).await;
    }
    let mut sum = 0;
    for node in (1..=SIZE).map(NodeId) {
        for other in cluster.nodes.keys() {
            assert_eq!(
                cluster.host(*other).version(),
                old.newest,
                "one member still runs the old release"
            );
        }
        cluster.versions = new;
        restart(&mut cluster, node).await.unwrap();
        for _ in 0..20 {
            sum += 1;
            assert_eq!(cluster.add(1).await, sum);
        }
        // Longer than the leader's poll interval.
        cluster.world.clock.sleep(Duration::from_millis(700)).await;
    }
    for node in (1..=SIZE).map(NodeId) {
        wait_for_version(&cluster, node, new.newest).await;
    }
    // A restarted node recovers the version from its checkpoint or log.
    for _ in 0..20 {
        sum += 1;
        assert_eq!(cluster.add(1).await, sum);
    }
    restart(&mut cluster, NodeId(2)).await.unwrap();
    wait_for_version(&cluster, NodeId(2), new.newest).await;

    cluster.versions = old;
    let refused = restart(&mut cluster, NodeId(1)).await.unwrap_err();
    assert!(matches!(refused, Error::Refused(_)), "{refused}");
    // With an empty directory the old release starts, but stops at the replicated version.
    std::fs::remove_dir_all(cluster.path(NodeId(1))).unwrap();
    restart(&mut cluster, NodeId(1)).await.unwrap();
    let deadline = cluster.deadline();
    let reason = loop {
        if let Some(reason) = cluster.host(NodeId(1)).status().stopped {
            break reason;
        }
        assert!(cluster.world.clock.now() < deadline, "the old release did not stop");
        cluster.world.clock.sleep(Duration::from_millis(5)).await;
    };
    assert!(reason.contains("upgraded to a newer release"), "{reason}");
    // The node rejoins with the new release, and the group has lost nothing.
    cluster.versions = new;
    restart(&mut cluster, NodeId(1)).await.unwrap();
    assert_eq!(cluster.add(1).await, sum + 1);
}

#[virtual_time(threads)]
#[test]
async fn group_upgrades_with_its_last_member() {
    upgrade(Cluster::empty(SIZE)).await;
}

#[virtual_time(threads)]
#[test]
async fn old_group_reaches_the_previous_version_while_a_member_is_down() {
    let mut cluster = Cluster::empty(SIZE);
    let old = Version(VERSIONS.oldest.0 - 1);
    cluster.versions = wire::Versions { oldest: old, newest: old };
    cluster.start_all().await;
    cluster.add(1).await;
    assert_eq!(cluster.host(cluster.leader().await).version(), old);
    for node in std::mem::take(&mut cluster.nodes).into_values() {
        node.host.stop().await;
    }
    cluster.versions = VERSIONS;
    for node in [1, 2].map(NodeId) {
        cluster.start(node).await.unwrap();
    }
    assert_eq!(cluster.add(1).await, 2);
    assert_eq!(cluster.host(cluster.leader().await).version(), VERSIONS.oldest);
}

#[virtual_time(threads)]
#[test]
async fn entry_of_an_unknown_kind_stops_the_state_machine() {
    let cluster = Cluster::local(1).await;
    let host = cluster.host(cluster.leader().await);
    host.propose("?".into(), cluster.deadline()).await.unwrap_err();
    world::testing::eventually("the host stops", async || host.status().stopped.is_some()).await;
    let reason = host.status().stopped.unwrap();
    assert!(reason.contains("unknown kind"), "{reason}");
}
