//! The node service: publishes claims as bind mounts of shared mounts.
//!
//! The daemons of the shared mounts are not part of this process, and outlive it. A new driver finds
//! them through its state directory, and replaces them with its own program.

mod bind;
mod claim;
mod conditions;
mod daemon;
mod mounts;
mod records;
mod registration;
mod repair;
mod stats;

use std::{
    io,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use async_trait::async_trait;
use client::{
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use runtime::signals::Shutdown;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};
use world::World;

use self::{
    daemon::Daemons,
    mounts::Mounts,
    records::{Publication, Source, StateDir},
    repair::Repairs,
};
use crate::{
    capability::{Access, is_kubernetes_key},
    grpc::{Route, Server},
    handle::{Handle, require},
    identity::{Driver, service_capabilities},
    pending::Pending,
    proto::identity_server::IdentityServer,
    proto::{
        Empty, NodeInfo, PublishRequest, ServiceCapabilities, StatsRequest, StatsResponse,
        UnpublishRequest,
        node_server::{Node, NodeServer},
    },
};

const GET_VOLUME_STATS: i32 = 2;
const VOLUME_CONDITION: i32 = 4;
const SINGLE_NODE_MULTI_WRITER: i32 = 5;
const VOLUME_MOUNT_GROUP: i32 = 6;

const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The settings of the node service.
pub struct Settings {
    /// The name of this node in Kubernetes.
    pub node_id: String,
    /// The argument CLUSTER of `plumeria mount`.
    pub cluster: PathBuf,
    /// Holds the shared mounts and their records.
    pub state_dir: PathBuf,
    /// Makes a command that runs `plumeria`.
    pub program: fn() -> io::Result<Command>,
    /// The kubelet's directory for the registration of plugins.
    pub registration_dir: Option<PathBuf>,
    /// The cgroup for the daemons, outside that of the driver's container.
    pub daemon_cgroup: Option<PathBuf>,
    /// Options for every shared mount. Those of a claim override them.
    pub mount_options: Vec<String>,
    /// The service keeps the number of its abnormal volumes here.
    pub abnormal_volumes: Arc<AtomicU64>,
}

impl Settings {
    /// Settings without registration, cgroup and mount options.
    pub fn new(
        node_id: String,
        cluster: PathBuf,
        state_dir: PathBuf,
        program: fn() -> io::Result<Command>,
    ) -> Self {
        Self {
            node_id,
            cluster,
            state_dir,
            program,
            registration_dir: None,
            daemon_cgroup: None,
            mount_options: Vec::new(),
            abnormal_volumes: Arc::default(),
        }
    }
}

/// Serves the identity and node services until a shutdown signal arrives, and leaves all mounts in
/// place. Calls `on_ready` when it has tried to take over every daemon.
pub async fn run(
    world: &World,
    driver: Driver,
    settings: Settings,
    on_ready: impl FnOnce(),
) -> Outcome {
    let mut shutdown = Shutdown::listen()?;
    // This renews the node's certificate, also while nothing is mounted.
    client::tls::enable(world, &Client::find(&settings.cluster)?)?;
    let state = StateDir::open(&settings.state_dir).or_fail(Kind::Failed, || {
        format!("cannot use the state directory {}", settings.state_dir.display())
    })?;
    let daemons = Daemons::new(&settings, driver.timeout)?;
    let mounts = Arc::new(Mounts::new(world, state, daemons, driver.timeout));
    let service = Service {
        world: world.clone(),
        node_id: settings.node_id,
        mounts: Arc::clone(&mounts),
        pending: Pending::default(),
    };
    let routes =
        vec![Route::new(IdentityServer::new(driver.clone())), Route::new(NodeServer::new(service))];
    let server = Server::start(world, &driver.socket, routes).await?;
    let (refuse, mut refusals) = mpsc::channel(1);
    let registration = match &settings.registration_dir {
        Some(directory) => Some(registration::serve(world, &driver, directory, refuse).await?),
        None => None,
    };
    let repair = async {
        let mut repairs = Repairs::new(world, Arc::clone(&mounts));
        repairs.run_round().await;
        on_ready();
        let conditions = conditions::keep_counting(world, &mounts, &settings.abnormal_volumes);
        tokio::join!(repairs.keep_running(), conditions);
    };
    tokio::select! {
        biased;
        () = shutdown.requested() => Ok(()),
        Some(failure) = refusals.recv() => Err(failure),
        failure = lost_socket(world, [Some(&server), registration.as_ref()]) => Err(failure),
        () = repair => Ok(()),
    }
}

/// Completes once the kubelet can no longer reach the driver, which only a restart repairs.
async fn lost_socket(world: &World, servers: [Option<&Server>; 2]) -> Failure {
    loop {
        world.clock.sleep(SOCKET_CHECK_INTERVAL).await;
        if let Some(server) = servers.iter().flatten().find(|it| !world.disk.exists(&it.socket)) {
            let message =
                format!("{} was removed: start the driver again", server.socket.display());
            return Failure::new(Kind::Failed, message);
        }
    }
}

struct Service {
    world: World,
    node_id: String,
    mounts: Arc<Mounts>,
    pending: Pending,
}

impl Service {
    /// Runs `work` on a thread, where it continues if the caller gives up. Each of its steps has a
    /// timeout.
    async fn change_target(
        &self,
        target: &str,
        work: impl FnOnce(&Mounts, &Path) -> Result<(), Status> + Send + 'static,
    ) -> Result<Response<Empty>, Status> {
        let operation = self.pending.begin(target)?;
        let (mounts, target) = (Arc::clone(&self.mounts), PathBuf::from(target));
        let change = move || {
            let _operation = operation;
            work(&mounts, &target).inspect_err(|status| {
                tracing::warn!(?target, error = status.message(), "operation on a target failed");
            })
        };
        self.world.blocking(change).await.map(|()| Response::new(Empty {}))
    }
}

#[async_trait]
impl Node for Service {
    async fn node_get_capabilities(
        &self,
        _: Request<Empty>,
    ) -> Result<Response<ServiceCapabilities>, Status> {
        Ok(service_capabilities(&[
            GET_VOLUME_STATS,
            VOLUME_CONDITION,
            SINGLE_NODE_MULTI_WRITER,
            VOLUME_MOUNT_GROUP,
        ]))
    }

    async fn node_get_info(&self, _: Request<Empty>) -> Result<Response<NodeInfo>, Status> {
        Ok(Response::new(NodeInfo { node_id: self.node_id.clone() }))
    }

    async fn node_publish_volume(
        &self,
        request: Request<PublishRequest>,
    ) -> Result<Response<Empty>, Status> {
        let PublishRequest { volume_id, target_path, volume_capability, readonly, volume_context } =
            request.into_inner();
        require("target_path", &target_path)?;
        let capability = volume_capability
            .ok_or_else(|| Status::invalid_argument("volume_capability is missing"))?;
        let Access { mut options, is_exclusive, group } =
            Access::of(&capability).map_err(Status::invalid_argument)?;
        options.flags.read_only |= readonly;
        // Ignoring an attribute such as `snapshot` would publish other files than the user expects.
        if let Some(key) = volume_context.keys().find(|key| !is_kubernetes_key(key)) {
            return Err(Status::invalid_argument(format!(
                "unknown volume attribute {key:?}: use the volume handle and mount options"
            )));
        }
        let source = Source { volume: Handle::parse(&volume_id)?.volume, options: options.shared };
        let publication = Publication {
            volume_id,
            flags: options.flags,
            is_exclusive,
            published_at: self.world.clock.wall().seconds,
            was_interrupted: false,
        };
        let publish = move |mounts: &Mounts, target: &Path| {
            mounts.publish(target, &source, publication, group)
        };
        self.change_target(&target_path, publish).await
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<UnpublishRequest>,
    ) -> Result<Response<Empty>, Status> {
        let UnpublishRequest { volume_id, target_path } = request.into_inner();
        require("volume_id", &volume_id)?;
        require("target_path", &target_path)?;
        let unpublish = move |mounts: &Mounts, target: &Path| mounts.unpublish(target, &volume_id);
        self.change_target(&target_path, unpublish).await
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<StatsRequest>,
    ) -> Result<Response<StatsResponse>, Status> {
        let StatsRequest { volume_id, volume_path } = request.into_inner();
        require("volume_id", &volume_id)?;
        require("volume_path", &volume_path)?;
        let (mounts, now) = (Arc::clone(&self.mounts), self.world.clock.wall().seconds);
        let measure = move || stats::report(&mounts, Path::new(&volume_path), &volume_id, now);
        self.world.blocking(measure).await.map(Response::new)
    }
}
