//! How a recovery and the block servers reach each other.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use blockstore::{
    VirtualDisk,
    client::ClientConfig,
    map::{MapClient, MapRpc, MapService},
    protocol::{bulk::ConnectionPool, service::Dial},
};
use client::failure::{Kind, OrFail as _, Outcome};
use futures_util::future::{BoxFuture, join_all};
use wire::{NodeId, Role};
use world::{Address, World};

use super::target::{Target, identity};

/// How long calls in flight may take when the listener closes.
const STOP_TIMEOUT: Duration = Duration::from_millis(300);
/// How long another coordinator has to say whether it leads.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The connections of a recovery. The simulator replaces the sockets with its own network.
#[async_trait]
pub trait Network: Sync {
    /// Returns a coordinator at one of `addresses` that leads a group.
    async fn find_leader(&self, addresses: &[Address]) -> Option<NodeId>;

    /// Serves `map` at the coordinator's address. Returns a future that closes the listener.
    async fn serve(&self, map: Arc<dyn MapService>) -> Outcome<BoxFuture<'static, ()>>;

    /// Opens a volume on the block servers that `map` names.
    async fn open_disk(
        &self,
        map: &MapClient,
        config: ClientConfig,
    ) -> Outcome<Arc<dyn VirtualDisk>>;
}

/// The network of the command.
pub(super) struct Sockets<'a> {
    pub(super) world: &'a World,
    pub(super) target: &'a Target,
}

#[async_trait]
impl Network for Sockets<'_> {
    async fn find_leader(&self, addresses: &[Address]) -> Option<NodeId> {
        let me = identity(self.target.coordinator());
        let deadline = self.world.clock.now() + STATUS_TIMEOUT;
        let mut queries = Vec::new();
        for address in addresses {
            queries.push(replica::fetch_status(self.world, me, address, deadline));
        }
        let mut groups = join_all(queries).await.into_iter().flatten().flatten();
        groups.find(|group| group.status.role.is_ready_leader()).map(|group| group.status.me)
    }

    async fn serve(&self, map: Arc<dyn MapService>) -> Outcome<BoxFuture<'static, ()>> {
        let Self { world, target } = *self;
        let server = wire::Server::new(world, identity(target.coordinator()));
        let server = server
            .service(MapRpc::serve(world, map, Arc::new(|_| None)))
            .rules(blockstore::map::rules());
        let serving = server.serve(&target.address).await;
        let listener =
            serving.or_fail(Kind::Failed, || "cannot listen in place of the coordinator".into())?;
        let clock = Arc::clone(&world.clock);
        Ok(Box::pin(async move {
            listener.stop(clock.now() + STOP_TIMEOUT).await;
        }))
    }

    async fn open_disk(
        &self,
        map: &MapClient,
        config: ClientConfig,
    ) -> Outcome<Arc<dyn VirtualDisk>> {
        let coordinator = self.target.coordinator();
        let me = coordinator.client.identity(NodeId(coordinator.node), Role::Tool);
        let servers: Arc<dyn Dial> = Arc::new(ConnectionPool::new(self.world, me));
        Ok(client::open_volume(self.world, map, &servers, config).await?)
    }
}
