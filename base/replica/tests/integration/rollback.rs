//! Nodes that start from an old copy of their directory.

use std::{fs, path::PathBuf};

use replica::{Change, Role};
use wire::NodeId;
use world::testing::virtual_time;

use crate::{
    membership::{change, wait_until},
    testing::cluster::Cluster,
};

async fn stop(cluster: &mut Cluster, node: NodeId) {
    cluster.host(node).stop().await;
    cluster.nodes.remove(&node);
}

async fn take_image(cluster: &mut Cluster, node: NodeId) -> PathBuf {
    stop(cluster, node).await;
    let image = cluster.dir.path().join("image");
    let copy =
        std::process::Command::new("cp").arg("-a").args([&cluster.path(node), &image]).status();
    assert!(copy.unwrap().success());
    cluster.start(node).await.unwrap();
    image
}

async fn restore_image(cluster: &mut Cluster, node: NodeId, image: PathBuf) {
    stop(cluster, node).await;
    fs::remove_dir_all(cluster.path(node)).unwrap();
    fs::rename(image, cluster.path(node)).unwrap();
    cluster.start(node).await.unwrap();
}

#[virtual_time(threads)]
#[test]
async fn restored_follower_is_rebuilt() {
    let mut cluster = Cluster::sockets(3).await;
    cluster.add(1).await;
    let leader = cluster.leader().await;
    let victim = NodeId(leader.0 % 3 + 1);
    let image = take_image(&mut cluster, victim).await;
    for _ in 0..10 {
        cluster.add(1).await;
    }
    let all_match = |it: &replica::Status| it.followers.iter().all(|peer| peer.matched == it.last);
    wait_until(&cluster, leader, "replicated", all_match).await;
    restore_image(&mut cluster, victim, image).await;
    cluster.applied(victim, 11).await;
    wait_until(&cluster, victim, "rebuilt", |status| !status.rebuilding).await;
    // The node counts again: it and one other node are a majority.
    stop(&mut cluster, leader).await;
    assert_eq!(cluster.add(1).await, 12);
}

#[virtual_time(threads)]
#[test]
async fn restore_during_a_power_loss_loses_nothing() {
    let mut cluster = Cluster::local(3).await;
    cluster.add(1).await;
    let leader = cluster.leader().await;
    let victim = NodeId(leader.0 % 3 + 1);
    let lagging = NodeId(victim.0 % 3 + 1);
    for node in [victim, lagging] {
        cluster.applied(node, 1).await;
        wait_until(&cluster, node, "a voter", |status| !status.rebuilding).await;
    }
    let image = take_image(&mut cluster, victim).await;
    stop(&mut cluster, lagging).await;
    assert_eq!(cluster.add(1).await, 2);
    stop(&mut cluster, leader).await;
    restore_image(&mut cluster, victim, image).await;
    cluster.start(lagging).await.unwrap();
    // The only node with the second command starts when the others have begun to campaign.
    let has_campaigned = |it: &replica::Status| it.role != Role::Follower { leader: None };
    wait_until(&cluster, lagging, "campaigning", has_campaigned).await;
    cluster.start(leader).await.unwrap();
    assert_eq!(cluster.add(1).await, 3);
}

#[virtual_time(threads)]
#[test]
async fn image_of_the_only_voter_halts() {
    let (mut cluster, first) = (Cluster::local(1).await, NodeId(1));
    cluster.add(1).await;
    let image = take_image(&mut cluster, first).await;
    for node in [NodeId(2), NodeId(3)] {
        cluster.start_joining(node).await;
        change(&cluster, Change::Add { node, address: format!("unix:/nowhere-{node}") }).await;
    }
    cluster.applied(NodeId(2), 1).await;
    cluster.make_leader(NodeId(2)).await;
    assert_eq!(cluster.add(1).await, 2);
    restore_image(&mut cluster, first, image).await;
    wait_until(&cluster, first, "halted", |status| status.stopped.is_some()).await;
    stop(&mut cluster, first).await;
    let refusal = cluster.start(first).await.unwrap_err().to_string();
    assert!(refusal.contains("add it again with an empty directory"), "{refusal}");
    assert_eq!(cluster.add(1).await, 3);
}
