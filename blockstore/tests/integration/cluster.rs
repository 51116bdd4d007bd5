//! Tests of a whole block store in one process: three block servers with in-memory stores, an
//! unreplicated volume map, and clients. Covers restarts, power loss and fences under load.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use crate::suite;
use blockstore::{
    BLOCK, CHUNK, Durability, Error, Fence, Offset, PAGE, VirtualDisk,
    client::{Client, ClientConfig},
    ids::{GroupBits, ServerId},
    map::{Change, MAIN, MapClient, MapConfig, MapServer, MapService, Setting},
    protocol::{
        bulk::{BulkService, ConnectionPool},
        link::{Chain, FenceWatermark, KnownVersions},
    },
    server::{Server, ServerConfig},
    testing::MemStore,
};
use bytes::Bytes;
use wire::{ClusterId, Identity, NodeId, Role, ServerHandle};
use world::{
    Address, Time, World,
    testing::{sleep, test_world, virtual_time},
};

/// How servers are reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    /// By function calls.
    InProcess,
    /// Over TCP, by clients and by each other.
    Tcp,
}

pub(crate) struct Cluster {
    transport: Transport,
    /// The listeners of servers that use TCP.
    serving: BTreeMap<u64, ServerHandle>,
    pub(crate) world: World,
    pub(crate) coordinator: Arc<MapServer>,
    pub(crate) map: MapClient,
    pool: ConnectionPool,
    servers: BTreeMap<u64, (MemStore, Arc<Server>)>,
}

impl Cluster {
    async fn start() -> Self {
        Self::start_at(Transport::InProcess).await
    }

    pub(crate) async fn start_at(transport: Transport) -> Self {
        Self::start_with(transport, 0).await
    }

    /// Starts a cluster with a backfill rate limit in bytes per second; zero means unlimited.
    async fn start_with(transport: Transport, rate: u64) -> Self {
        Self::start_in(test_world(), transport, rate).await
    }

    pub(crate) async fn start_in(world: World, transport: Transport, rate: u64) -> Self {
        let config = MapConfig {
            cluster: 1,
            servers: (1..=3).map(ServerId).collect(),
            replication: 3,
            bits: GroupBits(6),
            spread: 0,
            lease: Duration::from_secs(1),
            replace: MapConfig::REPLACE,
            rate,
        };
        let coordinator = MapServer::solo(&world, config);
        let map: Arc<dyn MapService> = coordinator.clone();
        let me = Identity::new(ClusterId(1), NodeId(9), Role::Mount);
        let mut cluster = Self {
            transport,
            serving: BTreeMap::new(),
            map: MapClient::new(&world, vec![(1, map)]),
            pool: ConnectionPool::new(&world, me),
            servers: BTreeMap::new(),
            coordinator,
            world,
        };
        for server in 1..=3 {
            cluster.run(server, MemStore::new(u128::from(server))).await;
        }
        cluster
    }

    pub(crate) async fn run(&mut self, server: u64, store: MemStore) {
        self.run_with(server, store, 0).await;
    }

    /// Starts a server with a disk reserve of `reserve` bytes.
    pub(crate) async fn run_with(&mut self, server: u64, store: MemStore, reserve: u64) {
        let id = ServerId(server);
        let mut address = Address::Unix(format!("/server/{server}").into());
        let me = Identity::new(ClusterId(1), NodeId(server), Role::Block);
        let (mut listener, mut dial) = (None, self.pool.clone());
        if self.transport == Transport::Tcp {
            let socket = wire::listen(&self.world, &"127.0.0.1:0".parse().unwrap()).await.unwrap();
            address = socket.address();
            (listener, dial) = (Some(socket), ConnectionPool::new(&self.world, me));
        }
        let config = ServerConfig { reserve, page: 5, ..ServerConfig::new(id, address) };
        let (link, dial) = (Arc::new(self.map.clone()), Arc::new(dial));
        let running =
            Server::start(&self.world, config, Arc::new(store.clone()), link, dial).await.unwrap();
        if let Some(listener) = listener {
            let adapter = Arc::new(BulkService::new(&self.world, Arc::clone(&running) as _));
            let serving = wire::bulk::serve(&self.world, me, listener, adapter);
            self.serving.insert(server, serving);
        } else {
            self.pool.attach(id, Arc::clone(&running) as _);
        }
        self.servers.insert(server, (store, running));
    }

