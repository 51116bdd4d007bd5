//! Tests of the client against fake servers: requests, retries, replay and timeouts.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use crate::{
    fake::{Fake, offset_in, page},
    suite,
};
use blockstore::{
    BLOCK, CHUNK, Durability, Error, Fence, Offset, PAGE, SECTOR, VirtualDisk,
    client::{Client, ClientConfig},
    ids::{Group, ServerId},
};
use bytes::Bytes;
use futures_util::FutureExt;
use world::testing::virtual_time;

const LONG_TIMEOUT: Duration = Duration::from_secs(10);
const SHORT_TIMEOUT: Duration = Duration::from_millis(100);

async fn first_byte(disk: &Client, at: u64) -> u8 {
    disk.read(Offset(at), PAGE).await.unwrap()[0]
}

#[virtual_time]
#[test]
async fn client_passes_the_suite() {
    let fake = Fake::new().await;
    let mut disks = BTreeMap::new();
    for session in 1..=8 {
        let disk = fake.open(session, LONG_TIMEOUT).await;
        disks.insert(session, disk as Arc<dyn VirtualDisk>);
    }
    let confirming = Arc::clone(&fake);
    let confirm = fake.world.spawn("confirm", async move {
        loop {
            confirming.confirm_fences().await;
            confirming.world.clock.sleep(Duration::from_millis(20)).await;
        }
    });
    suite::everything(&|session| Arc::clone(&disks[&session])).await;
    confirm.abort();
}

#[virtual_time]
#[test]
async fn one_mib_write_is_one_request_once_the_link_is_known_to_be_fast() {
    let fake = Fake::new().await;
    let disk = fake.open(1, LONG_TIMEOUT).await;
    let (at, mib) = (Offset(offset_in(Group(2)) & !0xf_ffff), Bytes::from(vec![7; 1 << 20]));
    for requests in [16, 17] {
        disk.write(at, vec![mib.clone()], Durability::Later).await.unwrap();
        assert_eq!(fake.log().done.len(), requests);
    }
    disk.flush().await.unwrap();
    let flushes: Vec<(ServerId, usize)> = (1..=3).map(|server| (ServerId(server), 1)).collect();
    assert_eq!(fake.log().flushes, flushes);
    assert_eq!(disk.unflushed(), 0);
    disk.flush().await.unwrap();
    assert_eq!(fake.log().flushes.len(), 3, "nothing was written since");
}

#[virtual_time]
#[test]
async fn flush_is_one_request_per_server() {
    let fake = Fake::new().await;
    let disk = fake.open(1, LONG_TIMEOUT).await;
    for group in 0..8 {
        disk.write(Offset(offset_in(Group(group))), page(1), Durability::Later).await.unwrap();
    }
    disk.flush().await.unwrap();
    assert_eq!(fake.log().flushes.len(), 3);
    assert!(fake.log().flushes.iter().all(|(_, groups)| *groups == 8));
    assert_eq!(disk.traffic().flushes, 8);
}

#[virtual_time]
#[test]
async fn unanswered_write_is_retried_once() {
    let fake = Fake::new().await;
    let disk = fake.open(1, LONG_TIMEOUT).await;
    fake.fault(|faults| faults.lost_replies = 1);
    disk.write(Offset(0), page(1), Durability::Later).await.unwrap();
    let log = fake.log();
    assert_eq!((log.done.len(), log.repeated), (1, 1));
    fake.fault(|faults| (faults.lost_requests, faults.not_ready) = (2, 2));
    disk.write(Offset(0), page(2), Durability::Now).await.unwrap();
    assert_eq!(fake.log().done.len(), 2);
    assert_eq!(first_byte(&disk, 0).await, 2);
}

#[virtual_time]
#[test]
async fn flush_waits_for_cancelled_write() {
    let fake = Fake::new().await;
    let disk = fake.open(1, LONG_TIMEOUT).await;
    fake.fault(|faults| faults.silent = (1..=3).map(ServerId).collect());
    let at = Offset(offset_in(Group(1)));
    {
        let write = disk.write(at, page(5), Durability::Later);
        assert!(write.now_or_never().is_none());
    }
    let mut flush = disk.flush();
    assert!(flush.as_mut().now_or_never().is_none());
    fake.fault(|faults| faults.silent.clear());
    flush.await.unwrap();
    assert_eq!(first_byte(&disk, at.0).await, 5);
    assert_eq!(disk.unflushed(), 0);
}

