//! A drain beside a restart of its server.

use std::time::Duration;

use blockstore::{
    CHUNK, Durability, Offset, VirtualDisk as _,
    ids::ServerId,
    map::{Change, MapService as _, ServerInfo, ServerState, Setting},
    testing::MemStore,
};
use bytes::Bytes;
use world::{
    Time,
    testing::{eventually, sleep, virtual_time},
};

use crate::cluster::{Cluster, Transport};

const BYTES: u64 = 1 << 20;

async fn info(cluster: &Cluster, server: u64) -> ServerInfo {
    let servers = cluster.coordinator.servers(Time::NEVER).await.unwrap();
    servers.into_iter().find(|it| it.server == ServerId(server)).unwrap()
}

async fn change(cluster: &Cluster, change: Change) -> bool {
    cluster.coordinator.change(change, Time::NEVER).await.is_ok()
}

#[virtual_time]
#[test]
async fn restarted_server_keeps_the_copies_that_its_drain_has_not_moved() {
    let mut cluster = Cluster::start_at(Transport::InProcess).await;
    let disk = cluster.open(1, Duration::from_secs(60)).await;
    let places = || (0..32).map(|chunk| Offset(chunk * CHUNK));
    let data = Bytes::from(vec![7; BYTES as usize]);
    for at in places() {
        disk.write(at, vec![data.clone()], Durability::Now).await.unwrap();
    }
    cluster.configure(Setting::RepairRate(Some(100_000))).await;
    let add = Change::Add { server: ServerId(4), weight: 100, domain: String::new() };
    assert!(change(&cluster, add).await);
    cluster.run(4, MemStore::new(4)).await;
    assert!(change(&cluster, Change::Drain(ServerId(3))).await);
    let store = cluster.kill(3);
    eventually("it is down", async || info(&cluster, 3).await.state == ServerState::Down).await;

    cluster.run(3, store).await;
    assert!(!change(&cluster, Change::Remove(ServerId(3))).await);
    sleep(Duration::from_secs(20)).await;
    let (source, target) = (info(&cluster, 3).await, info(&cluster, 4).await);
    assert!(target.missing > 8, "the drain was fast: {target:?}");
    assert!(source.groups >= target.missing, "{source:?}, {target:?}");

    cluster.configure(Setting::RepairRate(None)).await;
    eventually("it is empty", async || change(&cluster, Change::Remove(ServerId(3))).await).await;
    assert_eq!(info(&cluster, 4).await.groups, 64);
    for at in places() {
        assert!(disk.read(at, BYTES).await.unwrap() == data);
    }
}
