//! Builds the handles through which a client reaches the services of a cluster.

use std::sync::Arc;

use blockstore::{
    map::{MapClient, MapService, RemoteMap},
    protocol::{bulk::ConnectionPool, link::MapLink},
};
use lockservice::Service;
use wire::{Identity, NodeId, Role};
use world::{Time, World};

use crate::{
    cluster::{Cluster, LockServiceFactory},
    config::{Cache, Client, Peer},
    coordinators::{follower::Follower, survey::Survey},
    failure::Outcome,
};

/// A client's handles to the services of a cluster.
#[derive(Clone)]
pub struct Access {
    /// The lock service, the volume map and the block servers.
    pub services: Cluster,
    /// Connections to block servers. Servers in this process attach here and are called directly;
    /// others are reached at the addresses in the volume map.
    pub block_pool: ConnectionPool,
    /// The identity with which this process calls the cluster.
    pub me: Identity,
    /// The cache configuration of this client's file systems.
    pub(crate) cache: Cache,
    /// The name of the volume that this client uses.
    pub volume: String,
}

impl Access {
    /// Handles with the default cache for the volume of `client`, for the process `me`.
    pub fn new(
        world: &World,
        client: &Client,
        me: Identity,
        locks: Arc<dyn Service>,
        map: MapClient,
    ) -> Self {
        let block_pool = ConnectionPool::new(world, me);
        Self {
            services: Cluster::new(locks, map, Arc::new(block_pool.clone())),
            block_pool,
            me,
            cache: Cache::default(),
            volume: client.volume().to_owned(),
        }
    }
}

/// A cluster that runs in other processes. Its handles follow the membership of the coordinators.
pub struct Remote {
    /// The identity with which this process calls the cluster.
    pub me: Identity,
    cache: Cache,
    volume: String,
    follower: Arc<Follower>,
}

impl Remote {
    /// The cluster that `client` describes, contacted as `role`. A `node` of 0 picks a random ID.
    pub fn new(world: &World, client: &Client, role: Role, node: u64) -> Outcome<Self> {
        crate::tls::enable_as(world, client, role, node)?;
        Ok(Self::with_tls_enabled(world, client, role, node))
    }

    /// As [`Remote::new`], after the caller has applied the client's `[tls]` table.
    pub fn with_tls_enabled(world: &World, client: &Client, role: Role, node: u64) -> Self {
        let node = NodeId(if node == 0 { world.rng().next_u64() >> 1 } else { node });
        let me = client.identity(node, role);
        let (cache, volume) = (client.cache.clone(), client.volume().to_owned());
        Self { me, cache, volume, follower: Follower::start(world, me, client) }
    }

    /// The cluster as a tool in a coordinator's process, which already follows the membership.
    pub fn of_coordinator(world: &World, client: &Client, follower: Arc<Follower>) -> Self {
        let me = client.identity(NodeId(world.rng().next_u64() >> 1), Role::Tool);
        Self { me, cache: Cache::default(), volume: client.volume().to_owned(), follower }
    }

    /// Queries the status of all coordinators.
    pub async fn survey(&self, deadline: Time) -> Survey {
        self.follower.directory().survey(Vec::new(), deadline).await
    }

    /// A block server's link to the volume map.
    pub fn link(&self, world: &World) -> Arc<dyn MapLink> {
        Arc::new(self.map(world))
    }

    /// A client of the volume map.
    pub fn map(&self, world: &World) -> MapClient {
        let me = self.me;
        self.follower.map(world, move |world, peer| -> Arc<dyn MapService> {
            Arc::new(RemoteMap::new(world, me, &peer.address))
        })
    }

    /// Creates the handles that a client needs.
    pub fn access(&self, world: &World) -> Access {
        let (me, follower) = (self.me, self.follower.clone());
        let connect = move |world: &World, peer: &Peer| -> Arc<dyn Service> {
            lockservice::Remote::new(world, me, &peer.address)
        };
        let locks = follower.router(world, None, connect);
        let router = Arc::clone(&locks);
        let renewal_locks: LockServiceFactory =
            Arc::new(move |world| follower.router(world, Some(&router), connect));
        let block_pool = ConnectionPool::new(world, self.me);
        let block_servers = Arc::new(block_pool.clone());
        Access {
            services: Cluster { locks, renewal_locks, map: self.map(world), block_servers },
            block_pool,
            me,
            cache: self.cache.clone(),
            volume: self.volume.clone(),
        }
    }
}