#[virtual_time]
#[test]
async fn stale_reply_triggers_a_map_refresh() {
    let fake = Fake::new().await;
    for session in 1..=3 {
        let disk = fake.open_with_lost_polls(session, 1).await;
        disk.write(Offset(0), page(1), Durability::Later).await.unwrap();
        if session == 3 {
            disk.write(Offset(PAGE), page(2), Durability::Later).await.unwrap();
        }
        fake.restart(&[1, 2, 3]).await;
        let operation = async {
            match session {
                1 => disk.write(Offset(0), page(3), Durability::Later).await.map(|()| 3),
                2 => disk.read(Offset(0), PAGE).await.map(|page| page[0]),
                _ => disk.flush().await.map(|()| 0),
            }
        };
        // The lost poll would be retried only after twenty seconds.
        let done = fake.world.until(fake.world.clock.now() + LONG_TIMEOUT / 2, operation).await;
        assert!(done.is_ok_and(|done| done.is_ok()), "session {session}");
    }
}

#[virtual_time]
#[test]
async fn stalled_write_names_server_and_completes() {
    let fake = Fake::new().await;
    let disk = fake.open(1, SHORT_TIMEOUT).await;
    fake.confirm_fences().await;
    let at = offset_in(Group(1));
    fake.fault(|faults| faults.silent = [ServerId(2)].into());
    let stalled = disk.write(Offset(at), page(5), Durability::Later).await;
    assert_eq!(stalled, Err(Error::Stalled { server: "2".to_owned() }));
    let stalled = disk.flush().await;
    assert_eq!(stalled, Err(Error::Stalled { server: "2".to_owned() }));
    fake.fault(|faults| faults.silent.clear());
    let again = fake.open(2, LONG_TIMEOUT).await;
    for _ in 0..200 {
        if first_byte(&again, at).await == 5 {
            return;
        }
        fake.world.clock.sleep(Duration::from_millis(10)).await;
    }
    panic!("the write never landed");
}

#[virtual_time]
#[test]
async fn lost_writes_are_replayed() {
    let fake = Fake::new().await;
    let disk = fake.open(1, LONG_TIMEOUT).await;
    let at = offset_in(Group(3));
    disk.write(Offset(at), page(1), Durability::Later).await.unwrap();
    disk.flush().await.unwrap();
    disk.write(Offset(at), page(2), Durability::Later).await.unwrap();
    disk.write(Offset(at + PAGE), page(3), Durability::Later).await.unwrap();
    let half = vec![Bytes::from(vec![4; SECTOR as usize])];
    disk.write(Offset(at + PAGE), half, Durability::Later).await.unwrap();
    fake.power_loss().await;
    assert_eq!(first_byte(&disk, at).await, 2);
    let second = disk.read(Offset(at + PAGE), PAGE).await.unwrap();
    assert_eq!((second[0], second[511], second[512]), (4, 4, 3));
    fake.power_loss().await;
    disk.flush().await.unwrap();
    fake.power_loss().await;
    let second = disk.read(Offset(at + PAGE), PAGE).await.unwrap();
    assert_eq!((second[0], second[512]), (4, 3));
    assert_eq!(disk.unflushed(), 0);
}

#[virtual_time]
#[test]
async fn lost_discard_is_replayed() {
    let fake = Fake::new().await;
    let disk = fake.open(1, LONG_TIMEOUT).await;
    let at = offset_in(Group(3));
    disk.write(Offset(at), vec![Bytes::from(vec![9; 3 * PAGE as usize])], Durability::Now)
        .await
        .unwrap();
    disk.discard(Offset(at), 3 * PAGE).await.unwrap();
    let sector = vec![Bytes::from(vec![1; SECTOR as usize])];
    disk.write(Offset(at + PAGE), sector, Durability::Later).await.unwrap();
    fake.power_loss().await;
    disk.flush().await.unwrap();
    fake.power_loss().await;
    let bytes = disk.read(Offset(at), 3 * PAGE).await.unwrap();
    assert!(bytes[..4096].iter().all(|byte| *byte == 0));
    assert_eq!((bytes[4096], bytes[4096 + 512]), (1, 0));
    assert!(bytes[8192..].iter().all(|byte| *byte == 0));
}

