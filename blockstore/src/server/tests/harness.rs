//! A cluster of three block servers in one process, with a volume map that is not replicated.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use wire::{ClusterId, Identity, NodeId, Role};
use world::{
    Address, World,
    testing::{DEADLINE, sleep, test_world},
};

use crate::protocol::{
    mutation::Mutation,
    request::{MemberRequest, Read},
};
use crate::{
    client::{Client, ClientConfig},
    disk::Fence,
    ids::{ChainVersion, Group, GroupBits, Sequence, ServerId, Volume},
    map::{MAIN, MapClient, MapConfig, MapServer, MapView},
    protocol::{
        bulk::ConnectionPool,
        link::Chain,
        message::{Change, Freshness, Ticket, Write, Writer, page_sums},
        request::{Reply, Request},
        service::{Dial, Service},
    },
    server::{Server, ServerConfig},
    store::Store,
    testing::MemStore,
};

pub(super) const VOLUME: Volume = MAIN;
pub(super) const SESSION: u64 = 11;
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn pattern(length: u64, seed: u8) -> Vec<u8> {
    (0..length).map(|i| (i / 512) as u8 ^ (i as u8).wrapping_mul(31) ^ seed).collect()
}

pub(super) struct Cluster {
    pub(super) world: World,
    pub(super) coordinator: Arc<MapServer>,
    pub(super) map: MapClient,
    pub(super) pool: ConnectionPool,
    dir: Option<PathBuf>,
    memory: BTreeMap<u64, MemStore>,
    servers: BTreeMap<u64, Arc<Server>>,
    view: parking_lot::Mutex<Option<MapView>>,
}

impl Cluster {
    pub(super) async fn start() -> Self {
        Self::start_on(None).await
    }

    pub(super) async fn start_on(dir: Option<PathBuf>) -> Self {
        let world = test_world();
        let config = MapConfig {
            cluster: 7,
            servers: (1..=3).map(ServerId).collect(),
            replication: 3,
            bits: GroupBits(3),
            spread: 0,
            lease: Duration::from_secs(3),
            replace: MapConfig::REPLACE,
            rate: 0,
        };
        let coordinator = MapServer::solo(&world, config);
        let map = MapClient::new(&world, vec![(1, coordinator.clone())]);
        let me = Identity::new(ClusterId(7), NodeId(1), Role::Block);
        let pool = ConnectionPool::new(&world, me);
        let memory = (1..=3).map(|server| (server, MemStore::new(u128::from(server)))).collect();
        let (servers, view) = (BTreeMap::new(), parking_lot::Mutex::new(None));
        let mut cluster = Self { world, coordinator, map, pool, dir, memory, servers, view };
        for server in 1..=3 {
            cluster.restart(server).await;
        }
        cluster.serving().await;
        cluster
    }

    #[cfg(feature = "engine")]
    async fn engine(&self, dir: PathBuf, server: u64) -> Arc<dyn Store> {
        use crate::engine::{Engine, EngineConfig};
        let config = EngineConfig::new(dir.join(server.to_string()), 7, ServerId(server));
        // Whole blocks go to slots at once, where tests can damage them.
        let config = EngineConfig { light: 0, ..config };
        let deadline = self.world.clock.now() + DEADLINE;
        while self.world.clock.now() < deadline {
            // The engine of the server that crashed may still hold the directory.
            match Engine::open(&self.world, config.clone(), &Default::default()) {
                Ok(engine) => return Arc::new(engine),
                Err(error) => {
                    assert!(error.to_string().contains("in use"), "{error}");
                    sleep(Duration::from_millis(10)).await;
                }
            }
        }
        panic!("the directory was never unlocked");
    }

    #[cfg(not(feature = "engine"))]
    async fn engine(&self, _dir: PathBuf, _server: u64) -> Arc<dyn Store> {
        panic!("built without the engine")
    }

    pub(super) fn server(&self, server: u64) -> &Server {
        &self.servers[&server]
    }

    pub(super) async fn client(&self) -> Arc<Client> {
        self.client_of(Fence(SESSION)).await
    }

    pub(super) async fn client_of(&self, session: Fence) -> Arc<Client> {
        let dial = Arc::new(self.pool.clone());
        Client::open(&self.world, self.map.clone(), dial, ClientConfig::new(session)).await.unwrap()
    }

    pub(super) fn handle(&self, server: u64) -> Arc<Server> {
        Arc::clone(&self.servers[&server])
    }

    pub(super) fn chain_config(&self, offset: u64) -> Chain {
        let group = self.group(offset);
        self.view(|view| view.chain(group).unwrap().clone())
    }

    pub(super) fn store(&self, server: u64) -> &MemStore {
        &self.memory[&server]
    }

    pub(super) async fn restart(&mut self, server: u64) {
        let store: Arc<dyn Store> = match &self.dir {
            Some(dir) => self.engine(dir.clone(), server).await,
            None => Arc::new(self.memory[&server].clone()),
        };
        let address = Address::Unix(format!("/nowhere/{server}").into());
        // Small pages make each comparison span many batches.
        let defaults = ServerConfig::new(ServerId(server), address);
        let config = ServerConfig { reserve: 0, page: 3, ..defaults };
        let (link, dial) = (Arc::new(self.map.clone()), Arc::new(self.pool.clone()));
        let started = Server::start(&self.world, config, store, link, dial).await.unwrap();
        self.pool.attach(ServerId(server), Arc::clone(&started) as Arc<dyn Service>);
        self.servers.insert(server, started);
    }

