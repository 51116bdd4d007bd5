//! How a recovery and the block servers reach each other.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use blockstore::{
    VirtualDisk,
    client::ClientConfig,
    map::{MapClient, MapRpc, MapService},
    protocol::{bulk::ConnectionPool, message::Dial},
};
use client::failure::{Kind, OrFail as _, Outcome};
use futures_util::future::BoxFuture;
use wire::{NodeId, Role};
use world::World;

use super::target::{Target, identity};

/// How long calls in flight may take when the listener closes.
const STOP_TIMEOUT: Duration = Duration::from_millis(300);

/// The connections of a recovery. The simulator replaces the sockets with its own network.
#[async_trait]
pub trait Network: Sync {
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
    async fn serve(&self, map: Arc<dyn MapService>) -> Outcome<BoxFuture<'static, ()>> {
        let Self { world, target } = *self;
        let server = wire::Server::new(world, identity(target.coordinator()));
        let server = server.service(MapRpc::serve(world, map)).rules(blockstore::map::rules());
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
