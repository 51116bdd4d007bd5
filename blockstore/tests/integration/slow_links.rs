//! A client on a slow link, with the real transport in virtual time.

use std::{sync::Arc, time::Duration};

use blockstore::{
    CHUNK, Durability, Fence, Offset, PAGE, VirtualDisk as _,
    client::{Client, ClientConfig},
    protocol::bulk::ConnectionPool,
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use wire::{ClusterId, Identity, NodeId, Role};
use world::testing::{Link, sleep, virtual_time};

use crate::cluster::{Cluster, Transport};

const UP: usize = 0;
const DOWN: usize = 1;
const RATE: u32 = 500_000;
const BYTES: u64 = 8 << 20;
/// Far less than the transfers take.
const TIMEOUT: Duration = Duration::from_secs(8);

async fn open(cluster: &Cluster, link: &Link) -> Arc<Client> {
    let world = link.process();
    let pool = ConnectionPool::new(&world, Identity::new(ClusterId(1), NodeId(9), Role::Mount));
    let config = ClientConfig { deadline: TIMEOUT, ..ClientConfig::new(Fence(1)) };
    Client::open(&world, cluster.map.clone(), Arc::new(pool), config).await.unwrap()
}

/// Requires that `transfer` keeps the link busy, and sends each byte about once.
async fn check(
    cluster: &Cluster,
    link: &Link,
    direction: usize,
    transfer: impl Future<Output = ()>,
) {
    let (began, _) = (cluster.world.clock.now(), link.take_traffic());
    transfer.await;
    let (took, traffic) = (cluster.world.clock.now().since(began), link.take_traffic());
    assert!(traffic.bytes[direction] <= BYTES + BYTES / 4, "{traffic:?}");
    assert!(traffic.connections <= 3, "{traffic:?}");
    assert!(took <= Duration::from_secs(BYTES + BYTES / 4) / RATE, "{took:?}");
}

#[virtual_time]
#[test]
async fn transfers_outlast_their_timeouts_and_send_each_byte_once() {
    for streams in [1, 2] {
        let cluster = Cluster::start_at(Transport::Tcp).await;
        let (link, length) = (Link::new(&cluster.world, RATE), BYTES / streams);
        let disk = open(&cluster, &link).await;
        let places = || (0..streams).map(|chunk| Offset(chunk * CHUNK));
        let data = Bytes::from_iter((0..length).map(|at| (at / PAGE) as u8));
        let write = async {
            let writes = places().map(|at| disk.write(at, vec![data.clone()], Durability::Later));
            tokio::try_join!(try_join_all(writes), disk.flush()).unwrap();
        };
        check(&cluster, &link, UP, write).await;
        let read = async {
            let found = try_join_all(places().map(|at| disk.read(at, length))).await.unwrap();
            assert!(found.iter().all(|bytes| *bytes == data));
        };
        check(&cluster, &link, DOWN, read).await;
    }
}

#[virtual_time]
#[test]
async fn new_chain_repeats_only_the_requests_in_flight() {
    for (direction, victim) in [UP, DOWN].into_iter().flat_map(|it| [(it, 1), (it, 2), (it, 3)]) {
        let mut cluster = Cluster::start_at(Transport::Tcp).await;
        let data = Bytes::from_iter((0..BYTES).map(|at| (at / PAGE) as u8));
        let near = cluster.open(2, TIMEOUT).await;
        near.write(Offset(0), vec![data.clone()], Durability::Now).await.unwrap();
        let link = Link::new(&cluster.world, RATE);
        let disk = open(&cluster, &link).await;
        let transfer = async || match direction {
            UP => disk.write(Offset(0), vec![data.clone()], Durability::Later).await.unwrap(),
            _ => assert!(disk.read(Offset(0), BYTES).await.unwrap() == data),
        };
        // The window must first shrink to the link.
        transfer().await;
        let _ = link.take_traffic();
        let failure = async {
            sleep(Duration::from_secs(2)).await;
            cluster.kill(victim);
        };
        tokio::join!(transfer(), failure);
        // Abandoned requests may still be on their way.
        sleep(Duration::from_secs(30)).await;
        let traffic = link.take_traffic();
        assert!(
            traffic.bytes[direction] <= BYTES + BYTES / 4,
            "{direction}, {victim}: {traffic:?}"
        );
    }
}
