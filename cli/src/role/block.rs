//! The block server role: a storage engine on one directory, served on one listener.

use std::{sync::Arc, time::Duration};

use blockstore::{
    engine::{Engine, EngineConfig},
    ids::ServerId,
    protocol::bulk::{BulkService, ConnectionPool},
    protocol::link::MapLink,
    server::{Server, ServerConfig},
    store::Store,
};
use wire::{NodeId, Role};
use world::World;

use crate::{
    config,
    failure::{Failure, Kind, OrFail as _, Outcome},
    role::endpoint::Endpoint,
};

/// How long a shutdown waits for writes in flight.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A running block server.
pub(crate) struct BlockServer {
    node: u64,
    server: Arc<Server>,
    serving: wire::ServerHandle,
    world: World,
}

impl BlockServer {
    /// Starts the server. It reaches its peers through `block_pool`, and attaches itself there so that
    /// other users of `block_pool` in this process call it directly.
    pub(crate) async fn start(
        world: &World,
        config: &config::Block,
        link: Arc<dyn MapLink>,
        block_pool: &ConnectionPool,
        exposed: bool,
    ) -> Outcome<Self> {
        let endpoint = Endpoint::of_block_server(config).await?;
        endpoint.check_exposure(world, "block server", exposed)?;
        let cannot = || format!("block server {} cannot start", config.node);
        let id = ServerId(config.node);
        let mut settings = EngineConfig::new(config.dir.clone(), config.client.cluster, id);
        settings.versions = super::VERSIONS;
        world::raise_descriptor_limit();
        let engine_world = world.clone();
        let opened = world.blocking(move || Engine::open(&engine_world, settings)).await;
        let store: Arc<dyn Store> = Arc::new(opened.or_fail(Kind::Failed, cannot)?);
        if store.usage().space.total == 0 {
            let dir = config.dir.display();
            let reason = format!("the file system of {dir} reports a size of zero to statvfs");
            return Err(Failure::new(Kind::Failed, format!("{}: {reason}; use another", cannot())));
        }
        // Bind before registering, because the map advertises the bound port.
        let listener = wire::listen(world, &endpoint.listen).await.or_fail(Kind::Failed, cannot)?;
        let settings = ServerConfig::new(id, endpoint.advertised(&listener.address()));
        let server = Server::start(world, settings, store, link, Arc::new(block_pool.clone()))
            .await
            .or_fail(Kind::Failed, cannot)?;
        block_pool.attach(id, server.clone());
        let me = super::identity(&config.client, NodeId(config.node), Role::Block);
        let serving = wire::bulk::serve(
            world,
            me,
            listener,
            Arc::new(BulkService::new(world, server.clone())),
        );
        Ok(Self { node: config.node, server, serving, world: world.clone() })
    }

    /// Waits until the server has stopped because of an error.
    pub(crate) async fn failed(&self) -> Failure {
        let reason = self.server.failure().await;
        Failure::new(Kind::Failed, format!("block server {} has stopped: {reason}", self.node))
    }

    /// Shuts the server down cleanly.
    pub(crate) async fn stop(self) -> Outcome {
        let stopped = self.server.stop(SHUTDOWN_TIMEOUT).await;
        self.serving.stop(self.world.clock.now() + Duration::from_millis(200)).await;
        let clean = stopped
            .or_fail(Kind::Failed, || format!("block server {} did not stop cleanly", self.node))?;
        if !clean {
            tracing::warn!(
                "block server {} stopped with writes in flight; it will resync at its next start",
                self.node
            );
        }
        Ok(())
    }
}
