//! A single-member group: restart, corruption and shutdown.

use std::fs;

use crate::testing::cluster::{Cluster, number};
use replica::{Error, Role};
use wire::NodeId;
use world::{
    testing::virtual_time,
    testing::{FaultyDisk, Operation},
};

const ME: NodeId = NodeId(1);

#[virtual_time(threads)]
#[test]
async fn single_node_leads_and_replies() {
    let cluster = Cluster::local(1).await;
    assert_eq!(cluster.add(5).await, 5);
    assert_eq!(cluster.add(7).await, 12);
    let host = cluster.host(ME);
    host.barrier(cluster.deadline()).await.unwrap();
    assert_eq!(host.with(|sum| sum.sum), 12);
    let status = host.status();
    assert!(status.role.is_ready_leader());
    assert_eq!(status.leader, Some(ME));
    assert_eq!(status.applied, status.last);
}

#[virtual_time(threads)]
#[test]
async fn commands_survive_drop_and_stop() {
    let mut cluster = Cluster::local(1).await;
    for value in 1..=10 {
        cluster.add(value).await;
    }
    drop(cluster.nodes.remove(&ME));
    cluster.start(ME).await.unwrap();
    assert_eq!(cluster.add(0).await, 55);
    cluster.host(ME).stop().await;
    assert_eq!(*cluster.host(ME).role().borrow(), Role::Stopped);
    let refused = cluster.host(ME).propose(number(1), cluster.deadline()).await;
    assert!(matches!(refused, Err(Error::Stopped(_))), "{refused:?}");
    cluster.start(ME).await.unwrap();
    assert_eq!(cluster.add(0).await, 55);
}

#[virtual_time(threads)]
#[test]
async fn restart_restores_checkpoint() {
    let mut cluster = Cluster::empty(1);
    cluster.local = Some(replica::LocalMesh::new(&cluster.world));
    cluster.checkpoint_every = 10;
    cluster.start_all().await;
    for _ in 0..100 {
        cluster.add(1).await;
    }
    let deadline = cluster.deadline();
    while cluster.host(ME).status().checkpoint.0 < 60 {
        assert!(cluster.world.clock.now() < deadline, "no checkpoint was taken");
        cluster.add(1).await;
    }
    let total = cluster.add(1).await;
    cluster.host(ME).stop().await;
    cluster.start(ME).await.unwrap();
    assert!(cluster.host(ME).with(|sum| sum.restored));
    assert_eq!(cluster.add(0).await, total);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_proposals_all_apply() {
    let cluster = Cluster::local(1).await;
    let leader = cluster.leader().await;
    let deadline = cluster.deadline();
    let proposals = (0..500).map(|_| {
        let host = cluster.host(leader).clone();
        tokio::spawn(async move { host.propose(number(1), deadline).await })
    });
    for proposal in proposals.collect::<Vec<_>>() {
        proposal.await.unwrap().unwrap();
    }
    assert_eq!(cluster.host(ME).with(|sum| sum.count), 500);
}

#[virtual_time(threads)]
#[test]
async fn corrupt_log_fails_but_torn_tail_opens() {
    let mut cluster = Cluster::local(1).await;
    for _ in 0..5 {
        cluster.add(1).await;
    }
    cluster.host(ME).stop().await;
    let path = cluster.path(ME).join("log-0000000000000000");
    let whole = fs::read(&path).unwrap();
    let mut bytes = whole.clone();
    // Corrupt the first record, which many synced records follow.
    bytes[64 + 40] ^= 1;
    fs::write(&path, &bytes).unwrap();
    let refused = cluster.start(ME).await.unwrap_err().to_string();
    assert!(refused.contains("log-0000000000000000 is damaged"), "{refused}");
    // Simulate a tail that a power loss tore.
    let mut bytes = whole;
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 64;
    bytes[end..end + 100].fill(0xaa);
    fs::write(&path, &bytes).unwrap();
    cluster.start(ME).await.unwrap();
    assert_eq!(cluster.add(1).await, 6);
}

#[virtual_time(threads)]
#[test]
async fn directory_in_use_is_refused() {
    let mut cluster = Cluster::local(1).await;
    cluster.add(1).await;
    let running = cluster.nodes.remove(&ME).unwrap();
    let refused = cluster.start(ME).await.unwrap_err().to_string();
    assert!(refused.contains("stop it first"), "{refused}");
    drop(running);
}

#[virtual_time(threads)]
#[test]
async fn expired_deadline_does_not_hang() {
    let cluster = Cluster::local(1).await;
    cluster.leader().await;
    let past = cluster.world.clock.now();
    let result = cluster.host(ME).propose(number(1), past).await;
    assert!(matches!(result, Err(Error::Deadline) | Ok(_)), "{result:?}");
}

#[virtual_time(threads)]
#[test]
async fn failed_sync_stops_node_without_retry() {
    let mut cluster = Cluster::empty(1);
    cluster.local = Some(replica::LocalMesh::new(&cluster.world));
    let disk = FaultyDisk::on(&cluster.world.disk);
    cluster.world.disk = disk.clone();
    cluster.start_all().await;
    cluster.add(1).await;
    disk.fail(Operation::Sync, std::io::ErrorKind::Other);
    let failed = cluster.host(ME).propose(number(1), cluster.deadline()).await.unwrap_err();
    assert!(matches!(failed, Error::Stopped(_)), "{failed}");
    assert!(failed.to_string().contains("log-0000000000000000"), "{failed}");
    let status = cluster.host(ME).status();
    assert_eq!((status.role, status.leader), (Role::Stopped, None));
    assert!(status.stopped.unwrap().contains("log-0000000000000000"));
    let tried = disk.count(Operation::Sync);
    let refused = cluster.host(ME).propose(number(1), cluster.deadline()).await;
    assert!(matches!(refused, Err(Error::Stopped(_))), "{refused:?}");
    assert_eq!(disk.count(Operation::Sync), tried);
}

#[virtual_time(threads)]
#[test]
async fn state_machine_panic_stops_node() {
    let cluster = Cluster::local(1).await;
    cluster.add(1).await;
    // The state machine panics on a short command.
    let short = bytes::Bytes::from_static(b"short");
    let failed = cluster.host(ME).propose(short, cluster.deadline()).await;
    assert!(matches!(failed, Err(Error::Stopped(_))), "{failed:?}");
    let mut role = cluster.host(ME).role();
    role.wait_for(|role| *role == Role::Stopped).await.unwrap();
    assert!(cluster.host(ME).status().stopped.unwrap().contains("panicked"));
    cluster.host(ME).stop().await;
}
