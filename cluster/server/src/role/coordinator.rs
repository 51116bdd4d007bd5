//! The coordinator role: one replica of each lock shard and of the volume map, served on one
//! listener.

use std::{sync::Arc, time::Duration};

use blockstore::{
    ids::{GroupBits, ServerId},
    map::{Map, MapConfig, MapRpc, MapServer, MapService},
};
use client::{
    config,
    coordinators::follower::Follower,
    failure::{Failure, Kind, OrFail as _, Outcome},
    tls,
};
use futures_util::{
    FutureExt as _,
    future::{join_all, select_all},
};
use lockservice::{Server, Service, Shard, Table, engine::Replicated};
use replica::{GroupConfig, Host, Mesh, Runtime, Transport};
use runtime::directory::lock_dir;
use runtime::{endpoint::Endpoint, reporting::VERSION};
use wire::{Identity, NodeId, Role, ServerHandle};
use world::{
    File, World,
    background::Owned,
    notes::{Inbox, Topic},
};

use crate::{
    admin::raft_groups::{MAP, group_of},
    role::{
        coordinator_disk::DiskWatch, coordinator_peers, coordinator_report::CoordinatorReporter,
        publisher::Publisher, slow_link,
    },
};

/// How long a shutdown waits for leadership transfers.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_millis(300);

/// A running coordinator.
pub(crate) struct Coordinator {
    world: World,
    pub(crate) node: u64,
    runtime: Runtime,
    /// The Raft hosts of the lock shards, indexed by shard.
    lock_hosts: Vec<Host<Table>>,
    map_host: Arc<Host<Map>>,
    /// The lock servers, indexed by shard.
    locks: Vec<Arc<Server>>,
    map: Arc<MapServer>,
    publisher: Publisher,
    slow_link_watch: Owned,
    serving: ServerHandle,
    /// Follows the membership of all coordinators.
    pub(crate) follower: Arc<Follower>,
    mesh: Arc<Mesh>,
    pub(crate) reporter: Arc<dyn monitor::Reporter>,
    disk: Arc<DiskWatch>,
    lock: Arc<dyn File>,
}

impl Coordinator {
    /// Starts the coordinator and serves it on its configured address.
    #[world::compile_once]
    pub(crate) async fn start_serving(
        world: &World,
        config: &config::Coordinator,
        exposed: bool,
    ) -> Outcome<Self> {
        let endpoint = Endpoint::of_coordinator(config).await?;
        check_replicas(config)?;
        tls::enable_as(world, &config.client, Role::Coordinator, config.node)?;
        endpoint.check_exposure(world, "coordinator", exposed)?;
        world::raise_descriptor_limit();
        let world = &world.with_private_files();
        let lock = lock_dir(world, &config.dir)?;
        super::generation::check_not_recovering(&config.dir)?;
        let started = format!("coordinator {} has started, with release {VERSION}", config.node);
        Inbox::of_process(world).add(Topic::Server, None, started);
        let me = config.client.identity(NodeId(config.node), Role::Coordinator);
        let follower =
            coordinator_peers::check_and_follow(world, me, config, &endpoint.advertise).await?;
        let (mesh, nodes) =
            coordinator_peers::open_mesh(world, me, config, &endpoint.advertise, &follower);
        let dir = config.dir.join(super::disk::COORDINATOR_STATE);
        let group = |group| {
            let mut settings =
                GroupConfig::new(me.cluster, group, me.node, nodes.clone(), dir.clone());
            settings.joining = config.joining;
            if let Some(timeout) = election_timeout_of_test() {
                (settings.election_min, settings.election_max) = (timeout, timeout * 3 / 2);
            }
            settings
        };
        let transport: Arc<dyn Transport> = mesh.clone();
        let cannot =
            || crate::inodes::cannot_start(&format!("coordinator {}", config.node), [&*config.dir]);
        let peers = config.joining || nodes.len() > 1;
        let disk = DiskWatch::start(world, &config.dir, &lock);
        let runtime = Runtime::open(world, me, &dir, peers).await.or_fail(Kind::Failed, cannot)?;
        let shards = shards_of(&config.client)?;
        let mut lock_hosts = Vec::new();
        for shard in shards.clone() {
            let settings = group(group_of(shard));
            let table = Table::for_shard(shard);
            let host = Host::open_on(world, &runtime, settings, table, transport.clone()).await;
            lock_hosts.push(host.or_fail(Kind::Failed, cannot)?);
        }
        let map_host = Host::open_on(world, &runtime, group(MAP), Map::new(), transport)
            .await
            .or_fail(Kind::Failed, cannot)?;
        let map_host = Arc::new(map_host);
        relay_to_block_servers(world, &map_host);
        let locks = serve_locks(world, me, config, &follower, &lock_hosts);
        let map = serve_map(world, config, &map_host, &lock_hosts[0]);
        let reporter =
            CoordinatorReporter::start(world, &runtime, &disk, &lock_hosts, &locks, &map_host);
        let server = super::enrollment::server(world, me, config, &follower, &locks[0])?;
        let server = add_services(world, server, &lock_hosts[0], &locks[0], &map);
        let quotas = super::quota_reader::Reader::new(world, &config.client, &follower);
        let server = monitor::quota_rpc::add_to(server, quotas.clone());
        let serving = monitor::rpc::add_to(server, reporter.clone())
            .service(mesh.service())
            .serve(&endpoint.listen)
            .await
            .or_fail(Kind::Failed, cannot)?;
        let address = &endpoint.advertise;
        tracing::info!(node = config.node, %address, version = VERSION, "coordinator started");
        let publisher = Publisher::start(
            world,
            &config.client,
            &follower,
            map.clone(),
            locks[0].clone(),
            quotas,
        );
        let slow_link_watch = slow_link::watch(world, &map_host, lock_hosts.clone());
        Ok(Self {
            world: world.clone(),
            node: config.node,
            runtime,
            lock_hosts,
            map_host,
            publisher,
            slow_link_watch,
            locks,
            map,
            serving,
            follower,
            mesh,
            reporter,
            disk,
            lock,
        })
    }

