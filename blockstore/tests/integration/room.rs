//! Repairs, drains and rebalancing on disks that lack the room.

use std::time::Duration;

use blockstore::{
    BLOCK, CHUNK, Durability, Offset, PAGE, PausedBackfill, VirtualDisk,
    ids::ServerId,
    map::{Change, MapError, MapService as _, Setting},
    store::Store as _,
    testing::MemStore,
};
use bytes::Bytes;
use world::{
    Time,
    testing::{eventually, sleep, virtual_time},
};

use crate::cluster::{Cluster, TIMEOUT, Transport};

/// All sizes are in blocks. A disk this small keeps a quarter for writers.
const DATA: u64 = 1024;
const SMALL: u64 = 1024;
const MARGIN: u64 = SMALL / 4;
const LARGE: u64 = 8192;
const RESERVE: u64 = 128;
const CHUNKS: u64 = 256;
/// A backfill stops within this many blocks of the margin.
const TOLERANCE: u64 = 64;
/// In this virtual time, each paused backfill is tried several times.
const RETRIES: Duration = Duration::from_secs(3);

/// Starts servers with these failure domains and sizes, and writes the data.
async fn cluster(copies: u8, servers: &[(&str, u64)]) -> Cluster {
    let mut cluster = Cluster::start_at(Transport::InProcess).await;
    for (id, (domain, size)) in (1..).zip(servers) {
        add(&mut cluster, id, domain, *size).await;
    }
    change(&cluster, Change::Replicate(copies)).await.unwrap();
    cluster.wait_until_settled(copies.into()).await;
    write(&cluster, 0, DATA).await;
    cluster
}

async fn add(cluster: &mut Cluster, id: u64, domain: &str, size: u64) {
    let store = if id <= 3 { cluster.kill(id) } else { MemStore::new(id.into()) };
    let add = Change::Add { server: ServerId(id), weight: 100, domain: domain.to_owned() };
    change(cluster, add).await.unwrap();
    store.set_capacity(size + RESERVE);
    cluster.run_with(id, store, RESERVE * BLOCK).await;
}

async fn change(cluster: &Cluster, change: Change) -> Result<(), MapError> {
    cluster.map.change(change, cluster.world.clock.now() + TIMEOUT).await
}

/// Destroys a server, and starts its repair without the usual wait.
async fn lose(cluster: &mut Cluster, id: u64) {
    cluster.kill(id);
    let is_removed = async || change(cluster, Change::Remove(ServerId(id))).await.is_ok();
    eventually("the server is removed", is_removed).await;
}

/// Writes `count` blocks, spread over all groups. Each block has its own number.
async fn write(cluster: &Cluster, first: u64, count: u64) {
    let disk = cluster.open(first + 1, TIMEOUT).await;
    let page = Bytes::from(vec![7; PAGE as usize]);
    for block in first..first + count {
        let at = Offset(block % CHUNKS * CHUNK + block / CHUNKS * BLOCK);
        disk.write(at, vec![page.clone()], Durability::Later).await.unwrap();
    }
    disk.flush().await.unwrap();
}

fn resize(cluster: &Cluster, id: u64, size: u64) {
    cluster.store(id).set_capacity(size + RESERVE);
}

/// The free blocks above the reserve, which is negative within it.
fn free(cluster: &Cluster, id: u64) -> i64 {
    (cluster.store(id).usage().space.free / BLOCK).cast_signed() - RESERVE.cast_signed()
}

async fn pauses(cluster: &Cluster) -> Vec<PausedBackfill> {
    cluster.coordinator.status(Time::NEVER).await.unwrap().paused_backfills
}

/// Checks that the backfills to `id` stop just above `margin`, and that the map says so.
async fn expect_pause(cluster: &Cluster, id: u64, margin: u64) -> PausedBackfill {
    eventually("a pause is reported", async || !pauses(cluster).await.is_empty()).await;
    sleep(RETRIES).await;
    let expected = margin.cast_signed()..(margin + TOLERANCE).cast_signed();
    assert!(expected.contains(&free(cluster, id)), "{} blocks are free", free(cluster, id));
    let [pause] = pauses(cluster).await.try_into().unwrap();
    assert_eq!((pause.server.0, pause.margin), (id, margin * BLOCK));
    let servers = cluster.coordinator.servers(Time::NEVER).await.unwrap();
    assert!(servers.iter().all(|it| it.pace == 0), "a paused copy has no rate: {servers:?}");
    pause
}

async fn expect_end(cluster: &Cluster, copies: usize) {
    cluster.wait_until_settled(copies).await;
    eventually("no pause is reported", async || pauses(cluster).await.is_empty()).await;
}

/// The third machine has two disks, and needs both.
const TWO_SMALL_DISKS: &[(&str, u64)] = &[("a", LARGE), ("b", LARGE), ("c", SMALL), ("c", SMALL)];

