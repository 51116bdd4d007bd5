//! Servers that return after the map has given up waiting for them.

use std::time::Duration;

use blockstore::{
    BLOCK, CHUNK, Durability, Offset, VirtualDisk,
    ids::ServerId,
    map::{Change, MapConfig, MapService as _, ServerInfo, Setting},
    store::Store as _,
    testing::MemStore,
};
use bytes::Bytes;
use world::{
    Time,
    testing::{eventually, sleep, virtual_time},
};

use crate::cluster::{Cluster, TIMEOUT, Transport};

/// The blocks that each chunk has at first.
const BLOCKS: u64 = 4;
const CHUNKS: u64 = 64;

/// Three machines with `disks` servers each. Machine 3 has the servers 3, 6 and 9.
async fn three_machines(disks: u64) -> Cluster {
    let mut cluster = Cluster::start_at(Transport::InProcess).await;
    for id in 1..=3 * disks {
        let add = Change::Add { server: ServerId(id), weight: 100, domain: (id % 3).to_string() };
        cluster.coordinator.change(add, Time::NEVER).await.unwrap();
        if id > 3 {
            cluster.run(id, MemStore::new(id.into())).await;
        }
    }
    cluster.wait_until_settled(3).await;
    cluster
}

async fn write(disk: &dyn VirtualDisk, chunks: u64, first_block: u64) {
    for chunk in 0..chunks {
        let data = Bytes::from(vec![7; (BLOCKS * BLOCK) as usize]);
        let at = Offset(chunk * CHUNK + first_block * BLOCK);
        disk.write(at, vec![data], Durability::Now).await.unwrap();
    }
}

fn stored(cluster: &Cluster, servers: &[u64]) -> u64 {
    servers.iter().map(|id| cluster.store(*id).usage().slots).sum()
}

async fn info(cluster: &Cluster, server: u64) -> ServerInfo {
    cluster.coordinator.servers(Time::NEVER).await.unwrap().swap_remove(server as usize - 1)
}

#[virtual_time]
#[test]
async fn machine_that_returns_is_sent_only_what_it_missed() {
    let mut cluster = three_machines(2).await;
    let disk = cluster.open(1, TIMEOUT).await;
    write(&*disk, CHUNKS, 0).await;
    // This allows each head two blocks in the 20 s that the return may take.
    cluster.configure(Setting::RepairRate(Some(2 * BLOCK / 20))).await;
    let stores = [3, 6].map(|id| (id, cluster.kill(id)));
    disk.write(Offset(0), vec![Bytes::from(vec![8; 4096])], Durability::Now).await.unwrap();
    sleep(MapConfig::REPLACE + Duration::from_secs(30)).await;
    let while_away = stored(&cluster, &[1, 2, 4, 5]);
    cluster.configure(Setting::ReplaceAbsent).await;
    assert_eq!(info(&cluster, 3).await.missing, 0);

    for (id, store) in stores {
        cluster.run(id, store).await;
    }
    cluster.wait_until_settled(3).await;
    assert_eq!((while_away, stored(&cluster, &[3, 6])), (2 * CHUNKS * BLOCKS, CHUNKS * BLOCKS));
    let is_tidy = async || stored(&cluster, &[1, 2, 4, 5]) == while_away;
    eventually("the second copies are dropped", is_tidy).await;
}

#[virtual_time]
#[test]
async fn full_server_catches_up_with_deletions_and_new_data() {
    let mut cluster = three_machines(1).await;
    let disk = cluster.open(1, TIMEOUT).await;
    write(&*disk, CHUNKS, BLOCKS).await;
    let store = cluster.kill(3);
    // In each chunk, the new blocks come before the deleted ones.
    for chunk in 0..CHUNKS {
        disk.discard(Offset(chunk * CHUNK), CHUNK).await.unwrap();
    }
    write(&*disk, CHUNKS / 2, 0).await;
    disk.flush().await.unwrap();

    store.set_capacity(CHUNKS * BLOCKS);
    cluster.run(3, store).await;
    cluster.wait_until_settled(3).await;
    assert_eq!(stored(&cluster, &[3]), CHUNKS / 2 * BLOCKS);
}

#[virtual_time]
#[test]
async fn server_without_room_does_not_hold_up_the_repair() {
    let mut cluster = three_machines(2).await;
    let disk = cluster.open(1, TIMEOUT).await;
    let store = cluster.kill(3);
    write(&*disk, CHUNKS, 0).await;
    store.set_capacity(0);
    cluster.run(3, store).await;
    sleep(MapConfig::REPLACE).await;
    cluster.wait_until_settled(3).await;
    assert_eq!(stored(&cluster, &[6]), CHUNKS * BLOCKS);
}