    /// Starts a server that may have to wait for the map. It cannot be killed.
    pub(crate) fn run_in_background(&self, server: u64, store: MemStore) {
        let (id, address) = (ServerId(server), Address::Unix(format!("/server/{server}").into()));
        let config = ServerConfig { reserve: 0, ..ServerConfig::new(id, address) };
        let (world, link, pool) =
            (self.world.clone(), Arc::new(self.map.clone()), self.pool.clone());
        self.world.spawn("start", async move {
            let started =
                Server::start(&world, config, Arc::new(store), link, Arc::new(pool.clone()));
            pool.attach(id, started.await.unwrap() as _);
        });
    }

    pub(crate) fn store(&self, server: u64) -> &MemStore {
        &self.servers[&server].0
    }

    pub(crate) fn server(&self, server: u64) -> Arc<Server> {
        Arc::clone(&self.servers[&server].1)
    }

    pub(crate) async fn configure(&self, setting: Setting) {
        self.coordinator.configure(setting, self.world.clock.now() + TIMEOUT).await.unwrap();
    }

    /// Kills a server, which loses its uncommitted data.
    pub(crate) fn kill(&mut self, server: u64) -> MemStore {
        self.serving.remove(&server);
        let (store, running) = self.servers.remove(&server).unwrap();
        self.pool.detach(ServerId(server));
        drop(running);
        store.restart()
    }

