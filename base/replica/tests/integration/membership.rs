//! Membership changes, leadership transfer, follower reads, and rebuilding nodes that lost state.

use std::fs;

use crate::testing::cluster::{Cluster, number};
use replica::{Change, Error, ReadMode, Status};
use wire::NodeId;
use world::testing::{sleep, virtual_time};

/// Waits until the node's status satisfies `done`.
pub(crate) async fn wait_until(
    cluster: &Cluster,
    node: NodeId,
    what: &str,
    done: impl Fn(&Status) -> bool,
) {
    let deadline = cluster.deadline();
    loop {
        let status = cluster.host(node).status();
        if done(&status) {
            return;
        }
        assert!(cluster.world.clock.now() < deadline, "not {what}: {status:?}");
        cluster.world.clock.sleep(std::time::Duration::from_millis(5)).await;
    }
}

/// Requests a change from the leader, retrying until it succeeds.
pub(crate) async fn change(cluster: &Cluster, change: Change) {
    let deadline = cluster.deadline();
    loop {
        let leader = cluster.leader().await;
        match cluster.host(leader).change(change.clone(), deadline).await {
            Ok(()) => return,
            Err(Error::NotLeader { .. } | Error::Busy(_)) => {
                sleep(std::time::Duration::from_millis(5)).await;
            }
            Err(error) => panic!("{error}"),
        }
    }
}

