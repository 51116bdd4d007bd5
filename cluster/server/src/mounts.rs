//! The mount role, and requests to the mounts on this machine.

pub(crate) mod attachment;
pub mod crash;
mod job_proxy;
mod kernel_monitor;
pub mod mounted;
pub mod mountpoint;
pub mod options;
pub mod snapshot;
mod state;
pub mod superblock;
pub mod watchdog;

use std::{path::PathBuf, sync::Arc, time::Duration};

use client::{config::Client, failure::Outcome, mount_table::Origin, remote::Remote};
use monitor::Reporter;
use runtime::{parent, reporting::Endpoints, session::ClientIdentity};
use world::{Task, World};

use self::{
    attachment::Attachment, crash::Records, mounted::Mounted, options::MountOptions,
    state::Announcer,
};

/// A validated request for a new mount.
#[non_exhaustive]
pub struct Plan {
    /// The mount options.
    pub options: MountOptions,
    /// The client configuration file and any volume.
    pub source: PathBuf,
    /// What the kernel's mount table shows instead of `source`. `mount(8)` and systemd recognize a
    /// mount only by the source in its line of fstab.
    pub shown_source: Option<PathBuf>,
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
        Self {
            options,
            source,
            shown_source: None,
            client,
            mountpoint,
            exposed: false,
            of_dev: false,
        }
    }
}

/// Mounts a volume, and serves it until a shutdown signal arrives or it is unmounted.
pub async fn serve(
    world: &World,
    plan: &Plan,
    timeout: Duration,
    on_ready: impl FnOnce(),
) -> Outcome {
    let Plan { options, source, shown_source, client, mountpoint, exposed, of_dev } = plan;
    let endpoints = Endpoints::start(world, options.http.as_ref(), *exposed).await?;
    world::raise_descriptor_limit();
    let remote = Remote::new(world, client, wire::Role::Mount, 0)?;
    let access = remote.access(world);
    let identity = ClientIdentity::mount(mountpoint, *of_dev);
    let job_socket = job_proxy::Socket::bind(world, client, options);
    let attachment = Attachment {
        mountpoint: mountpoint.clone(),
        source: shown_source.as_ref().unwrap_or(source).clone(),
        origin: Origin::new(&Origin::of_source(source).config(), client.volume()),
        job_proxy: job_socket.as_ref().map(|socket| socket.name.clone()),
    };
    let announcer = Announcer::new(world, &access, mountpoint);
    let report_ready = |reporter: Arc<dyn Reporter>| {
        endpoints.attach(&reporter);
        announcer.start(reporter);
        parent::report_ready();
        on_ready();
    };
    if options.snapshot.is_some() || options.follow.is_some() {
        let connector = identity.connector(world, &access, true, timeout).await?;
        let ready = |mount: &mount::Mount| report_ready(snapshot::snapshot_reporter(world, mount));
        let served =
            snapshot::serve_snapshot(world, &connector, &attachment, options, timeout, ready).await;
        announcer.stop().await;
        return served;
    }
    // The mount of `dev` replaces its earlier sessions by itself.
    let records = if *of_dev { None } else { Records::open(client) };
    let crash_task = records.clone().map(|records| {
        let (for_task, locks) = (world.clone(), Arc::clone(&access.services.locks));
        let period = timeout.saturating_add(2 * client.lease);
        world.spawn("crashed mounts", async move {
            records.report_crashes(&for_task, &*locks, period).await;
        })
    });
    let (mounted, mut shutdown) =
        Mounted::start(world, &access, &attachment, identity, records, options, timeout).await?;
    let job_task = job_socket
        .zip(mounted.connection())
        .map(|(socket, connection)| socket.serve(world, &attachment.origin, connection));
    report_ready(mounted.reporter());
    tokio::select! {
        biased;
        () = shutdown.requested() => {}
        () = mounted.unmounted() => {}
    }
    crash_task.iter().chain(&job_task).for_each(Task::abort);
    announcer.stop().await;
    mounted.stop(timeout).await
}