    /// Waits until every chain is in sync, with `members` members and no spares.
    pub(crate) async fn wait_until_settled(&self, members: usize) {
        let deadline = self.world.clock.now() + TIMEOUT;
        loop {
            let view = self.map.view(0, deadline).await.unwrap().unwrap();
            let is_settled = |chain: &Chain| chain.equal && chain.spare.is_empty();
            if view.chains.iter().all(|chain| is_settled(chain) && chain.members.len() == members) {
                return;
            }
            assert!(self.world.clock.now() < deadline, "the chains did not settle: {view:?}");
            self.world.clock.sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until a server is in no chain.
    async fn wait_until_drained(&self, server: ServerId) {
        let deadline = self.world.clock.now() + TIMEOUT;
        loop {
            let servers = self.map.servers(deadline).await.unwrap();
            if servers.iter().any(|info| info.server == server && info.groups == 0) {
                return;
            }
            assert!(self.world.clock.now() < deadline, "{server} is never empty: {servers:?}");
            self.world.clock.sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) async fn power_loss(&mut self) {
        let stores: Vec<(u64, MemStore)> = (1..=3).map(|id| (id, self.kill(id))).collect();
        for (server, store) in stores {
            self.run(server, store).await;
        }
    }

    pub(crate) async fn open(&self, session: u64, deadline: Duration) -> Arc<Client> {
        let mut config = ClientConfig::new(Fence(session));
        config.deadline = deadline;
        let dial = Arc::new(self.pool.clone());
        Client::open(&self.world, self.map.clone(), dial, config).await.unwrap()
    }
}

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
/// Where virtual time starts: a thousand seconds after boot.
pub(crate) const UPTIME: Time = Time(1_000_000_000_000);

fn page(byte: u8) -> Vec<Bytes> {
    vec![Bytes::from(vec![byte; PAGE as usize])]
}

#[virtual_time]
#[test]
async fn cluster_passes_the_suite() {
    let cluster = Cluster::start().await;
    let mut disks = BTreeMap::new();
    for session in 1..=8 {
        disks.insert(session, cluster.open(session, TIMEOUT).await as Arc<dyn VirtualDisk>);
    }
    suite::everything(&|session| Arc::clone(&disks[&session])).await;
}

#[virtual_time]
#[test]
async fn single_crashes_only_delay_writes() {
    let mut cluster = Cluster::start().await;
    let disk = cluster.open(1, TIMEOUT).await;
    let writer = Arc::clone(&disk);
    let writes = async move {
        for number in 0..300_u64 {
            let bytes = page(number as u8 | 1);
            let when = if number % 10 == 0 { Durability::Now } else { Durability::Later };
            writer.write(Offset(number * 137 * BLOCK), bytes, when).await.unwrap();
            if number % 60 == 59 {
                writer.flush().await.unwrap();
            }
        }
    };
    let crashes = async {
        for server in [1, 3, 2] {
            let store = cluster.kill(server);
            cluster.world.clock.sleep(Duration::from_millis(30)).await;
            cluster.run(server, store).await;
            cluster.world.clock.sleep(Duration::from_millis(50)).await;
        }
    };
    futures_util::future::join(writes, crashes).await;
    cluster.power_loss().await;
    disk.flush().await.unwrap();
    cluster.power_loss().await;
    let reader = cluster.open(2, TIMEOUT).await;
    for number in 0..300_u64 {
        let bytes = reader.read(Offset(number * 137 * BLOCK), PAGE).await.unwrap();
        assert!(bytes.iter().all(|byte| *byte == number as u8 | 1), "page {number}");
    }
}

#[virtual_time]
#[test]
async fn fence_expires_a_dead_server() {
    let mut cluster = Cluster::start().await;
    let (dead, live) = (cluster.open(1, TIMEOUT).await, cluster.open(2, TIMEOUT).await);
    dead.write(Offset(0), page(1), Durability::Now).await.unwrap();
    let store = cluster.kill(2);
    let impatient = cluster.open(3, Duration::from_millis(300)).await;
    let stalled = impatient.write(Offset(0), page(2), Durability::Later).await;
    assert!(matches!(stalled, Err(Error::Stalled { .. })), "{stalled:?}");
    live.fence(Fence(1)).await.unwrap();
    live.write(Offset(PAGE), page(4), Durability::Now).await.unwrap();
    while let Err(error) = impatient.flush().await {
        assert!(matches!(error, Error::Stalled { .. }));
    }
    assert_eq!(
        live.read(Offset(0), PAGE).await.unwrap()[0],
        2,
        "the stalled write completed in the background"
    );
    let refused = dead.write(Offset(0), page(3), Durability::Later).await;
    assert_eq!(refused, Err(Error::Fenced(1)));
    cluster.run(2, store).await;
    cluster.wait_until_settled(3).await;
}

/// The counterpart of the memory disk's test.
#[virtual_time]
#[test]
async fn fenced_writes_survive_power_loss() {
    let mut cluster = Cluster::start().await;
    let (dead, live) = (cluster.open(1, TIMEOUT).await, cluster.open(2, TIMEOUT).await);
    for number in 0..20 {
        dead.write(Offset(number * CHUNK), page(7), Durability::Later).await.unwrap();
    }
    live.fence(Fence(1)).await.unwrap();
    cluster.power_loss().await;
    for number in 0..20 {
        assert_eq!(live.read(Offset(number * CHUNK), PAGE).await.unwrap()[0], 7, "page {number}");
    }
}

#[virtual_time]
#[test]
async fn pruned_fence_still_refuses_writes() {
    let mut cluster = Cluster::start().await;
    let (dead, live) = (cluster.open(1, TIMEOUT).await, cluster.open(2, TIMEOUT).await);
    dead.write(Offset(0), page(1), Durability::Now).await.unwrap();
    for session in [1].into_iter().chain(3..43) {
        live.fence(Fence(session)).await.unwrap();
    }
    // All fenced sessions are recovered. Session 2 and those from 43 on are alive.
    let but: BTreeSet<Fence> = [Fence(2)].into();
    cluster.coordinator.enable_fence_pruning(MapServer::FENCE_PRUNE_BATCH, move || {
        FenceWatermark { below: 43, but: but.clone() }
    });
    let deadline = cluster.world.clock.now() + TIMEOUT;
    let known = KnownVersions { map: u64::MAX, fences: 0 };
    loop {
        let (server, start) = (ServerId(1), cluster.servers[&1].1.incarnation());
        let update =
            cluster.coordinator.news(server, start, known, deadline).await.unwrap().unwrap();
        if update.fenced.is_empty() {
            assert!(update.bygone.unwrap().covers(Fence(1)));
            break;
        }
        assert!(cluster.world.clock.now() < deadline, "the fences were not pruned: {update:?}");
        cluster.world.clock.sleep(Duration::from_millis(20)).await;
    }
    // Restarted servers never saw the list, but refuse the session too.
    cluster.power_loss().await;
    live.write(Offset(0), page(2), Durability::Now).await.unwrap();
    let again = cluster.open(1, TIMEOUT).await;
    for late in [dead, again] {
        let refused = late.write(Offset(0), page(3), Durability::Now).await;
        assert_eq!(refused, Err(Error::Fenced(1)));
    }
    let new = cluster.open(43, TIMEOUT).await;
    assert_eq!(new.read(Offset(0), PAGE).await.unwrap()[0], 2);
    new.write(Offset(0), page(4), Durability::Now).await.unwrap();
}

#[virtual_time]
#[test]
async fn returning_server_is_backfilled() {
    let mut cluster = Cluster::start().await;
    let disk = cluster.open(1, TIMEOUT).await;
    for number in 0..64 {
        disk.write(Offset(number * 3 * CHUNK), page(1), Durability::Later).await.unwrap();
    }
    disk.flush().await.unwrap();
    let store = cluster.kill(2);
    let began = cluster.world.clock.now();
    for number in 0..40 {
        disk.write(Offset(number * 3 * CHUNK), page(2), Durability::Later).await.unwrap();
        disk.discard(Offset((number + 100) * 3 * CHUNK), PAGE).await.unwrap();
    }
    disk.discard(Offset(50 * 3 * CHUNK), PAGE).await.unwrap();
    disk.flush().await.unwrap();
    let paused = cluster.world.clock.now().since(began);
    cluster.run(2, store).await;
    cluster.wait_until_settled(3).await;
    // Only the server that came back is left.
    cluster.kill(1);
    cluster.kill(3);
    let reader = cluster.open(2, TIMEOUT).await;
    for number in 0..64 {
        let expected = match number {
            50 => 0,
            0..40 => 2,
            _ => 1,
        };
        let bytes = reader.read(Offset(number * 3 * CHUNK), PAGE).await.unwrap();
        assert!(bytes.iter().all(|byte| *byte == expected), "page {number}: {}", bytes[0]);
    }
    assert!(paused < Duration::from_secs(6), "a dead server delayed writes for {paused:?}");
}

#[virtual_time]
#[test]
async fn add_drain_and_remove_under_load() {
    let mut cluster = Cluster::start().await;
    let disk = cluster.open(1, TIMEOUT).await;
    let deadline = |cluster: &Cluster| cluster.world.clock.now() + TIMEOUT;
    let add = Change::Add { server: ServerId(4), weight: 100, domain: String::new() };
    cluster.map.change(add, deadline(&cluster)).await.unwrap();
    cluster.run(4, MemStore::new(4)).await;
    cluster.map.change(Change::Drain(ServerId(1)), deadline(&cluster)).await.unwrap();
    let mut number = 0_u64;
    let mut longest = Duration::ZERO;
    loop {
        let began = cluster.world.clock.now();
        let bytes = page((number % 255) as u8 + 1);
        disk.write(Offset(number * 137 * BLOCK), bytes, Durability::Now).await.unwrap();
        longest = longest.max(cluster.world.clock.now().since(began));
        number += 1;
        let servers = cluster.map.servers(deadline(&cluster)).await.unwrap();
        let drained = servers.iter().any(|info| info.server.0 == 1 && info.groups == 0);
        if drained && number > 200 {
            break;
        }
        assert!(number < 20_000, "server 1 is never empty: {servers:?}");
        sleep(Duration::from_millis(1)).await;
    }
    cluster.map.change(Change::Remove(ServerId(1)), deadline(&cluster)).await.unwrap();
    cluster.kill(1);
    cluster.wait_until_settled(3).await;
    let reader = cluster.open(2, TIMEOUT).await;
    for number in 0..number {
        let bytes = reader.read(Offset(number * 137 * BLOCK), PAGE).await.unwrap();
        assert!(bytes.iter().all(|byte| *byte == (number % 255) as u8 + 1), "page {number}");
    }
    assert!(longest < Duration::from_secs(3), "a write waited for {longest:?}");
}

#[virtual_time]
#[test]
async fn full_server_is_not_backfilled() {
    let mut cluster = Cluster::start().await;
    let disk = cluster.open(1, TIMEOUT).await;
    for number in 0..100 {
        disk.write(Offset(number * 137 * BLOCK), page(7), Durability::Now).await.unwrap();
    }
    let deadline = cluster.world.clock.now() + TIMEOUT;
    let add = Change::Add { server: ServerId(4), weight: 100, domain: String::new() };
    cluster.map.change(add, deadline).await.unwrap();
    // A drain is accepted only while there is room.
    cluster.configure(Setting::RepairRate(Some(1))).await;
    cluster.run(4, MemStore::new(4)).await;
    cluster.map.change(Change::Drain(ServerId(1)), deadline).await.unwrap();
    let store = cluster.kill(4);
    cluster.run_with(4, store, u64::MAX).await;
    cluster.configure(Setting::RepairRate(None)).await;
    let left = async |cluster: &Cluster| {
        let servers = cluster.map.servers(deadline).await.unwrap();
        servers.iter().find(|info| info.server.0 == 1).map(|info| info.groups)
    };
    cluster.world.clock.sleep(Duration::from_millis(500)).await;
    assert_ne!(left(&cluster).await, Some(0), "groups with blocks wait");
    let store = cluster.kill(4);
    cluster.run(4, store).await;
    while left(&cluster).await != Some(0) {
        assert!(cluster.world.clock.now() < deadline, "the backfill did not resume");
        cluster.world.clock.sleep(Duration::from_millis(20)).await;
    }
}

#[virtual_time]
#[test]
async fn replication_factor_changes_under_load() {
    let mut cluster = Cluster::start().await;
    let disk = cluster.open(1, TIMEOUT).await;
    let mut number = 0_u64;
    for copies in [1, 3] {
        let deadline = cluster.world.clock.now() + TIMEOUT;
        cluster.map.change(Change::Replicate(copies), deadline).await.unwrap();
        loop {
            let bytes = page((number % 255) as u8 + 1);
            disk.write(Offset(number * 137 * BLOCK), bytes, Durability::Now).await.unwrap();
            number += 1;
            let view = cluster.map.view(0, deadline).await.unwrap().unwrap();
            let has = |chain: &Chain| chain.equal && chain.members.len() == usize::from(copies);
            if view.chains.iter().all(has) {
                break;
            }
            assert!(number < 20_000, "not {copies} copies: {view:?}");
            sleep(Duration::from_millis(1)).await;
        }
    }
    // Each of the three servers has all data.
    cluster.kill(1);
    cluster.kill(2);
    let reader = cluster.open(2, TIMEOUT).await;
    for number in 0..number {
        let bytes = reader.read(Offset(number * 137 * BLOCK), PAGE).await.unwrap();
        assert!(bytes.iter().all(|byte| *byte == (number % 255) as u8 + 1), "page {number}");
    }
}

#[virtual_time]
#[test]
async fn groups_split_under_load() {
    let cluster = Cluster::start().await;
    let disk = cluster.open(1, TIMEOUT).await;
    let work = |slot: u64| {
        let disk = Arc::clone(&disk);
        async move {
            for round in 1..=60_u64 {
                for number in 0..8 {
                    let at = (slot * 8 + number) * 3 * CHUNK;
                    let when = if number == 0 { Durability::Now } else { Durability::Later };
                    disk.write(Offset(at), page(round as u8), when).await.unwrap();
                    assert_eq!(disk.read(Offset(at), PAGE).await.unwrap()[0], round as u8);
                }
                // Discard chunks of all groups, outside the written range.
                disk.discard(Offset((slot + 1) << 50), 500 * CHUNK).await.unwrap();
                disk.flush().await.unwrap();
            }
        }
    };
    let split = async {
        for bits in 7..=9 {
            let deadline = cluster.world.clock.now() + TIMEOUT;
            while cluster.coordinator.split(GroupBits(bits), deadline).await.is_err() {
                assert!(cluster.world.clock.now() < deadline, "the chains were never all in sync");
                cluster.world.clock.sleep(Duration::from_millis(5)).await;
            }
        }
    };
    futures_util::future::join(futures_util::future::join_all((0..8).map(work)), split).await;
    cluster.wait_until_settled(3).await;
    assert_eq!(disk.unflushed(), 0);
    let reader = cluster.open(2, TIMEOUT).await;
    for number in 0..64 {
        let bytes = reader.read(Offset(number * 3 * CHUNK), PAGE).await.unwrap();
        assert!(bytes.iter().all(|byte| *byte == 60), "page {number}");
    }
}

#[virtual_time]
#[test]
async fn backfill_avoids_damaged_head_pages() {
    let cluster = Cluster::start().await;
    let disk = cluster.open(1, TIMEOUT).await;
    let deadline = cluster.world.clock.now() + TIMEOUT;
    cluster.map.change(Change::Replicate(2), deadline).await.unwrap();
    cluster.wait_until_settled(2).await;
    disk.write(Offset(0), page(7), Durability::Now).await.unwrap();
    let view = cluster.map.view(0, deadline).await.unwrap().unwrap();
    let chain = view.chain(view.group_of(MAIN, 0)).unwrap();
    let (head, other) = (chain.members[0].server, chain.members[1].server);
    assert!(cluster.servers[&head.0].0.damage(MAIN, 0));
    // Drain the only good copy.
    cluster.map.change(Change::Drain(other), deadline).await.unwrap();
    cluster.wait_until_drained(other).await;
    assert_eq!(disk.read(Offset(0), PAGE).await.unwrap()[0], 7);
}

#[virtual_time]
#[test]
async fn read_combines_good_pages_of_all_copies() {
    let cluster = Cluster::start().await;
    let disk = cluster.open(1, TIMEOUT).await;
    let mib = Bytes::from(vec![7; 1 << 20]);
    disk.write(Offset(0), vec![mib.clone()], Durability::Now).await.unwrap();
    for (server, (store, _)) in &cluster.servers {
        assert!(store.damage(MAIN, server * 4 * BLOCK));
    }
    assert_eq!(disk.read(Offset(0), 1 << 20).await, Ok(mib));
}

/// Counting only the groups being copied would underestimate the remaining time.
#[virtual_time]
#[test]
async fn backlog_covers_all_groups() {
    let mut cluster = Cluster::start_with(Transport::InProcess, 1).await;
    let disk = cluster.open(1, TIMEOUT).await;
    let store = cluster.kill(2);
    for number in 0..100 {
        disk.write(Offset(number * CHUNK), page(1), Durability::Now).await.unwrap();
    }
    cluster.run(2, store).await;
    let deadline = cluster.world.clock.now() + TIMEOUT;
    loop {
        let servers = cluster.map.servers(deadline).await.unwrap();
        let blocks = servers.iter().map(|info| info.owed).sum::<u64>() / BLOCK;
        // Each of the two heads sends one block before the rate limit applies.
        if blocks == 98 {
            return;
        }
        assert!(cluster.world.clock.now() < deadline, "the reported backlog is {blocks} blocks");
        cluster.world.clock.sleep(Duration::from_millis(20)).await;
    }
}
