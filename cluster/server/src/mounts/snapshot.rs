//! Serves a snapshot or a read replica to the kernel. Such a mount has no session and takes no locks.

use std::{sync::Arc, time::Duration};

use client::{
    Connector,
    failure::{Kind, OrFail as _, Outcome},
};
use monitor::Reporter;
use runtime::{reporting, session::client_report, signals::Shutdown};
use world::World;

use super::{attachment::Attachment, kernel_monitor::FuseMonitor, options::MountOptions, watchdog};

/// Mounts the snapshot or the read replica that the options name, calls `ready`, and returns once it is unmounted.
pub(crate) async fn serve_snapshot(
    world: &World,
    connector: &Connector,
    attachment: &Attachment,
    options: &MountOptions,
    timeout: Duration,
    ready: impl FnOnce(&mount::Mount),
) -> Outcome {
    let connector = connector.clone().with_outage_policy(options.outage_policy());
    let (fs, following) = if let Some(max_lag) = options.follow {
        let replica = connector.follow(max_lag).await?;
        replica.keep_deleted(options.keep_deleted.unwrap_or(fs::follow::DEFAULT_KEEP_DELETED));
        (Arc::clone(replica.fs()), Some(world.spawn("read replica", replica.run())))
    } else {
        (connector.open_snapshot(options.snapshot.as_deref().unwrap_or_default()).await?, None)
    };
    let mut shutdown = Shutdown::listen()?;
    let mount = attachment.mount(world, fs, options).await?;
    let watchdog = mount.connection().map(|id| watchdog::spawn_without_lease(world, id));
    let max_lag = options.follow.map(tracing::field::debug);
    let mountpoint = &attachment.mountpoint;
    tracing::info!(?mountpoint, snapshot = options.snapshot, max_lag, "mount started");
    ready(&mount);
    tokio::select! {
        biased;
        () = shutdown.requested() => {}
        _ = mount.ended() => {}
    }
    let unmounted = mount.unmount(timeout, true).await;
    watchdog.iter().chain(&following).for_each(world::Task::abort);
    unmounted.or_fail(Kind::Failed, || "cannot unmount cleanly".into())
}

/// Reports on the mount of a snapshot or a read replica.
pub(crate) fn snapshot_reporter(world: &World, mount: &mount::Mount) -> Arc<dyn Reporter> {
    let monitor = FuseMonitor::new(world, mount);
    let (world, fs) = (world.clone(), mount.fs());
    reporting::reporter(move || client_report::of_mount(&world, &fs, &monitor))
}