#[virtual_time]
#[test]
async fn repair_pauses_at_the_margin_until_there_is_room() {
    for remedy in ["add a disk", "delete files", "remove other programs' files"] {
        let mut cluster = cluster(3, TWO_SMALL_DISKS).await;
        sleep(Duration::from_secs(1)).await;
        let room = cluster.coordinator.status(Time::NEVER).await.unwrap().room;
        let (_, shortage) = room.unrepairable_loss().unwrap();
        assert_eq!(shortage.bytes, (DATA + MARGIN - SMALL) * BLOCK);

        lose(&mut cluster, 4).await;
        assert!(expect_pause(&cluster, 3, MARGIN).await.lacks_copies);
        write(&cluster, DATA, MARGIN / 2).await;
        match remedy {
            "add a disk" => add(&mut cluster, 5, "c", LARGE).await,
            "delete files" => {
                let disk = cluster.open(2, TIMEOUT).await;
                disk.discard(Offset(0), CHUNKS / 2 * CHUNK).await.unwrap();
                disk.flush().await.unwrap();
            }
            _ => resize(&cluster, 3, LARGE),
        }
        expect_end(&cluster, 3).await;
    }
}

#[virtual_time]
#[test]
async fn only_a_last_copy_takes_the_margin_and_nothing_takes_the_reserve() {
    let mut cluster = cluster(2, &[("a", LARGE), ("b", SMALL - MARGIN), ("b", LARGE)]).await;
    lose(&mut cluster, 3).await;
    expect_pause(&cluster, 2, 0).await;
}

#[virtual_time]
#[test]
async fn drain_that_runs_out_of_room_pauses_and_can_be_cancelled() {
    let cluster = cluster(3, TWO_SMALL_DISKS).await;
    resize(&cluster, 3, LARGE);
    cluster.configure(Setting::RepairRate(Some(1))).await;
    change(&cluster, Change::Drain(ServerId(4))).await.unwrap();
    resize(&cluster, 3, SMALL);
    cluster.configure(Setting::RepairRate(None)).await;
    let pause = expect_pause(&cluster, 3, MARGIN).await;
    assert_eq!((pause.lacks_copies, pause.draining), (false, vec![ServerId(4)]));

    change(&cluster, Change::Drain(ServerId(4))).await.expect("the command can be repeated");
    change(&cluster, Change::Undrain(ServerId(4))).await.unwrap();
    expect_end(&cluster, 3).await;
}

#[virtual_time]
#[test]
async fn rebalancing_takes_the_margin_only_to_relieve_a_fuller_disk() {
    let mut cluster = cluster(3, &[("a", LARGE), ("b", LARGE), ("b", LARGE)]).await;
    // A third failure domain should get a copy of everything, whatever its weight.
    let size = SMALL / 2;
    add(&mut cluster, 4, "c", size).await;
    assert!(!expect_pause(&cluster, 4, size / 4).await.lacks_copies);

    for id in [2, 3] {
        resize(&cluster, id, cluster.store(id).usage().slots);
    }
    let has_moved = async || {
        free(&cluster, 4) < size.cast_signed() / 4 && free(&cluster, 2) + free(&cluster, 3) > 0
    };
    eventually("groups leave the full disk", has_moved).await;
    sleep(RETRIES).await;
    assert!(free(&cluster, 4) >= 0);
}

#[virtual_time]
#[test]
async fn returning_server_catches_up_within_its_margin() {
    // The size of server 3, the blocks that it misses, and where it must stop.
    for (size, missed, stop) in [
        (DATA + 100, 40, None),
        (DATA, 8, None),
        (DATA + 600, 900, Some(300)),
        (DATA + 1200, 1400, Some((DATA + 1200) / 4)),
    ] {
        let mut cluster = cluster(3, &[("a", LARGE), ("b", LARGE), ("c", size)]).await;
        let store = cluster.kill(3);
        write(&cluster, DATA, missed).await;
        store.set_capacity(size + RESERVE);
        cluster.run_with(3, store, RESERVE * BLOCK).await;
        match stop {
            Some(margin) => drop(expect_pause(&cluster, 3, margin).await),
            None => expect_end(&cluster, 3).await,
        }
    }
}

#[virtual_time]
#[test]
async fn commands_whose_data_does_not_fit_change_nothing() {
    let set_domain = Change::Set { server: ServerId(4), weight: None, domain: Some("a".into()) };
    let four = &[("a", LARGE), ("b", LARGE), ("c", SMALL), ("c", LARGE)];
    let three = &[("a", LARGE), ("b", LARGE), ("c", SMALL)];
    // Without a change, the command is a repair on request.
    for (copies, servers, command) in [
        (3, &four[..], Some(Change::Drain(ServerId(4)))),
        (3, four, Some(set_domain)),
        (2, three, Some(Change::Replicate(3))),
        (3, four, None),
    ] {
        let mut cluster = cluster(copies, servers).await;
        if command.is_none() {
            cluster.kill(4);
            sleep(Duration::from_secs(5)).await;
        }
        let run = async || match command.clone() {
            Some(command) => change(&cluster, command).await,
            None => cluster.coordinator.configure(Setting::ReplaceAbsent, Time::NEVER).await,
        };
        let chains = async || cluster.map.view(0, Time::NEVER).await.unwrap().unwrap().chains;
        let before = chains().await;
        let refusal = run().await.expect_err("the data does not fit").to_string();
        let expected = "about 16 MiB of space would be lacking in failure domain c;";
        assert!(refusal.contains(expected), "{command:?}: {refusal}");
        assert_eq!(chains().await, before);

        // What is accepted also ends.
        resize(&cluster, 3, (DATA + TOLERANCE) * 4 / 3);
        run().await.unwrap();
        expect_end(&cluster, 3).await;
    }
}
