//! Clients increment a counter with conditional writes while block servers restart. Each increment
//! must count exactly once.

use std::{sync::Arc, time::Duration};

use blockstore::{BLOCK, Error, Offset, SECTOR, VirtualDisk};
use bytes::{Bytes, BytesMut};
use futures_util::future::{join, join_all};

use crate::cluster::{Cluster, LONG, Reach};

const AT: Offset = Offset(5 * BLOCK);
const CLIENTS: u64 = 3;
const TIMES: u64 = 40;

fn sector(number: u64) -> Vec<Bytes> {
    let mut bytes = BytesMut::zeroed(SECTOR as usize);
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    vec![bytes.freeze()]
}

async fn number(disk: &dyn VirtualDisk) -> u64 {
    u64::from_le_bytes(disk.read(AT, SECTOR).await.unwrap()[..8].try_into().unwrap())
}

/// Increments the counter `INCREMENTS` times. Returns the number of attempts with an unknown
/// outcome.
async fn count(disk: Arc<dyn VirtualDisk>) -> u64 {
    let (mut done, mut doubtful) = (0, 0);
    while done < TIMES {
        let seen = disk.version(AT).await.unwrap();
        let next = number(&*disk).await + 1;
        match disk.write_if(AT, sector(next), seen).await {
            Ok(()) => done += 1,
            Err(Error::Changed(now)) => assert!(now > seen, "{now} after {seen}"),
            Err(Error::Doubtful(_)) => doubtful += 1,
            Err(error) => panic!("{error}"),
        }
    }
    doubtful
}

async fn each_addition_counts_once(reach: Reach) {
    let mut cluster = Cluster::start_at(reach).await;
    let mut disks = Vec::new();
    for session in 1..=CLIENTS {
        disks.push(cluster.open(session, LONG).await as Arc<dyn VirtualDisk>);
    }
    let counting = join_all(disks.iter().cloned().map(count));
    let crashes = async {
        for server in [1, 2, 3, 1] {
            cluster.world.clock.sleep(Duration::from_millis(40)).await;
            let store = cluster.kill(server);
            cluster.world.clock.sleep(Duration::from_millis(20)).await;
            cluster.run(server, store).await;
            cluster.whole(3).await;
        }
    };
    let (doubtful, ()) = join(counting, crashes).await;
    assert_eq!(doubtful, [0; CLIENTS as usize], "every outcome is known");
    assert_eq!(number(&*disks[0]).await, CLIENTS * TIMES);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increments_survive_power_loss() {
    let mut cluster = Cluster::start_at(Reach::Here).await;
    let mut disks = Vec::new();
    for session in 1..=CLIENTS {
        disks.push(cluster.open(session, LONG).await as Arc<dyn VirtualDisk>);
    }
    let counting = join_all(disks.iter().cloned().map(count));
    let losses = async {
        for _ in 0..4 {
            cluster.world.clock.sleep(Duration::from_millis(30)).await;
            cluster.power_loss().await;
            cluster.whole(3).await;
        }
    };
    let (doubtful, ()) = join(counting, losses).await;
    let (all, told) = (number(&*disks[0]).await, CLIENTS * TIMES);
    let doubtful: u64 = doubtful.into_iter().sum();
    assert!((told..=told + doubtful).contains(&all), "{all} of {told} and {doubtful} doubtful");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increments_count_once_in_process() {
    each_addition_counts_once(Reach::Here).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increments_count_once_over_tcp() {
    each_addition_counts_once(Reach::Tcp).await;
}
