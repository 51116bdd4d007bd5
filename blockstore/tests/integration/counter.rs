//! Clients increment a counter with conditional writes while block servers restart. Each increment
//! must count exactly once.

use std::{sync::Arc, time::Duration};

use blockstore::{BLOCK, Error, Offset, SECTOR, VirtualDisk};
use bytes::{Bytes, BytesMut};
use futures_util::future::{join, join_all};
use world::testing::virtual_time;

use crate::cluster::{Cluster, TIMEOUT, Transport};

const COUNTER: Offset = Offset(5 * BLOCK);
const CLIENTS: u64 = 3;
const INCREMENTS: u64 = 40;

fn sector(number: u64) -> Vec<Bytes> {
    let mut bytes = BytesMut::zeroed(SECTOR as usize);
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    vec![bytes.freeze()]
}

async fn number(disk: &dyn VirtualDisk) -> u64 {
    u64::from_le_bytes(disk.read(COUNTER, SECTOR).await.unwrap()[..8].try_into().unwrap())
}

/// Increments the counter `INCREMENTS` times. Returns the number of attempts with an unknown
/// outcome.
async fn count(disk: Arc<dyn VirtualDisk>) -> u64 {
    let (mut done, mut doubtful) = (0, 0);
    while done < INCREMENTS {
        let seen = disk.version(COUNTER).await.unwrap();
        let next = number(&*disk).await + 1;
        match disk.write_if(COUNTER, sector(next), seen).await {
            Ok(()) => done += 1,
            Err(Error::Changed(now)) => assert!(now > seen, "{now} after {seen}"),
            Err(Error::Doubtful(_)) => doubtful += 1,
            Err(error) => panic!("{error}"),
        }
    }
    doubtful
}

async fn increments_count_once(transport: Transport) {
    let mut cluster = Cluster::start_at(transport).await;
    let mut disks = Vec::new();
    for session in 1..=CLIENTS {
        disks.push(cluster.open(session, TIMEOUT).await as Arc<dyn VirtualDisk>);
    }
    let counting = join_all(disks.iter().cloned().map(count));
    let crashes = async {
        for server in [1, 2, 3, 1] {
            cluster.world.clock.sleep(Duration::from_millis(40)).await;
            let store = cluster.kill(server);
            cluster.world.clock.sleep(Duration::from_millis(20)).await;
            cluster.run(server, store).await;
            cluster.wait_until_settled(3).await;
        }
    };
    let (doubtful, ()) = join(counting, crashes).await;
    assert_eq!(doubtful, [0; CLIENTS as usize], "every outcome is known");
    assert_eq!(number(&*disks[0]).await, CLIENTS * INCREMENTS);
}

#[virtual_time]
#[test]
async fn increments_survive_power_loss() {
    let mut cluster = Cluster::start_at(Transport::InProcess).await;
    let mut disks = Vec::new();
    for session in 1..=CLIENTS {
        disks.push(cluster.open(session, TIMEOUT).await as Arc<dyn VirtualDisk>);
    }
    let counting = join_all(disks.iter().cloned().map(count));
    let losses = async {
        for _ in 0..4 {
            cluster.world.clock.sleep(Duration::from_millis(30)).await;
            cluster.power_loss().await;
            cluster.wait_until_settled(3).await;
        }
    };
    let (doubtful, ()) = join(counting, losses).await;
    let (all, acknowledged) = (number(&*disks[0]).await, CLIENTS * INCREMENTS);
    let doubtful: u64 = doubtful.into_iter().sum();
    assert!(
        (acknowledged..=acknowledged + doubtful).contains(&all),
        "{all} of {acknowledged} and {doubtful} doubtful"
    );
}

#[virtual_time]
#[test]
async fn increments_count_once_in_process() {
    increments_count_once(Transport::InProcess).await;
}

#[virtual_time]
#[test]
async fn increments_count_once_over_tcp() {
    increments_count_once(Transport::Tcp).await;
}