    /// The lock service of this coordinator.
    pub(crate) fn locks(&self) -> Arc<dyn Service> {
        self.locks[0].clone()
    }

    /// The volume map of this coordinator.
    pub(crate) fn map(&self) -> Arc<dyn MapService> {
        self.map.clone()
    }

    /// Waits until a Raft group has stopped because of an error, such as a failed log write. The
    /// state on disk is then unknown until a restart reads it.
    pub(crate) async fn failed(&self) -> Failure {
        let hosts = self.lock_hosts.iter().map(Host::role);
        let mut roles: Vec<_> = hosts.chain([self.map_host.role()]).collect();
        let stopped = |role: &replica::Role| *role == replica::Role::Stopped;
        // A closed channel also means that the group has stopped.
        let stopped = select_all(roles.iter_mut().map(|role| role.wait_for(stopped).boxed()));
        let superseded =
            super::generation::wait_until_superseded(&self.world, &self.mesh, &self.map_host);
        let disk_failure = tokio::select! {
            biased;
            failure = superseded => return failure,
            reason = self.disk.failure() => Some(reason),
            _ = stopped => None,
        };
        let groups = self.lock_hosts.iter().map(Host::status).chain([self.map_host.status()]);
        let cause = groups.filter_map(|status| status.stopped).next().or(disk_failure);
        let cause = cause.as_deref().unwrap_or("see its log for the cause");
        Failure::new(Kind::Failed, format!("coordinator {} has stopped: {cause}", self.node))
    }

    /// Shuts the coordinator down cleanly. Leadership is transferred before clients are
    /// disconnected, because with a short lease an election would use up most of a mount's
    /// remaining lease time.
    pub(crate) async fn stop(self) {
        drop(self.slow_link_watch);
        self.publisher.stop(&self.world).await;
        let deadline = self.world.clock.now() + LEADER_TRANSFER_TIMEOUT;
        let locks = self.lock_hosts.iter().map(|host| host.step_down(deadline).boxed());
        for transferred in join_all(locks.chain([self.map_host.step_down(deadline).boxed()])).await
        {
            if let Err(error) = transferred {
                tracing::debug!(node = self.node, %error, "leadership transfer before shutdown failed");
            }
        }
        self.locks.iter().for_each(|server| server.stop());
        self.follower.stop();
        self.mesh.wake_watchers();
        self.serving.stop(self.world.clock.now() + Duration::from_millis(500)).await;
        for host in self.lock_hosts {
            host.stop().await;
        }
        self.map_host.stop().await;
        self.runtime.stop().await;
        self.disk.note_stop(Arc::clone(&self.lock)).await;
        tracing::info!(node = self.node, "coordinator stopped");
    }
}

/// Only a build for tests reads this, because a leader's lease is safe only if all members agree.
fn election_timeout_of_test() -> Option<Duration> {
    let text = world::test_switch("PLUMERIA_TEST_ELECTION_TIMEOUT")?;
    humantime::parse_duration(&text).ok()
}