#[virtual_time]
#[test]
async fn durable_write_covers_its_chunk() {
    let fake = Fake::new().await;
    let disk = fake.open(1, LONG_TIMEOUT).await;
    let at = offset_in(Group(4));
    disk.write(Offset(at), page(1), Durability::Later).await.unwrap();
    disk.write(Offset(at + PAGE), page(2), Durability::Now).await.unwrap();
    assert_eq!(disk.unflushed(), 0);
    disk.flush().await.unwrap();
    assert!(fake.log().flushes.is_empty());
    fake.power_loss().await;
    assert_eq!(first_byte(&disk, at).await, 1);
    assert_eq!(first_byte(&disk, at + PAGE).await, 2);
}

#[virtual_time]
#[test]
async fn durable_retry_covers_no_later_write() {
    let fake = Fake::new().await;
    let disk = fake.open(1, LONG_TIMEOUT).await;
    let at = offset_in(Group(4));
    fake.fault(|faults| faults.lost_replies = 1);
    // The second write is acknowledged while the first awaits its retry.
    let durable = disk.write(Offset(at), page(1), Durability::Now);
    let later = disk.write(Offset(at + PAGE), page(2), Durability::Later);
    let (durable, later) = futures_util::future::join(durable, later).await;
    assert_eq!((durable, later, fake.log().repeated), (Ok(()), Ok(()), 1));
    disk.flush().await.unwrap();
    drop(disk);
    fake.power_loss().await;
    let again = fake.open(2, LONG_TIMEOUT).await;
    assert_eq!((first_byte(&again, at).await, first_byte(&again, at + PAGE).await), (1, 2));
}

#[virtual_time]
#[test]
async fn reads_are_spread_and_fail_over() {
    let fake = Fake::new().await;
    let disk = fake.open(1, LONG_TIMEOUT).await;
    for stripe in 0..12 {
        let at = Offset(stripe * (4 << 20));
        disk.write(at, page(stripe as u8 + 1), Durability::Later).await.unwrap();
        disk.read(at, PAGE).await.unwrap();
    }
    assert!(fake.log().reads.values().all(|reads| *reads == 4), "{:?}", fake.log().reads);
    fake.fault(|faults| {
        faults.damaged.insert(ServerId(1));
        faults.silent.insert(ServerId(2));
    });
    for stripe in 0..12 {
        assert_eq!(first_byte(&disk, stripe * (4 << 20)).await, stripe as u8 + 1);
    }
    fake.fault(|faults| {
        faults.damaged = (1..=3).map(ServerId).collect();
        faults.silent.clear();
    });
    let damaged = disk.read(Offset(BLOCK), PAGE).await;
    assert_eq!(damaged, Err(Error::Damaged { offset: BLOCK }));
}

/// Opens a client that has written a page, and another one to fence it.
async fn open_pair(fake: &Arc<Fake>) -> (Arc<Client>, Arc<Client>) {
    let (dead, live) = (fake.open(5, LONG_TIMEOUT).await, fake.open(6, LONG_TIMEOUT).await);
    dead.write(Offset(0), page(1), Durability::Later).await.unwrap();
    (dead, live)
}

