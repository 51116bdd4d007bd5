//! Locks on a full cluster, with leader and clerk failures.

use std::time::Duration;

use lockservice::{Clerk, Locks, Mode, Name, Remote, Reports, Service, Span};
use wire::{ClusterId, Identity, NodeId};
use world::testing::{DEADLINE, eventually, sleep, virtual_time};

use crate::harness::{Cluster, LEASE};

fn one(index: u32) -> Span {
    Span::one(Name::new(1, 0, index))
}

async fn get(clerk: &Clerk, index: u32) -> lockservice::Pin {
    clerk.acquire(one(index), one(index), Mode::Exclusive).await.unwrap()
}

#[virtual_time]
#[test]
async fn locks_survive_leader_failure() {
    let cluster = Cluster::start(3, LEASE).await;
    let (a, a_recorder) = cluster.join(cluster.router(), "a").await;
    let (b, b_recorder) = cluster.join(cluster.router(), "b").await;
    drop(get(&a, 1).await);
    let before = a.held(Name::new(1, 0, 1), Mode::Exclusive).unwrap();
    let leader = cluster.leader().await;
    cluster.mesh.isolate(NodeId(leader as u64 + 1));
    cluster.nodes[leader].server.stop();
    cluster.nodes[leader].host.stop().await;

    assert_eq!(a.held(Name::new(1, 0, 1), Mode::Exclusive), Some(before));
    drop(get(&b, 2).await);
    drop(get(&b, 1).await);
    assert!(a.held(Name::new(1, 0, 1), Mode::Shared).is_none());
    sleep(LEASE * 2).await;
    assert!(b.held(Name::new(1, 0, 1), Mode::Exclusive).is_some(), "leases were renewed");
    assert_eq!(a_recorder.0.lock().len(), 1, "one revocation, nothing else");
    assert!(b_recorder.0.lock().is_empty());
    a.close().await.unwrap();
    b.close().await.unwrap();
    cluster.stop().await;
}

#[virtual_time]
#[test]
async fn dead_clerk_is_recovered_before_regrant() {
    let cluster = Cluster::start(3, LEASE).await;
    let (a, _) = cluster.join(cluster.router(), "a").await;
    let (b, recorder) = cluster.join(cluster.router(), "b").await;
    drop(get(&a, 1).await);
    drop(get(&a, 3).await);
    let dead = a.session().0;
    a.abandon();
    drop(get(&b, 1).await);
    assert_eq!(
        *recorder.0.lock(),
        [format!("fence {dead}"), format!("replayed {dead} with 2 locks")]
    );
    b.close().await.unwrap();
    cluster.stop().await;
}

#[virtual_time]
#[test]
async fn isolated_clerk_expires() {
    let cluster = Cluster::start(1, LEASE).await;
    let (a, recorder) = cluster.join(cluster.router(), "a").await;
    drop(get(&a, 1).await);
    cluster.nodes[0].server.stop();
    cluster.nodes[0].host.stop().await;
    eventually("the clerk notices", async || !recorder.0.lock().is_empty()).await;
    assert_eq!(*recorder.0.lock(), ["expired"]);
    assert!(a.held(Name::new(1, 0, 1), Mode::Shared).is_none());
    cluster.stop().await;
}

#[virtual_time]
#[test]
async fn locks_work_over_a_socket() {
    // Much longer than the test.
    let lease = Duration::from_secs(60);
    let cluster = Cluster::start(1, lease).await;
    let endpoint = cluster.serve().await;
    let remote = || endpoint.connect(&cluster.world);
    let (a, recorder) = cluster.join(remote(), "a").await;
    let (b, _) = cluster.join(remote(), "b").await;
    for index in 1..=200 {
        drop(get(&a, index).await);
    }
    for index in 1..=100 {
        drop(get(&b, index).await);
    }
    assert_eq!(recorder.0.lock().len(), 100);
    a.report("{\"x\":1}".to_owned());
    let deadline = cluster.world.clock.now() + DEADLINE;
    let rows = remote().list_sessions(Reports::Fresh, deadline).await.unwrap();
    assert_eq!((rows.len(), rows[0].report.as_str()), (2, "{\"x\":1}"));
    assert!(rows[0].lease_left > lease / 2, "{:?}", rows[0].lease_left);
    a.report("{\"x\":2}".to_owned());
    let latest = Reports::Of(vec![rows[0].session]);
    for (reports, expected) in [(Reports::Omitted, ""), (latest, "{\"x\":1}")] {
        let rows = remote().list_sessions(reports, deadline).await.unwrap();
        assert_eq!((rows[0].report.as_str(), rows[0].is_silent()), (expected, false));
        assert!(rows[0].report_version > 0);
    }
    assert_eq!(remote().locks(deadline).await.unwrap().locks.len(), 200);
    let other_cluster = Identity { cluster: ClusterId(8), ..endpoint.me };
    let refused = Remote::new(&cluster.world, other_cluster, &endpoint.address)
        .locks(deadline)
        .await
        .unwrap_err();
    assert!(refused.to_string().contains("belongs to cluster"), "{refused}");
    a.close().await.unwrap();
    b.close().await.unwrap();
    endpoint.stop(&cluster.world).await;
    cluster.stop().await;
}

/// One thread polls all acquires before the sender runs, so the count does not depend on speed.
#[virtual_time]
#[test]
async fn concurrent_acquires_share_batches() {
    let cluster = Cluster::start(3, Duration::from_secs(30)).await;
    let (a, _) = cluster.join(cluster.router(), "a").await;
    let sent = a.messages();
    let all = (0..2000).map(|index| get(&a, index));
    let pins = tokio::task::unconstrained(futures_util::future::join_all(all)).await;
    let messages = a.messages() - sent;
    assert_eq!(pins.len(), 2000);
    assert!(messages < 50, "{messages}");
    drop(pins);
    a.close().await.unwrap();
    cluster.stop().await;
}