/// A new client knows no other relay than the coordinators.
fn relay_to_block_servers(world: &World, host: &Arc<Host<Map>>) {
    let host = Arc::downgrade(host);
    wire::relay_to(world, move |target| {
        let is_listed = |map: &mut Map| map.addresses().any(|(_, address)| address == target);
        host.upgrade().is_some_and(|host| host.with(is_listed))
    });
}

/// Rejects an unsupported number of replicas.
fn check_replicas(config: &config::Coordinator) -> Outcome {
    let replicas = config.replicas;
    if !(1..=5).contains(&replicas) {
        return Err(Failure::usage(format!(
            "replicas = {replicas} is invalid: a volume has one to five replicas"
        )));
    }
    Ok(())
}

/// The lock shards, starting with the home shard.
fn shards_of(client: &config::Client) -> Outcome<impl Iterator<Item = Shard> + Clone + use<>> {
    if !(1..=Shard::MAX_COUNT).contains(&client.lock_shards) {
        let message = format!("lock_shards must be between 1 and {}", Shard::MAX_COUNT);
        return Err(Failure::usage(message));
    }
    Ok((0..client.lock_shards).map(Shard))
}

/// Starts a server for each shard. Several shards are joined into one service, in which each server
/// reaches the leaders of the other shards.
fn serve_locks(
    world: &World,
    me: Identity,
    config: &config::Coordinator,
    follower: &Arc<Follower>,
    hosts: &[Host<Table>],
) -> Vec<Arc<Server>> {
    let settings = lockservice::server::Config { lease: config.client.lease };
    let start = |host: &Host<Table>| {
        Server::start(world.clone(), Arc::new(Replicated::new(host.clone())), settings)
    };
    let servers: Vec<Arc<Server>> = hosts.iter().map(start).collect();
    servers.iter().for_each(|server| server.limit_read_only_sessions(client::READ_ONLY_LOCKS));
    if servers.len() > 1 {
        Server::join(&servers, &coordinator_peers::shard_routers(world, me, follower, &servers));
    }
    servers
}

/// Starts the volume map's service. The home shard of the locks says which fences are still needed.
fn serve_map(
    world: &World,
    config: &config::Coordinator,
    host: &Host<Map>,
    home: &Host<Table>,
) -> Arc<MapServer> {
    let (domain, home) = (config.domain.clone().unwrap_or_default(), home.clone());
    let map = MapServer::open_for_growth(world, host.clone(), map_config(config), domain);
    map.enable_fence_pruning(MapServer::FENCE_PRUNE_BATCH, move || {
        home.with(|table| client::fence_watermark(table))
    });
    map
}

/// Adds the lock service, the registry and the volume map, and the rules of these and of Raft.
fn add_services(
    world: &World,
    server: wire::Server,
    home: &Host<Table>,
    locks: &Arc<Server>,
    map: &Arc<MapServer>,
) -> wire::Server {
    server
        .service(lockservice::adapter(world, locks.clone(), volume_names(map)))
        .service(lockservice::registry::adapter(world, locks.clone()))
        .service(MapRpc::serve(world, map.clone(), recoverers(home)))
        .rules(replica::rules().merge(lockservice::rules()).merge(blockstore::map::rules()))
}

/// Looks up in the volume map which volume has a namespace of locks.
fn volume_names(map: &Arc<MapServer>) -> lockservice::VolumeNames {
    let map = Arc::clone(map);
    Arc::new(move |namespace| {
        let catalog = map.local_catalog();
        catalog.named_volumes().find(|it| it.namespace == namespace.0).map(|it| it.name.clone())
    })
}

/// Looks up in the home shard which node may fence a session.
fn recoverers(home: &Host<Table>) -> blockstore::map::RecoveringNode {
    let home = home.clone();
    Arc::new(move |session| home.with(|table| client::recovering_node(table, session)))
}

pub(crate) fn map_config(config: &config::Coordinator) -> MapConfig {
    // A cluster that starts small gets the groups for its first complete set of servers.
    let servers = (config.servers.len() as u64).max(config.replicas.into());
    let spread = MapConfig::SPREAD;
    MapConfig {
        cluster: config.client.cluster,
        servers: config.servers.iter().map(|node| ServerId(*node)).collect(),
        replication: config.replicas,
        bits: GroupBits::for_spread(spread, servers, config.replicas),
        spread,
        lease: MapConfig::lease_for(config.client.lease),
        replace: MapConfig::REPLACE,
        rate: config.repair_rate,
    }
}
