//! A group that is restarted from one survivor, and the old nodes that return afterwards.

use std::{collections::BTreeMap, fs, time::Duration};

use replica::{Change, Generation, Index, NewLog, Role, StoredLog};
use wire::{Identity, NodeId};
use world::testing::virtual_time;

use crate::testing::cluster::{CLUSTER, Cluster, GROUP, Sum, number};

async fn wait_until(cluster: &Cluster, what: &str, done: impl Fn() -> bool) {
    let deadline = cluster.deadline();
    while !done() {
        assert!(cluster.world.clock.now() < deadline, "not {what}");
        cluster.world.clock.sleep(Duration::from_millis(5)).await;
    }
}

/// Replaces the files of `node` with a group of one that has the same state.
fn restart_alone(cluster: &Cluster, node: NodeId) {
    let (me, dir) = (Identity::new(CLUSTER, node, wire::Role::Coordinator), cluster.path(node));
    let stored = StoredLog::open(&cluster.world, me, &dir).unwrap();
    let state = stored.replay(GROUP, Sum::default()).unwrap().machine;
    fs::remove_dir_all(&dir).unwrap();
    let voters = BTreeMap::from([(node, cluster.address(node).to_string())]);
    let start = (Generation(1), Index(1000));
    NewLog::create(&cluster.world, me, &dir, start, voters)
        .unwrap()
        .add_group(GROUP, state)
        .unwrap();
}

#[virtual_time(threads)]
#[test]
async fn old_majority_cannot_affect_the_recovered_node() {
    let (survivor, second, third) = (NodeId(1), NodeId(2), NodeId(3));
    let mut cluster = Cluster::empty(3);
    cluster.checkpoint_every = 8;
    cluster.start_all().await;
    for _ in 0..20 {
        cluster.add(1).await;
    }
    cluster.applied(survivor, 20).await;
    cluster.nodes.remove(&survivor).unwrap().host.stop().await;
    // The survivor lacks this command, and the old majority keeps sending it.
    cluster.add(100).await;
    restart_alone(&cluster, survivor);
    cluster.start(survivor).await.unwrap();
    let recovered = cluster.host(survivor).clone();
    wait_until(&cluster, "leading", || recovered.role().borrow().is_ready_leader()).await;
    let term = recovered.status().term;
    cluster.world.clock.sleep(Duration::from_millis(1500)).await;
    let reply = recovered.propose(number(1), cluster.deadline()).await.unwrap();
    assert_eq!((reply, recovered.status().term), (number(21), term));
    for old in [second, third] {
        assert_eq!(Generation::of(cluster.host(old).status().term), Generation(0));
    }

    // An old node that is added with its old state stops, and joins once it is emptied.
    let add = Change::Add { node: second, address: cluster.address(second).to_string() };
    let has_stopped = || cluster.host(second).status().role == Role::Stopped;
    tokio::select! {
        added = recovered.change(add.clone(), cluster.deadline()) => assert!(added.is_err()),
        () = wait_until(&cluster, "stopped", has_stopped) => {}
    }
    assert!(cluster.host(second).status().stopped.unwrap().contains("disaster recovery"));
    cluster.nodes.remove(&second).unwrap().host.stop().await;
    cluster.nodes.remove(&third).unwrap().host.stop().await;
    fs::remove_dir_all(cluster.path(second)).unwrap();
    cluster.start_joining(second).await;
    let deadline = cluster.deadline();
    while let Err(error) = recovered.change(add.clone(), deadline).await {
        assert!(cluster.world.clock.now() < deadline, "{error}");
        cluster.world.clock.sleep(Duration::from_millis(20)).await;
    }
    cluster.applied(second, 21).await;
}
