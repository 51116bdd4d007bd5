//! The mount role, and requests to the mounts on this machine.

mod kernel_monitor;
pub mod mounted;
pub mod mountpoint;
pub mod options;
pub mod snapshot;
pub mod watchdog;

use std::{path::PathBuf, time::Duration};

use client::{config::Client, failure::Outcome, remote::Remote};
use runtime::{parent, reporting::Endpoints, session::ClientIdentity};
use world::World;

use self::{mounted::Mounted, options::MountOptions};

/// A validated request for a new mount.
#[non_exhaustive]
pub struct Plan {
    /// The mount options.
    pub options: MountOptions,
    /// The client configuration file and any volume, as the kernel's mount table shows them.
    pub source: PathBuf,
    /// The cluster and the volume.
    pub client: Client,
    /// The canonical mount point.
    pub mountpoint: PathBuf,
    /// The option `http` may name any address.
    pub exposed: bool,
    /// The mount belongs to a `dev` cluster.
    pub of_dev: bool,
}

impl Plan {
    /// A plan with both flags off.
    pub const fn new(
        options: MountOptions,
        source: PathBuf,
        client: Client,
        mountpoint: PathBuf,
    ) -> Self {
        Self { options, source, client, mountpoint, exposed: false, of_dev: false }
    }
}

/// Mounts a volume, and serves it until a shutdown signal arrives or it is unmounted.
pub async fn serve(
    world: &World,
    plan: &Plan,
    timeout: Duration,
    on_ready: impl FnOnce(),
) -> Outcome {
    let Plan { options, source, client, mountpoint, exposed, of_dev } = plan;
    let endpoints = Endpoints::start(world, options.http.as_ref(), *exposed).await?;
    world::raise_descriptor_limit();
    let remote = Remote::new(world, client, wire::Role::Mount, 0)?;
    let access = remote.access(world);
    let identity = ClientIdentity::mount(mountpoint, *of_dev);
    let report_ready = || {
        parent::report_ready();
        on_ready();
    };
    if options.snapshot.is_some() || options.follow.is_some() {
        let connector = identity.connector(world, &access, true, timeout).await?;
        let ready = |mount: &mount::Mount| {
            endpoints.attach(&snapshot::snapshot_reporter(world, mount));
            report_ready();
        };
        return snapshot::serve_snapshot(
            world, &connector, source, mountpoint, options, timeout, ready,
        )
        .await;
    }
    let (mounted, mut shutdown) =
        Mounted::start(world, &access, source, mountpoint, identity, options, timeout).await?;
    endpoints.attach(&mounted.reporter());
    report_ready();
    tokio::select! {
        biased;
        () = shutdown.requested() => {}
        () = mounted.unmounted() => {}
    }
    mounted.stop(timeout).await
}