fn ids(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

#[virtual_time(threads)]
#[test]
async fn membership_changes_survive_restart() {
    let mut cluster = Cluster::sockets(3).await;
    for _ in 0..20 {
        cluster.add(1).await;
    }
    let new = NodeId(4);
    cluster.start_joining(new).await;
    let address = cluster.address(new).to_string();
    change(&cluster, Change::Add { node: new, address }).await;
    cluster.applied(new, 20).await;
    let leader = cluster.leader().await;
    assert_eq!(cluster.host(leader).status().voters, ids(&[1, 2, 3, 4]));
    // Remove an initial voter. The rest are a majority of both the old and the new group.
    let removed = NodeId(leader.0 % 3 + 1);
    change(&cluster, Change::Remove(removed)).await;
    cluster.host(removed).stop().await;
    cluster.nodes.remove(&removed);
    cluster.add(1).await;
    // Restart the others with their original settings; the membership comes from their logs.
    let rest: Vec<_> = cluster.nodes.keys().copied().collect();
    for node in &rest {
        cluster.host(*node).stop().await;
    }
    cluster.nodes.clear();
    for node in &rest {
        cluster.start(*node).await.unwrap();
    }
    assert_eq!(cluster.add(1).await, 22);
    for node in &rest {
        cluster.applied(*node, 22).await;
        assert_eq!(cluster.host(*node).status().voters, rest);
    }
    // The new node votes: it and one other node are a majority of three.
    let other = *rest.iter().find(|node| **node != new).unwrap();
    drop(cluster.nodes.remove(&other));
    assert_eq!(cluster.add(1).await, 23);
}

#[virtual_time(threads)]
#[test]
async fn leadership_transfer_loses_nothing() {
    let cluster = Cluster::local(3).await;
    cluster.add(1).await;
    for _ in 0..3 {
        let old = cluster.leader().await;
        let new = NodeId(old.0 % 3 + 1);
        cluster.host(old).transfer(new, cluster.deadline()).await.unwrap();
        let mut role = cluster.host(new).role();
        let leads = cluster
            .world
            .until(cluster.deadline(), role.wait_for(|role| role.is_ready_leader()))
            .await;
        leads.expect("the transferee becomes leader").unwrap();
        cluster.add(1).await;
    }
    assert_eq!(cluster.add(0).await, 4);
    let leader = cluster.leader().await;
    let non_member = cluster.host(leader).transfer(NodeId(77), cluster.deadline()).await;
    assert!(matches!(non_member, Err(Error::Unchanged(_))), "{non_member:?}");
}

#[virtual_time(threads)]
#[test]
async fn step_down_picks_a_live_voter() {
    let mut cluster = Cluster::local(3).await;
    cluster.add(1).await;
    let first = cluster.leader().await;
    cluster.host(first).step_down(cluster.deadline()).await.unwrap();
    assert!(!cluster.host(first).role().borrow().is_ready_leader());
    cluster.add(1).await;
    let second = cluster.leader().await;
    let other = (1..=3).map(NodeId).find(|node| ![first, second].contains(node)).unwrap();
    drop(cluster.nodes.remove(&other));
    cluster.host(second).step_down(cluster.deadline()).await.unwrap();
    assert_eq!(cluster.add(1).await, 3);
    // On a follower, `step_down` succeeds at once, even with an expired deadline.
    cluster.host(second).step_down(cluster.world.clock.now()).await.unwrap();
}

#[virtual_time(threads)]
#[test]
async fn follower_reads_are_not_stale() {
    let cluster = Cluster::local(3).await;
    for round in 1..=50 {
        assert_eq!(cluster.add(1).await, round);
        for node in 1..=3 {
            let mode = if round % 2 == 0 { ReadMode::Lease } else { ReadMode::Quorum };
            let host = cluster.host(NodeId(node));
            match host.read(mode, cluster.deadline()).await {
                Ok(()) => assert!(host.with(|sum| sum.sum) >= round, "stale read on node {node}"),
                Err(Error::NotLeader { .. }) => assert!(round < 3, "no leader is known"),
                Err(error) => panic!("{error}"),
            }
        }
    }
}

/// Stops one follower of three, runs `damage` on its directory, and restarts it isolated.
async fn restart_damaged(damage: impl FnOnce(&std::path::Path)) -> (Cluster, NodeId) {
    let mut cluster = Cluster::empty(3);
    cluster.local = Some(replica::LocalMesh::new(&cluster.world));
    cluster.checkpoint_every = 50;
    cluster.start_all().await;
    let victim = NodeId(cluster.leader().await.0 % 3 + 1);
    // A checkpoint that falls due during the write of another waits for a later command.
    for round in 1..=2 {
        for _ in 0..100 {
            cluster.add(1).await;
        }
        wait_until(&cluster, victim, "checkpointed", |it| it.checkpoint.0 >= 50 * round).await;
    }
    cluster.applied(victim, 200).await;
    cluster.host(victim).stop().await;
    cluster.nodes.remove(&victim);
    damage(&cluster.path(victim));
    // Isolate the node so that it is not rebuilt before the test has checked it.
    cluster.local.as_ref().unwrap().isolate(victim);
    cluster.start(victim).await.unwrap();
    (cluster, victim)
}

/// Corrupts the middle of the log.
fn corrupt_log(dir: &std::path::Path) {
    let path = dir.join("log-0000000000000000");
    let mut bytes = fs::read(&path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[end / 2] ^= 1;
    fs::write(&path, bytes).unwrap();
}

async fn assert_rebuilt(mut cluster: Cluster, victim: NodeId) {
    assert!(cluster.host(victim).status().rebuilding, "the node must not vote yet");
    cluster.local.as_ref().unwrap().heal(victim);
    cluster.add(1).await;
    wait_until(&cluster, victim, "rebuilt", |status| !status.rebuilding).await;
    cluster.applied(victim, 201).await;
    // The node counts again: it and one other node are a majority.
    let leader = cluster.leader().await;
    let other = if leader == victim { NodeId(victim.0 % 3 + 1) } else { leader };
    drop(cluster.nodes.remove(&other));
    assert_eq!(cluster.add(1).await, 202);
    // The node does not rebuild again after a restart.
    cluster.host(victim).stop().await;
    cluster.nodes.remove(&victim);
    cluster.start(victim).await.unwrap();
    assert!(!cluster.host(victim).status().rebuilding);
    assert_eq!(cluster.add(1).await, 203);
}

#[virtual_time(threads)]
#[test]
async fn node_with_corrupt_log_is_rebuilt() {
    let (cluster, victim) = restart_damaged(corrupt_log).await;
    assert!(
        cluster.path(victim).join("damaged-0/log-0000000000000000").exists(),
        "the corrupt log is quarantined"
    );
    assert_rebuilt(cluster, victim).await;
}

#[virtual_time(threads)]
#[test]
async fn node_with_corrupt_checkpoint_is_rebuilt() {
    let (cluster, victim) = restart_damaged(|dir| {
        let path = dir.join("group-1-checkpoint");
        let mut bytes = fs::read(&path).unwrap();
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        fs::write(&path, bytes).unwrap();
    })
    .await;
    assert_rebuilt(cluster, victim).await;
}

#[virtual_time(threads)]
#[test]
async fn proposal_without_majority_fails() {
    let mut cluster = Cluster::local(3).await;
    cluster.add(1).await;
    let leader = cluster.leader().await;
    let last_node = cluster.nodes.remove(&leader).unwrap();
    cluster.nodes.clear();
    let soon = cluster.world.clock.now() + std::time::Duration::from_millis(300);
    let result = last_node.host.propose(number(1), soon).await;
    assert!(matches!(result, Err(Error::Deadline | Error::NotLeader { .. })), "{result:?}");
}

#[virtual_time(threads)]
#[test]
async fn wiped_node_is_rebuilt_before_voting() {
    let (cluster, victim) = restart_damaged(|dir| fs::remove_dir_all(dir).unwrap()).await;
    assert_rebuilt(cluster, victim).await;
}

#[virtual_time(threads)]
#[test]
async fn wiped_majority_elects_no_leader() {
    let mut cluster = Cluster::local(3).await;
    for _ in 0..10 {
        cluster.add(1).await;
    }
    let leader = cluster.leader().await;
    for node in (1..=3).map(NodeId) {
        cluster.host(node).stop().await;
        cluster.nodes.remove(&node);
        if node != leader {
            fs::remove_dir_all(cluster.path(node)).unwrap();
        }
    }
    // The two wiped nodes cannot tell whether the group had any state.
    let wiped: Vec<_> = (1..=3).map(NodeId).filter(|node| *node != leader).collect();
    for node in &wiped {
        cluster.start(*node).await.unwrap();
    }
    cluster.world.clock.sleep(std::time::Duration::from_millis(1500)).await;
    // Even with the third node there is no leader, because a majority has lost its state.
    cluster.start(leader).await.unwrap();
    cluster.world.clock.sleep(std::time::Duration::from_millis(1500)).await;
    for node in &wiped {
        let status = cluster.host(*node).status();
        assert!(status.rebuilding && status.leader.is_none(), "{status:?}");
    }
    assert!(!cluster.host(leader).status().role.is_ready_leader());
}

#[virtual_time(threads)]
#[test]
async fn wiped_voter_of_two_stops_with_error() {
    for damage in [corrupt_log, |dir: &std::path::Path| fs::remove_dir_all(dir).unwrap()] {
        let mut cluster = Cluster::local(2).await;
        for _ in 0..20 {
            cluster.add(1).await;
        }
        let victim = NodeId(cluster.leader().await.0 % 2 + 1);
        cluster.host(victim).stop().await;
        cluster.nodes.remove(&victim);
        damage(&cluster.path(victim));
        cluster.start(victim).await.unwrap();
        wait_until(&cluster, victim, "stopped", |status| status.stopped.is_some()).await;
        let why = cluster.host(victim).status().stopped.unwrap();
        assert!(
            why.contains("one of two voters") && why.contains("copy of its directory"),
            "{why}"
        );
    }
}

#[virtual_time(threads)]
#[test]
async fn wiped_joiner_is_rebuilt_before_voting() {
    let mut cluster = Cluster::local(3).await;
    let new = NodeId(4);
    cluster.start_joining(new).await;
    change(&cluster, Change::Add { node: new, address: "unix:/nowhere".to_owned() }).await;
    cluster.add(1).await;
    cluster.applied(new, 1).await;
    assert!(!cluster.host(new).status().rebuilding, "the node has caught up");
    cluster.host(new).stop().await;
    cluster.nodes.remove(&new);
    fs::remove_dir_all(cluster.path(new)).unwrap();
    cluster.local.as_ref().unwrap().isolate(new);
    cluster.start(new).await.unwrap();
    assert!(cluster.host(new).status().rebuilding, "the node may have lost acknowledged state");
    cluster.local.as_ref().unwrap().heal(new);
    wait_until(&cluster, new, "rebuilt", |status| !status.rebuilding).await;
    cluster.applied(new, 1).await;
}

#[virtual_time(threads)]
#[test]
async fn overlong_address_is_refused() {
    let cluster = Cluster::local(1).await;
    let leader = cluster.leader().await;
    let add = Change::Add { node: NodeId(2), address: format!("unix:/{}", "a".repeat(600)) };
    let error = cluster.host(leader).change(add, cluster.deadline()).await.unwrap_err();
    assert!(matches!(error, Error::Unchanged(_)), "{error}");
    assert_eq!(cluster.add(1).await, 1);
}

#[virtual_time(threads)]
#[test]
async fn foreign_directory_is_left_untouched() {
    let mut cluster = Cluster::local(3).await;
    cluster.add(1).await;
    for node in cluster.nodes.values() {
        node.host.stop().await;
    }
    cluster.nodes.clear();
    let (own, foreign) = (cluster.path(NodeId(1)), cluster.path(NodeId(2)));
    let parked = own.with_extension("parked");
    fs::rename(&own, &parked).unwrap();
    fs::rename(&foreign, &own).unwrap();
    let names = || {
        let entries = fs::read_dir(&own).unwrap().map(|entry| entry.unwrap().file_name());
        entries.collect::<std::collections::BTreeSet<_>>()
    };
    let before = names();

    let error = cluster.start(NodeId(1)).await.unwrap_err().to_string();
    assert!(error.contains("belongs to node 2"), "{error}");
    assert_eq!(names(), before);

    fs::rename(&own, &foreign).unwrap();
    fs::rename(&parked, &own).unwrap();
    cluster.start_all().await;
    assert_eq!(cluster.add(1).await, 2);
}