    /// Kills a server, which loses its uncommitted data.
    pub(super) fn crash(&mut self, server: u64) {
        self.pool.detach(ServerId(server));
        self.servers.remove(&server);
        let after = self.memory[&server].restart();
        self.memory.insert(server, after);
    }

    pub(super) async fn stop(&mut self, server: u64) -> bool {
        let stopped = self.servers.remove(&server).unwrap();
        self.pool.detach(ServerId(server));
        let clean = stopped.stop(Duration::from_secs(1)).await.unwrap();
        let after = self.memory[&server].restart();
        self.memory.insert(server, after);
        clean
    }

    /// Waits until every chain serves.
    pub(super) async fn serving(&self) {
        let deadline = self.world.clock.now() + TIMEOUT;
        while self.servers.values().any(|server| {
            let status = server.status();
            // A server learns of its chains just before it has a lease.
            status.serving < 8 || status.lease_left_ms == 0
        }) {
            assert!(self.world.clock.now() < deadline, "the chains never started serving");
            sleep(Duration::from_millis(2)).await;
        }
        *self.view.lock() = self.map.view(0, deadline).await.unwrap();
    }

    fn view<R>(&self, read: impl FnOnce(&MapView) -> R) -> R {
        read(self.view.lock().as_ref().unwrap())
    }

    pub(super) fn group(&self, offset: u64) -> Group {
        self.view(|view| view.group_of(VOLUME, offset))
    }

    pub(super) fn same_group(&self, a: u64, b: u64) -> bool {
        self.group(a) == self.group(b)
    }

    pub(super) fn chain(&self, offset: u64) -> ChainVersion {
        let group = self.group(offset);
        self.view(|view| view.chain(group).unwrap().version)
    }

    pub(super) fn member(&self, position: usize, offset: u64) -> u64 {
        let group = self.group(offset);
        self.view(|view| view.chain(group).unwrap().members[position].server.0)
    }

    pub(super) async fn call(&self, position: usize, offset: u64, request: Request) -> Reply {
        self.call_for(position, offset, request, TIMEOUT).await
    }

    async fn call_for(
        &self,
        position: usize,
        offset: u64,
        request: Request,
        timeout: Duration,
    ) -> Reply {
        let server = ServerId(self.member(position, offset));
        let peer = self.pool.dial(server, &Address::Unix("/nowhere/x".into()));
        peer.call(request, self.world.clock.now() + timeout).await.unwrap()
    }

    fn request(&self, sequence: u64, floor: u64, group: Group, change: Change) -> Request {
        let writer = Writer { session: Fence(SESSION), client: 1 };
        let ticket = Ticket { writer, sequence: Sequence(sequence), floor: Sequence(floor) };
        let chain = self.view(|view| view.chain(group).unwrap().version);
        Request::Mutate { group, chain, ticket, mutation: Mutation::Data(change) }
    }

    pub(super) async fn mutate(&self, sequence: u64, group: Group, change: Change) -> Reply {
        let server = self.view(|view| view.chain(group).unwrap().members[0].server);
        let peer = self.pool.dial(server, &Address::Unix("/nowhere/x".into()));
        let deadline = self.world.clock.now() + TIMEOUT;
        peer.call(self.request(sequence, 1, group, change), deadline).await.unwrap()
    }

    fn change(offset: u64, bytes: &[u8], durable: bool) -> Change {
        Change::Write(Write {
            volume: VOLUME,
            offset,
            durable,
            condition: None,
            sums: page_sums(offset, bytes),
            body: bytes.to_vec().into(),
        })
    }

    pub(super) async fn write(
        &self,
        sequence: u64,
        offset: u64,
        bytes: &[u8],
        durable: bool,
    ) -> Reply {
        self.write_with_floor(sequence, 1, offset, bytes, durable).await
    }

    pub(super) async fn write_with_floor(
        &self,
        sequence: u64,
        floor: u64,
        offset: u64,
        bytes: &[u8],
        durable: bool,
    ) -> Reply {
        let change = Self::change(offset, bytes, durable);
        let request = self.request(sequence, floor, self.group(offset), change);
        self.call(0, offset, request).await
    }

    pub(super) async fn try_write(
        &self,
        sequence: u64,
        offset: u64,
        bytes: &[u8],
        timeout: Duration,
    ) -> Reply {
        let change = Self::change(offset, bytes, false);
        let request = self.request(sequence, 1, self.group(offset), change);
        self.call_for(0, offset, request, timeout).await
    }

    pub(super) async fn read_reply(&self, position: usize, offset: u64, length: u32) -> Reply {
        let request = Request::Read(Read {
            group: self.group(offset),
            chain: self.chain(offset),
            volume: VOLUME,
            offset,
            length,
            freshness: Freshness::Strong,
        });
        self.call(position, offset, request).await
    }

    pub(super) async fn read(&self, position: usize, offset: u64, length: usize) -> Vec<u8> {
        match self.read_reply(position, offset, u32::try_from(length).unwrap()).await {
            Reply::Data { body, .. } if body.is_empty() => vec![0; length],
            Reply::Data { body, sums, .. } => {
                assert_eq!(sums, page_sums(offset, &body));
                body.to_vec()
            }
            other => panic!("the read failed: {other:?}"),
        }
    }

    pub(super) async fn flush(&self, offset: u64) {
        for position in 0..3 {
            let groups = vec![(self.group(offset), self.chain(offset))];
            let reply =
                self.call(position, offset, Request::Member(MemberRequest::Flush { groups })).await;
            assert!(matches!(reply, Reply::Done { .. }), "{reply:?}");
        }
    }

    pub(super) async fn fence(&self, session: Fence) {
        self.map.fence(session, self.world.clock.now() + TIMEOUT).await.unwrap();
    }
}
