//! Two releases in one group: it goes over to what only the newer one knows when all members are of it, not before, and
//! whoever comes back with the older one is refused by name.

use std::time::Duration;

use crate::testing::cluster::Cluster;
use replica::Error;
use wire::{NodeId, VERSIONS, Version};

const SIZE: u64 = 3;

/// Starts a node again, from the release that the cluster is at now.
async fn restart(cluster: &mut Cluster, node: NodeId) -> Result<(), Error> {
    if let Some(before) = cluster.nodes.remove(&node) {
        before.host.stop().await;
    }
    cluster.start(node).await
}

async fn reaches(cluster: &Cluster, node: NodeId, version: Version) {
    let deadline = cluster.soon();
    while cluster.host(node).version() != version {
        assert!(cluster.world.clock.now() < deadline, "node {node} does not go over");
        cluster.world.clock.sleep(Duration::from_millis(5)).await;
    }
}

async fn upgrade(mut cluster: Cluster) {
    let (old, new) = (VERSIONS, VERSIONS.next());
    // So that the version travels in checkpoints too.
    cluster.checkpoint_every = 10;
    cluster.start_all().await;
    for node in (1..=SIZE).map(NodeId) {
        reaches(&cluster, node, old.newest).await;
    }
    let mut sum = 0;
    for node in (1..=SIZE).map(NodeId) {
        for other in cluster.nodes.keys() {
            assert_eq!(cluster.host(*other).version(), old.newest, "one still knows no other");
        }
        cluster.versions = new;
        restart(&mut cluster, node).await.unwrap();
        for _ in 0..20 {
            sum += 1;
            assert_eq!(cluster.add(1).await, sum);
        }
        // Longer than the leader needs to ask around.
        cluster.world.clock.sleep(Duration::from_millis(700)).await;
    }
    for node in (1..=SIZE).map(NodeId) {
        reaches(&cluster, node, new.newest).await;
    }
    // After a restart it is known from the checkpoint or the log.
    for _ in 0..20 {
        sum += 1;
        assert_eq!(cluster.add(1).await, sum);
    }
    restart(&mut cluster, NodeId(2)).await.unwrap();
    reaches(&cluster, NodeId(2), new.newest).await;

    cluster.versions = old;
    let refused = restart(&mut cluster, NodeId(1)).await.unwrap_err();
    assert!(matches!(refused, Error::Refused(_)), "{refused}");
    // With an empty directory it can read what it has, which is nothing, and stops at what it is brought.
    std::fs::remove_dir_all(cluster.path(NodeId(1))).unwrap();
    restart(&mut cluster, NodeId(1)).await.unwrap();
    let deadline = cluster.soon();
    let reason = loop {
        if let Some(reason) = cluster.host(NodeId(1)).status().stopped {
            break reason;
        }
        assert!(cluster.world.clock.now() < deadline, "it goes on");
        cluster.world.clock.sleep(Duration::from_millis(5)).await;
    };
    assert!(reason.contains("gone over to a newer release"), "{reason}");
    // The others never set anything aside for it.
    cluster.versions = new;
    restart(&mut cluster, NodeId(1)).await.unwrap();
    assert_eq!(cluster.add(1).await, sum + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_goes_over_to_a_new_version_when_its_last_member_knows_it() {
    upgrade(Cluster::empty(SIZE)).await;
}
