//! The life of a mount's daemon: its options, its start, reconnects, the watchdog, reloads and crashes.
//!
//! `mount` answers the kernel's requests, and this crate connects it to a cluster.
#![doc(hidden)]
#![expect(clippy::disallowed_methods, reason = "this crate manages mounts and processes directly")]

pub mod attachment;
pub mod crash;
pub mod disk_cache;
pub mod handover;
mod job_proxy;
mod kernel_monitor;
pub mod mounted;
pub mod mountpoint;
pub mod options;
pub mod reload;
mod snapshot;
mod state;
pub mod superblock;
mod unsaved;
pub mod watchdog;

use std::{ffi::OsString, path::PathBuf, sync::Arc, time::Duration};

use client::{config::Client, failure::Outcome, mount_table::Origin, remote::Remote};
use monitor::Reporter;
use runtime::{parent, reporting::Endpoints, session::ClientIdentity};
use world::{Address, Task, World, background};

use self::{
    attachment::Attachment,
    crash::Records,
    handover::{incoming::Predecessor, supervision::Supervision},
    mounted::Mounted,
    options::MountOptions,
    state::Announcer,
};

/// How often a new daemon tries the address of the option `http`, which its predecessor may still use.
const LISTEN_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A validated request for a new mount.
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
    /// The arguments of `plumeria` that repeat this plan, without `take_over`. A reload needs them.
    pub arguments: Vec<OsString>,
    /// A live mount on the mount point is taken over from its daemon.
    pub take_over: bool,
    /// The control socket of that daemon, if it has started this process.
    pub predecessor: Option<PathBuf>,
}

impl Plan {
    /// A plan with all flags off.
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
            arguments: Vec::new(),
            take_over: false,
            predecessor: None,
        }
    }
}

/// Mounts a volume, and serves it until a shutdown signal arrives, or it is unmounted or handed over.
pub async fn serve(
    world: &World,
    plan: &Plan,
    timeout: Duration,
    on_ready: impl FnOnce(),
) -> Outcome {
    let Plan { options, source, shown_source, client, mountpoint, exposed, of_dev, .. } = plan;
    let predecessor = Predecessor::find(world, plan, timeout).await?;
    let (http, late_http) = match predecessor {
        Some(_) => (None, options.http.clone()),
        None => (options.http.as_ref(), None),
    };
    let endpoints = Endpoints::start(world, http, *exposed).await?;
    world::raise_descriptor_limit();
    let remote = Remote::new(world, client, wire::Role::Mount, 0)?;
    let access = remote.access(world);
    let job_socket = job_proxy::Socket::bind(world, client, options);
    let attachment = Attachment {
        mountpoint: mountpoint.clone(),
        source: shown_source.as_ref().unwrap_or(source).clone(),
        origin: Origin::new(&Origin::of_source(source).config(), client.volume()),
        cluster: Some(client.cluster),
        job_proxy: job_socket.as_ref().map(|socket| socket.name.clone()),
    };
    let has_session = options.snapshot.is_none() && options.follow.is_none();
    let announcer = Announcer::new(world, &access, mountpoint, has_session);
    let report_ready = |reporter: Arc<dyn Reporter>| {
        endpoints.attach(&reporter);
        if let Some(address) = late_http {
            let serve =
                serve_http(world.clone(), address, *exposed, Arc::clone(&reporter), timeout);
            world.spawn("http endpoints", serve);
        }
        announcer.start(reporter);
        parent::report_ready();
        on_ready();
    };
    if !has_session {
        let identity = ClientIdentity::mount(mountpoint, *of_dev);
        let connector = identity.connector(world, &access, true, timeout).await?;
        let ready = |mount: &mount::Mount| report_ready(snapshot::snapshot_reporter(world, mount));
        let stopped = announcer.stop();
        return snapshot::serve_snapshot(
            world,
            &connector,
            plan,
            &attachment,
            predecessor,
            timeout,
            ready,
            stopped,
        )
        .await;
    }
    // The mount of `dev` replaces its earlier sessions by itself.
    let records = if *of_dev { None } else { Records::open(client) };
    let crash_task = records.clone().map(|records| {
        let (for_task, locks) = (world.clone(), Arc::clone(&access.services.locks));
        background::spawn(world, "crashed mounts", async move {
            records.keep_reporting(&for_task, &*locks).await;
        })
    });
    let supervision = Supervision::of_daemon()?;
    let (mounted, mut listener, mut shutdown) = Mounted::start(
        world,
        &access,
        plan,
        &attachment,
        supervision,
        predecessor,
        records,
        timeout,
    )
    .await?;
    let job_task = job_socket
        .zip(mounted.mount().connection())
        .map(|(socket, connection)| socket.serve(world, &attachment.origin, connection));
    report_ready(mounted.reporter());
    let switched = listener.run(mounted.mount(), &mut shutdown, async || mounted.outgoing()).await;
    crash_task.iter().chain(&job_task).for_each(Task::abort);
    announcer.stop().await;
    let ended = match switched {
        Some(switched) => mounted.hand_over(&mut listener, switched).await,
        None => mounted.stop(&mut listener, &mut shutdown, timeout).await,
    };
    listener.exit(ended, &mut shutdown).await
}

/// Serves the option `http` of a mount that was taken over, as soon as the address is free.
#[world::compile_once]
async fn serve_http(
    world: World,
    address: Address,
    exposed: bool,
    reporter: Arc<dyn Reporter>,
    timeout: Duration,
) {
    let mut warn_at = Some(world.clock.now() + timeout);
    let endpoints = loop {
        match Endpoints::start(&world, Some(&address), exposed).await {
            Ok(endpoints) => break endpoints,
            Err(failure) if warn_at.take_if(|at| *at <= world.clock.now()).is_some() => {
                tracing::error!("{failure:#}; the mount serves, and keeps trying");
            }
            Err(_) => {}
        }
        world.clock.sleep(LISTEN_RETRY_INTERVAL).await;
    };
    endpoints.attach(&reporter);
    std::future::pending::<()>().await;
}
