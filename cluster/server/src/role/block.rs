//! The block server role: a storage engine on one directory, served on one listener.

use std::{
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use blockstore::{
    EngineOptions, Space, capacity,
    engine::{Engine, EngineConfig},
    ids::ServerId,
    protocol::{
        bulk::{BulkService, ConnectionPool},
        link::MapLink,
    },
    recorded_half, reserve_of,
    scrub::{ScrubConfig, Scrubber, rpc::ScrubService},
    server::{Server, ServerConfig},
    store::Store,
    usage::UsageService,
    volume_usage::VolumeUsageService,
};
use client::{
    config,
    failure::{Failure, Kind, OrFail as _, Outcome},
    identity,
};
use monitor::{Limitation, Reporter, rpc::ReportService};
use runtime::{endpoint::Endpoint, reporting};
use wire::{NodeId, Role, bulk::Extended};
use world::{Task, World, background};

use crate::inodes::{self, Inodes};

/// How long a shutdown waits for writes in flight.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a shutdown waits for its chains to have enough other members.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// A running block server.
pub(crate) struct BlockServer {
    node: u64,
    server: Arc<Server>,
    serving: wire::ServerHandle,
    scrubber: Arc<Scrubber>,
    scrub_task: Task,
    world: World,
    pub(crate) reporter: Arc<dyn Reporter>,
}

impl BlockServer {
    /// Determines where the server listens, and checks that it may.
    pub(crate) async fn endpoint(
        world: &World,
        config: &config::Block,
        exposed: bool,
    ) -> Outcome<Endpoint> {
        let endpoint = Endpoint::of_block_server(config).await?;
        endpoint.check_exposure(world, "block server", exposed)?;
        Ok(endpoint)
    }

    /// Starts the server, and formats its directory if that is empty; see [`super::disk`].
    ///
    /// The server reaches its peers through `block_pool`, and attaches itself there so that other
    /// users of `block_pool` in this process call it directly.
    #[world::compile_once]
    pub(crate) async fn start(
        world: &World,
        config: &config::Block,
        link: Arc<dyn MapLink>,
        block_pool: &ConnectionPool,
        endpoint: Endpoint,
    ) -> Outcome<Self> {
        let wanted = usable_half(world, config);
        let cannot = || {
            let dirs = [&*config.dir].into_iter().chain(wanted.as_deref());
            inodes::cannot_start(&format!("block server {}", config.node), dirs)
        };
        let id = ServerId(config.node);
        let mut settings = EngineConfig::new(config.dir.clone(), config.client.cluster, id);
        settings.versions = identity::versions();
        world::raise_descriptor_limit();
        let engine_world = world.clone();
        let index_cache = config.index_cache.map(|mib| mib << 20);
        let options = EngineOptions {
            index_cache,
            fast_half: wanted.clone(),
            metadata: fs::METADATA_ADDRESSES,
        };
        let opened = world.blocking(move || Engine::open(&engine_world, settings, &options)).await;
        let engine = Arc::new(opened.or_fail(Kind::Failed, cannot)?);
        super::limitations::report(world, &config.dir);
        if engine.fast_half() != wanted.as_deref() {
            let place = wanted.as_ref().unwrap_or(&config.dir).display();
            let detail = format!("the index and the journals could not be moved to {place}");
            let remedy = Some("see the server's log, and run `plumeria disk set` again".to_owned());
            Limitation { detail, remedy }.report();
        }
        let store: Arc<dyn Store> = engine.clone();
        if store.usage().space.total == 0 {
            let dir = config.dir.display();
            let reason = format!("the file system of {dir} reports a size of zero to statvfs");
            return Err(Failure::new(Kind::Failed, format!("{}: {reason}; use another", cannot())));
        }
        // Bind before registering, because the map advertises the bound port.
        let listener = wire::listen(world, &endpoint.listen).await.or_fail(Kind::Failed, cannot)?;
        let address = endpoint.advertised(&listener.address());
        let mut settings = ServerConfig::new(id, address.clone());
        settings.reserve = reserve_of(store.usage().space.total);
        let server = Server::start(world, settings, store, link, Arc::new(block_pool.clone()))
            .await
            .or_fail(Kind::Failed, cannot)?;
        block_pool.attach(id, server.clone());
        let me = config.client.identity(NodeId(config.node), Role::Block);
        let config::Scrub { period, rate, .. } = config.scrub;
        let scrub = ScrubConfig { period, rate, file: config.dir.join("scrub") };
        let scrubber = Scrubber::new(world, server.clone(), scrub).await;
        let scrub_task = background::spawn(world, "scrub", scrubber.clone().run());
        let dir = config.dir.display().to_string();
        let reporter = reporter(world.clone(), dir, server.clone(), engine, scrubber.clone());
        let service = BulkService::new(world, server.clone());
        let service = Extended { service, extension: ScrubService(scrubber.clone()) };
        let service = Extended { service, extension: UsageService::new(world, server.clone()) };
        let extension = VolumeUsageService::new(world, server.clone());
        let service = Extended { service, extension };
        let service = Arc::new(Extended { service, extension: ReportService(reporter.clone()) });
        let serving = wire::bulk::serve(world, me, listener, service);
        let (node, version) = (config.node, reporting::VERSION);
        tracing::info!(node, %address, dir = ?config.dir, version, "block server started");
        Ok(Self { node, server, serving, scrubber, scrub_task, world: world.clone(), reporter })
    }

    /// Waits until the server has stopped because of an error.
    pub(crate) async fn failed(&self) -> Failure {
        let reason = self.server.failure().await;
        Failure::new(Kind::Failed, format!("block server {} has stopped: {reason}", self.node))
    }

    /// Hands the server's chains over to their other members, if those can continue without it.
    pub(crate) async fn hand_over(&self) {
        if self.server.hand_over(HANDOVER_TIMEOUT).await {
            tracing::info!(node = self.node, "block server handed over its chains");
        }
    }

    /// The server's current incarnation.
    pub(crate) fn incarnation(&self) -> blockstore::ids::Incarnation {
        self.server.incarnation()
    }

    /// Shuts the server down cleanly.
    pub(crate) async fn stop(self) -> Outcome {
        self.scrub_task.abort();
        self.scrubber.save().await;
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
        tracing::info!(node = self.node, "block server stopped");
        Ok(())
    }
}

/// Where the server's index should be. A configured half in memory leaves it where it is.
fn usable_half(world: &World, config: &config::Block) -> Option<PathBuf> {
    let wanted = super::disk::fast_half(config)?;
    let Some(detail) = super::limitations::volatile_half(&wanted, &config.dir) else {
        return Some(wanted);
    };
    let remedy = Some("set `fast` to a directory on an SSD, or remove it".to_owned());
    Limitation { detail, remedy }.report();
    recorded_half(&*world.disk, &config.dir)
}

/// What a new server in `dir`, which may not exist yet, could take over from others.
pub(crate) fn capacity_of_new_disk(world: &World, dir: &Path) -> u64 {
    let dir = std::path::absolute(dir).unwrap_or_default();
    let disk = dir.ancestors().find_map(|it| world.disk.space(it).ok()).unwrap_or_default();
    let [total, free] = [disk.total, disk.free].map(|it| it.saturating_sub(reserve_of(disk.total)));
    capacity(Space { total, free }, 0)
}

fn reporter(
    world: World,
    dir: String,
    server: Arc<Server>,
    engine: Arc<Engine>,
    scrubber: Arc<Scrubber>,
) -> Arc<dyn Reporter> {
    let device = |half: &Path| Some((half.display().to_string(), half.metadata().ok()?.dev()));
    let fast_device = engine.fast_half().and_then(device);
    reporting::reporter(move || {
        let not_ready = (!server.has_lease()).then(|| "no lease from the coordinators".to_owned());
        reporting::report(&world, not_ready, |into| {
            server.collect_metrics(into);
            let stall = server.disk_stall();
            into.set_labeled(&metrics::catalog::DISK_STALL, &dir, stall.as_secs());
            engine.collect_metrics(into);
            for dir in [Path::new(&dir)].into_iter().chain(engine.fast_half()) {
                if let Some(inodes) = Inodes::of(dir) {
                    inodes.collect_metrics(dir, into);
                }
            }
            if let Some((half, device)) = &fast_device {
                into.set_labeled(&metrics::catalog::FAST_DISK_DEVICE, half, *device);
            }
            scrubber.collect_metrics(into);
        })
    })
}
