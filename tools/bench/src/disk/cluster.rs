//! The block servers under test: either three processes and a coordinator over TCP, or three
//! in-process servers.

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::{Result, bail};
use blockstore::{
    Fence,
    client::{Client, ClientConfig},
    engine::{Engine, EngineConfig},
    ids::{GroupBits, ServerId, Volume},
    map::{MapClient, MapConfig, MapServer, MapService, RemoteMap, ServerState},
    protocol::bulk::ConnectionPool,
    protocol::service::Dial,
    server::{Server, ServerConfig},
};
use launcher::{Launcher, free_ports};
use wire::{ClusterId, Identity, NodeId, Role};
use world::{Address, World};

use crate::{cluster::find_program, measure::scratch_in};

pub(super) const SERVERS: [u64; 3] = [11, 12, 13];
const CLUSTER: u128 = 5;
/// A volume that holds no file system.
pub(super) const VOLUME: Volume = Volume(9);
/// How long a cluster may take to become healthy at startup.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// What a client needs to connect to a cluster.
#[derive(Clone)]
pub(super) struct Connector {
    pub(super) world: World,
    pub(super) map: MapClient,
    pub(super) dialer: Arc<dyn Dial>,
}

impl Connector {
    /// Opens the disk for a session.
    pub(super) async fn open(&self, session: u64) -> Result<Arc<Client>> {
        let config = ClientConfig { volume: VOLUME, ..ClientConfig::new(Fence(session)) };
        Ok(client::open_volume(&self.world, &self.map, &self.dialer, config).await?)
    }

    /// Waits until every server is up and has all its replicas.
    pub(super) async fn wait_until_healthy(&self, timeout: Duration) -> Result<()> {
        let deadline = self.world.clock.now() + timeout;
        loop {
            let servers = self.map.servers(deadline).await?;
            let is_healthy = |one: &blockstore::map::ServerInfo| {
                one.state == ServerState::Up && one.missing == 0 && one.groups > 0
            };
            if servers.len() == SERVERS.len() && servers.iter().all(is_healthy) {
                return Ok(());
            }
            if self.world.clock.now() > deadline {
                bail!("the block servers did not become healthy: {servers:?}");
            }
            self.world.clock.sleep(Duration::from_millis(20)).await;
        }
    }
}

fn identity() -> Identity {
    Identity::new(ClusterId(CLUSTER), NodeId(99), Role::Mount)
}

/// A coordinator and three block servers, each a process.
pub(super) struct Processes {
    launcher: Launcher,
    /// The `[client]` table of every configuration file.
    client: String,
    pub(super) connector: Connector,
}

impl Processes {
    pub(super) async fn start(world: &World, dir: &Path) -> Result<Self> {
        let mut launcher = Launcher::new(find_program()?, scratch_in(dir)?);
        let [port] = free_ports(Ipv4Addr::LOCALHOST)?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let client = format!(
            "[client]\ncluster = \"{CLUSTER:032x}\"\nlease = \"3s\"\ncoordinators = [{{ node = 1, address = \"{address}\" }}]\n"
        );
        let data = launcher.path("coordinator");
        let config =
            format!("dir = {data:?}\nnode = 1\nreplicas = 3\nservers = {SERVERS:?}\n{client}");
        launcher.start_role("coordinator", "coordinator", &config)?;
        let map = RemoteMap::new(world, identity(), &Address::Tcp(address));
        let map = MapClient::new(world, vec![(1, Arc::new(map) as Arc<dyn MapService>)]);
        let dialer: Arc<dyn Dial> = Arc::new(ConnectionPool::new(world, identity()));
        let connector = Connector { world: world.clone(), map, dialer };
        let mut cluster = Self { launcher, client, connector };
        for server in SERVERS {
            cluster.run(server)?;
        }
        cluster.connector.wait_until_healthy(STARTUP_TIMEOUT).await?;
        Ok(cluster)
    }

    /// Starts a block server, reusing its data directory if there is one.
    pub(super) fn run(&mut self, server: u64) -> Result<()> {
        let name = server.to_string();
        let data = self.launcher.path(&name);
        let config =
            format!("dir = {data:?}\nnode = {server}\nlisten = \"127.0.0.1:0\"\n{}", self.client);
        Ok(self.launcher.start_role("block", &name, &config)?)
    }

    /// Kills a server and deletes its data.
    pub(super) fn destroy_server(&mut self, server: u64) -> Result<()> {
        let name = server.to_string();
        self.launcher.kill(&name)?;
        Ok(fs::remove_dir_all(self.launcher.path(&name))?)
    }

    /// The process IDs of the running servers.
    pub(super) fn pids(&self) -> BTreeMap<u64, u32> {
        let pid = |server: u64| Some((server, self.launcher.process_id(&server.to_string()).ok()?));
        SERVERS.into_iter().filter_map(pid).collect()
    }
}

/// Three block servers in this process, reached by function call.
pub(super) struct InProcess {
    servers: Vec<Arc<Server>>,
    pub(super) connector: Connector,
}

impl InProcess {
    pub(super) async fn start(world: &World, dir: &Path) -> Result<Self> {
        let map = MapServer::solo(
            world,
            MapConfig {
                cluster: CLUSTER,
                servers: SERVERS.map(ServerId).into(),
                replication: 3,
                bits: GroupBits::for_spread(MapConfig::SPREAD, SERVERS.len() as u64, 3),
                spread: MapConfig::SPREAD,
                lease: Duration::from_secs(3),
                replace: MapConfig::REPLACE,
                rate: 0,
            },
        );
        let map = MapClient::new(world, vec![(1, map)]);
        let dialer = ConnectionPool::new(world, identity());
        let mut servers = Vec::new();
        for id in SERVERS.map(ServerId) {
            let data_dir = dir.join(id.to_string());
            fs::create_dir_all(&data_dir)?;
            let (own, config) = (world.clone(), EngineConfig::new(data_dir, CLUSTER, id));
            let store = Arc::new(
                world.blocking(move || Engine::open(&own, config, &Default::default())).await?,
            );
            let config = ServerConfig::new(id, Address::Unix(format!("/nowhere/{id}").into()));
            let (link, dial) = (Arc::new(map.clone()), Arc::new(dialer.clone()));
            let server = Server::start(world, config, store, link, dial).await?;
            dialer.attach(id, server.clone());
            servers.push(server);
        }
        let connector = Connector { world: world.clone(), map, dialer: Arc::new(dialer) };
        connector.wait_until_healthy(STARTUP_TIMEOUT).await?;
        Ok(Self { servers, connector })
    }

    pub(super) async fn stop(self) -> Result<()> {
        for server in self.servers {
            server.stop(Duration::from_secs(5)).await?;
        }
        Ok(())
    }
}
