//! Builds the handles through which a client reaches the services of a cluster.

use std::sync::Arc;

use blockstore::{
    map::{MapClient, MapService, RemoteMap},
    protocol::bulk::ConnectionPool,
    protocol::link::MapLink,
};
use fs::Fs;
use lockservice::{Member, Registry, Service};
use wire::{Identity, NodeId, Role};
use world::World;

use crate::{
    config::{Cache, Client, Peer},
    failure::Outcome,
};

/// A client's handles to the services of a cluster.
#[derive(Clone)]
pub(crate) struct Access {
    /// The lock service, the volume map and the block servers.
    pub(crate) services: client::Cluster,
    /// Connections to block servers. Servers in this process attach here and are called directly;
    /// others are reached at the addresses in the volume map.
    pub(crate) block_pool: ConnectionPool,
    /// Connections to MapReduce workers, local or remote.
    pub(crate) peers: mapreduce::Peers,
    /// The cache configuration of this client's file systems.
    pub(crate) cache: Cache,
}

impl Access {
    /// The cluster as jobs and workers see it, on a started file system.
    pub(crate) fn cluster(&self, fs: Arc<Fs>, registry: Registry) -> mapreduce::Cluster {
        let peers = self.peers.clone();
        mapreduce::Cluster { files: fs, peers, ballots: Some(Arc::new(registry)) }
    }
}

/// A cluster that runs in other processes.
pub(crate) struct Remote {
    pub(crate) me: Identity,
    client: Client,
}

impl Remote {
    /// The cluster that `client` describes, contacted as `role`. A `node` of 0 picks a random ID.
    pub(crate) fn new(world: &World, client: &Client, role: Role, node: u64) -> Outcome<Self> {
        crate::tls::enable_as(world, client, role, node)?;
        let node = NodeId(if node == 0 { world.rng().next_u64() >> 1 } else { node });
        Ok(Self { me: super::identity(client, node, role), client: client.clone() })
    }

    /// A block server's link to the volume map.
    pub(crate) fn link(&self, world: &World) -> Arc<dyn MapLink> {
        Arc::new(self.map(world))
    }

    pub(super) fn map(&self, world: &World) -> MapClient {
        let peer = |peer: &Peer| {
            let service: Arc<dyn MapService> =
                Arc::new(RemoteMap::new(world, self.me, &peer.address));
            (peer.node, service)
        };
        MapClient::new(world, self.client.coordinators.iter().map(peer).collect())
    }

    /// Creates the handles that a client needs.
    pub(crate) fn access(&self, world: &World) -> Access {
        let (me, peers) = (self.me, self.client.coordinators.clone());
        let members = move |world: &World| -> Vec<Member> {
            let peer = |peer: &Peer| {
                let service: Arc<dyn Service> = lockservice::Remote::new(world, me, &peer.address);
                (peer.node, service)
            };
            peers.iter().map(peer).collect()
        };
        let locks = lockservice::Router::new(world.clone(), members(world));
        let router = Arc::clone(&locks);
        let renewal_locks: client::LockServiceFactory =
            Arc::new(move |world| router.with_shared_leader(world.clone(), members(world)));
        let block_pool = ConnectionPool::new(world, self.me);
        let block_servers = Arc::new(block_pool.clone());
        Access {
            services: client::Cluster { locks, renewal_locks, map: self.map(world), block_servers },
            block_pool,
            peers: mapreduce::Peers::new(world, Some(self.me)),
            cache: self.client.cache.clone(),
        }
    }
}
