//! Clients that write more than they were granted, as those of older releases do.

use blockstore::{BLOCK, CHUNK, Durability, Error, Offset, PAGE, VirtualDisk, store::Store as _};
use bytes::Bytes;
use world::testing::{eventually, virtual_time};

use crate::cluster::{Cluster, TIMEOUT, Transport};

/// In blocks.
const CAPACITY: u64 = 512;
const RESERVE: u64 = 128;

async fn write(disk: &dyn VirtualDisk, block: u64, when: Durability) -> Result<(), Error> {
    disk.write(Offset(block * BLOCK), vec![Bytes::from(vec![1; PAGE as usize])], when).await
}

/// Writes a page into each block from `first` on. Returns the block that is refused.
async fn fill(disk: &dyn VirtualDisk, first: u64, when: Durability) -> u64 {
    for block in first..CHUNK / BLOCK {
        match write(disk, block, when).await {
            Err(Error::NoSpace) => return block,
            written => written.unwrap(),
        }
    }
    panic!("the disk takes more than it holds");
}

#[virtual_time]
#[test]
async fn client_without_a_grant_stops_no_server() {
    // One of the three is the head, one the middle and one the tail.
    for small in 1..=3 {
        let mut cluster = Cluster::start_at(Transport::InProcess).await;
        let store = cluster.kill(small);
        store.set_capacity(CAPACITY);
        cluster.run_with(small, store, RESERVE * BLOCK).await;
        cluster.wait_until_settled(3).await;
        let disk = cluster.open(1, TIMEOUT).await;

        let full = fill(&*disk, 0, Durability::Later).await;
        assert!((CAPACITY - RESERVE..CAPACITY - RESERVE / 2).contains(&full), "{full}");
        write(&*disk, full - 1, Durability::Later).await.unwrap();
        let exhausted = fill(&*disk, full, Durability::Now).await;
        assert!((CAPACITY - RESERVE / 4..CAPACITY).contains(&exhausted), "{exhausted}");
        disk.flush().await.unwrap();
        assert_eq!(cluster.store(small).usage().slots, exhausted);

        disk.discard(Offset(0), CHUNK).await.unwrap();
        disk.flush().await.unwrap();
        let is_admitted = async || write(&*disk, 0, Durability::Later).await.is_ok();
        eventually("the space is used again", is_admitted).await;
    }
}
