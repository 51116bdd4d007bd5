//! A cluster in one process, with one block server in memory.

use std::{sync::Arc, time::Duration};

use blockstore::{
    ids::{GroupBits, ServerId},
    map::{MapClient, MapConfig, MapServer},
    protocol::bulk::ConnectionPool,
    server::{Server, ServerConfig},
    testing::MemStore,
};
use client::Connector;
use lockservice::{clerk, message::Kind, testing::LocalLocks};
use wire::{ClusterId, Identity, NodeId, Role};
use world::{Address, World, testing::FakeClock, testing::test_world};

const LEASE: Duration = Duration::from_secs(30);

pub(crate) struct Cluster {
    pub(crate) world: World,
    pub(crate) map: Arc<MapServer>,
    pub(crate) services: client::Cluster,
    _servers: (LocalLocks, Arc<Server>),
}

impl Cluster {
    pub(crate) async fn start() -> Self {
        let (world, id) = (test_world(), ServerId(1));
        // This fits two hours into the one that a scenario may take.
        let world = World { clock: FakeClock::accelerated(&world.clock, 2), ..world };
        let config = MapConfig {
            cluster: 1,
            servers: [id].into(),
            replication: 1,
            bits: GroupBits(1),
            spread: 0,
            lease: LEASE,
            replace: MapConfig::REPLACE,
            rate: 0,
        };
        let map = MapServer::solo(&world, config);
        let link = MapClient::new(&world, vec![(1, map.clone())]);
        let pool = ConnectionPool::new(&world, Identity::new(ClusterId(1), NodeId(1), Role::Block));
        let config =
            ServerConfig { reserve: 0, ..ServerConfig::new(id, Address::Unix("/server".into())) };
        let (store, dial) = (Arc::new(MemStore::new(1)), Arc::new(pool.clone()));
        let server = Server::start(&world, config, store, Arc::new(link.clone()), dial.clone());
        let server = server.await.unwrap();
        pool.attach(id, server.clone());
        let locks = LocalLocks::with_lease(world.clone(), LEASE);
        let services = client::Cluster::new(locks.server(), link, dial);
        Self { world, map, services, _servers: (locks, server) }
    }

    pub(crate) async fn sleep(&self, time: Duration) {
        self.world.clock.sleep(time).await;
    }

    pub(crate) fn connector(&self, owner: &str) -> Connector {
        let config = client::Config {
            session: clerk::Config {
                owner: owner.to_owned(),
                host: "test".to_owned(),
                kind: Kind::Mount,
                replace: false,
                patience: None,
            },
            local_host: None,
            fs: fs::Config::default(),
            format_owner: "format".to_owned(),
            root: fs::mkfs::Root { uid: 0, gid: 0, mode: 0o777 },
            timeout: Duration::from_secs(60),
        };
        Connector::new(self.world.clone(), self.services.clone(), config)
    }
}