async fn fence(fake: &Arc<Fake>, live: &Client) {
    let fence = live.fence(Fence(5));
    let confirm = async {
        loop {
            fake.confirm_fences().await;
            fake.world.clock.sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        fenced = fence => fenced.unwrap(),
        () = confirm => {}
    }
}

#[virtual_time]
#[test]
async fn fenced_session_cannot_replay() {
    let fake = Fake::new().await;
    let (dead, live) = open_pair(&fake).await;
    fake.power_loss().await;
    fence(&fake, &live).await;
    assert_eq!(dead.flush().await, Err(Error::Fenced(5)));
    assert_eq!(first_byte(&live, 0).await, 0, "the write was not replayed");
}

#[virtual_time]
#[test]
async fn reads_prefer_the_local_replica() {
    let fake = Fake::new().await;
    let near = Some("10.0.0.2".to_owned());
    let config = ClientConfig { near, deadline: LONG_TIMEOUT, ..ClientConfig::new(Fence(1)) };
    let disk = fake.open_with(config).await;
    let hosts: Vec<_> = disk.hosts(Offset(5 * CHUNK)).into_iter().collect();
    assert_eq!(hosts, ["10.0.0.1", "10.0.0.2", "10.0.0.3"]);
    let read = async || {
        for stripe in 0..12 {
            disk.read(Offset(stripe * (4 << 20)), PAGE).await.unwrap();
        }
        fake.log().reads
    };
    assert_eq!(read().await, BTreeMap::from([(ServerId(2), 12)]));
    fake.fault(|faults| {
        faults.silent.insert(ServerId(2));
    });
    let reads = read().await;
    assert_eq!(reads[&ServerId(2)], 12);
    assert_eq!(reads[&ServerId(1)] + reads[&ServerId(3)], 12);
    assert!(fake.log().dropped < 4, "the silent server is tried only occasionally");
}

#[virtual_time]
#[test]
async fn hedging_is_limited_but_leaves_a_frozen_server() {
    const READS: u32 = 50;
    let fake = Fake::new().await;
    let config = |deadline| ClientConfig {
        near: Some("10.0.0.2".to_owned()),
        deadline,
        ..ClientConfig::new(Fence(1))
    };
    let read_all = async |disk: Arc<Client>| {
        futures_util::future::join_all((0..READS).map(|_| disk.read(Offset(0), PAGE))).await
    };
    fake.fault(|faults| faults.frozen = (1..=3).map(ServerId).collect());
    read_all(fake.open_with(config(3 * SHORT_TIMEOUT)).await).await;
    let sent: u32 = fake.log().reads.values().sum();
    assert!(sent <= READS + 8, "{sent} requests");
    fake.fault(|faults| faults.frozen = [ServerId(2)].into());
    let results = read_all(fake.open_with(config(LONG_TIMEOUT)).await).await;
    assert!(results.iter().all(Result::is_ok));
}

#[virtual_time]
#[test]
async fn fenced_session_fails_every_mutation() {
    let fake = Fake::new().await;
    let (dead, live) = open_pair(&fake).await;
    fence(&fake, &live).await;
    let refused = Err(Error::Fenced(5));
    assert_eq!(dead.write(Offset(0), page(2), Durability::Later).await, refused);
    assert_eq!(dead.discard(Offset(0), CHUNK).await, refused);
    assert_eq!(dead.flush().await, refused);
    assert_eq!(first_byte(&live, 0).await, 1);
}

#[virtual_time]
#[test]
async fn refused_write_is_not_retained() {
    let fake = Fake::new().await;
    let disk = fake.open(1, LONG_TIMEOUT).await;
    fake.fault(|faults| faults.full = true);
    let full = disk.write(Offset(0), page(1), Durability::Later).await;
    assert_eq!(full, Err(Error::NoSpace));
    assert_eq!(disk.unflushed(), 0);
    disk.flush().await.unwrap();
    assert_eq!(disk.space().await.unwrap().total, 300, "three times 300 in three copies");
}

#[virtual_time]
#[test]
async fn discard_reaches_each_group_once() {
    let fake = Fake::new().await;
    let disk = fake.open(1, LONG_TIMEOUT).await;
    disk.discard(Offset(1 << 62), 1 << 60).await.unwrap();
    let groups: Vec<u32> = fake.log().done.iter().map(|(group, ..)| group.0).collect();
    assert_eq!(groups.len(), 8);
    disk.discard(Offset(0), PAGE).await.unwrap();
    assert_eq!(fake.log().done.len(), 9);
}

#[virtual_time]
#[test]
async fn restarts_during_writes_lose_nothing() {
    let fake = Fake::new().await;
    let disk = fake.open(1, LONG_TIMEOUT).await;
    let writes = async {
        for page_number in 0..400_u64 {
            let byte = page_number as u8 | 1;
            let at = Offset(page_number * 37 * BLOCK);
            disk.write(at, page(byte), Durability::Later).await.unwrap();
            if page_number % 50 == 49 {
                disk.flush().await.unwrap();
            }
        }
    };
    let restarts = async {
        for server in 0..30 {
            fake.restart(&[server % 3 + 1]).await;
            tokio::task::yield_now().await;
        }
        fake.power_loss().await;
    };
    futures_util::future::join(writes, restarts).await;
    fake.power_loss().await;
    disk.flush().await.unwrap();
    for page_number in 0..400_u64 {
        assert_eq!(first_byte(&disk, page_number * 37 * BLOCK).await, page_number as u8 | 1);
    }
}

#[virtual_time]
#[test]
async fn flush_leaves_a_frozen_server_when_its_chain_changes() {
    let fake = Fake::new().await;
    let disk = fake.open(1, LONG_TIMEOUT).await;
    disk.write(Offset(0), page(1), Durability::Later).await.unwrap();
    fake.fault(|faults| faults.frozen = [ServerId(2)].into());
    let restart = async {
        while fake.log().flushes.len() < 3 {
            fake.world.clock.sleep(Duration::from_millis(5)).await;
        }
        fake.fault(|faults| faults.frozen.clear());
        fake.restart(&[2]).await;
    };
    assert_eq!(tokio::join!(disk.flush(), restart).0, Ok(()));
}
