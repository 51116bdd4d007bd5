//! Three nodes on both transports: replication, leader failure and catch-up.

use std::sync::{Arc, OnceLock};

use crate::testing::cluster::{Cluster, number};
use replica::Error;
use wire::NodeId;
use world::{testing::FaultyDisk, testing::virtual_time};

async fn all_apply_the_same(cluster: &Cluster) {
    for value in 1..=20 {
        cluster.add(value).await;
    }
    for node in 1..=3 {
        cluster.applied(NodeId(node), 20).await;
        assert_eq!(cluster.host(NodeId(node)).with(|sum| sum.sum), 210);
    }
}

async fn survives_leader_loss(cluster: &mut Cluster) {
    cluster.add(1).await;
    let leader = cluster.leader().await;
    drop(cluster.nodes.remove(&leader));
    assert_eq!(cluster.add(2).await, 3, "the next leader has the acknowledged command");
    let second = cluster.leader().await;
    assert_ne!(second, leader);
    cluster.host(second).barrier(cluster.deadline()).await.unwrap();
    cluster.start(leader).await.unwrap();
    cluster.applied(leader, 2).await;
}

#[virtual_time(threads)]
#[test]
async fn local_nodes_apply_the_same() {
    all_apply_the_same(&Cluster::local(3).await).await;
}

#[virtual_time(threads)]
#[test]
async fn socket_nodes_apply_the_same() {
    all_apply_the_same(&Cluster::sockets(3).await).await;
}

#[virtual_time(threads)]
#[test]
async fn local_group_survives_leader_loss() {
    survives_leader_loss(&mut Cluster::local(3).await).await;
}

#[virtual_time(threads)]
#[test]
async fn socket_group_survives_leader_loss() {
    survives_leader_loss(&mut Cluster::sockets(3).await).await;
}

#[virtual_time(threads)]
#[test]
async fn follower_names_the_leader() {
    let cluster = Cluster::local(3).await;
    cluster.add(1).await;
    let leader = cluster.leader().await;
    let follower = NodeId(leader.0 % 3 + 1);
    cluster.applied(follower, 1).await;
    let refused = cluster.host(follower).propose(number(1), cluster.deadline()).await;
    assert_eq!(refused, Err(Error::NotLeader { leader: Some(leader) }));
    let refused = cluster.host(follower).barrier(cluster.deadline()).await;
    assert_eq!(refused, Err(Error::NotLeader { leader: Some(leader) }));
}

#[virtual_time(threads)]
#[test]
async fn isolated_leader_fails_barrier() {
    let mut cluster = Cluster::local(3).await;
    cluster.add(1).await;
    let old = cluster.leader().await;
    cluster.local.as_ref().unwrap().isolate(old);
    let running = cluster.nodes.remove(&old).unwrap();
    let barrier = running.host.barrier(cluster.deadline()).await;
    assert!(matches!(barrier, Err(Error::NotLeader { .. })), "{barrier:?}");
    assert_eq!(cluster.add(2).await, 3);
    cluster.local.as_ref().unwrap().heal(old);
    cluster.nodes.insert(old, running);
    cluster.applied(old, 2).await;
}

#[virtual_time(threads)]
#[test]
async fn lagging_follower_gets_checkpoint() {
    let mut cluster = Cluster::empty(3);
    cluster.checkpoint_every = 20;
    cluster.start_all().await;
    cluster.add(1).await;
    let leader = cluster.leader().await;
    let lagging = NodeId(leader.0 % 3 + 1);
    cluster.applied(lagging, 1).await;
    cluster.host(lagging).stop().await;
    cluster.nodes.remove(&lagging);
    let deadline = cluster.deadline();
    let mut count = 1;
    while cluster.host(cluster.leader().await).status().checkpoint.0 < 100 {
        assert!(cluster.world.clock.now() < deadline, "no checkpoint was taken");
        cluster.add(1).await;
        count += 1;
    }
    cluster.start(lagging).await.unwrap();
    cluster.applied(lagging, count).await;
    assert!(cluster.host(lagging).with(|sum| sum.restored), "by a checkpoint, not by the log");
    // The installed checkpoint and the log after it survive a restart.
    cluster.add(1).await;
    cluster.applied(lagging, count + 1).await;
    cluster.host(lagging).stop().await;
    cluster.nodes.remove(&lagging);
    cluster.start(lagging).await.unwrap();
    cluster.applied(lagging, count + 1).await;
}

#[virtual_time(threads)]
#[test]
async fn leader_with_a_hung_disk_is_replaced() {
    let mut cluster = Cluster::empty(3);
    let disk = FaultyDisk::on(&cluster.world.disk);
    cluster.world.disk = disk.clone();
    cluster.start_all().await;
    cluster.add(1).await;
    let leader = cluster.leader().await;
    let (dir, thawed) = (cluster.path(leader), Arc::new(OnceLock::new()));
    let gate = thawed.clone();
    disk.intercept(move |call| {
        if call.path.starts_with(&dir) {
            gate.wait();
        }
        Ok(())
    });
    // The leader applies only what it has stored, so this command gets no reply.
    let soon = cluster.world.clock.now() + std::time::Duration::from_millis(100);
    cluster.host(leader).propose(number(0), soon).await.unwrap_err();
    let mut role = cluster.host(leader).role();
    let deadline = cluster.world.clock.now() + std::time::Duration::from_secs(30);
    let deposed = role.wait_for(|role| !role.is_ready_leader());
    assert!(cluster.world.until(deadline, deposed).await.is_ok(), "the leader stays");
    let refused = cluster.host(leader).propose(number(2), cluster.deadline()).await;
    assert!(matches!(refused, Err(Error::NotLeader { .. })), "{refused:?}");
    assert_eq!(cluster.add(4).await, 5);
    let count = cluster.host(cluster.leader().await).with(|sum| sum.count);
    thawed.set(()).unwrap();
    cluster.applied(leader, count).await;
}
