//! Serves a snapshot or a read replica to the kernel. Such a mount has no session and takes no locks.

use std::{path::Path, sync::Arc, time::Duration};

use client::{
    Connector,
    failure::{Kind, OrFail as _, Outcome},
};
use monitor::Reporter;
use runtime::{control::Daemon, reporting, session::client_report, signals::Shutdown};
use world::World;

use super::{
    kernel_monitor::FuseMonitor, mountpoint::remove_dead_mounts, options::MountOptions, watchdog,
};

/// Mounts the snapshot or the read replica that the options name, calls `ready`, and returns once it is unmounted.
pub(crate) async fn serve_snapshot(
    world: &World,
    connector: &Connector,
    source: &Path,
    mountpoint: &Path,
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
    let path = mountpoint.to_owned();
    world.blocking(move || remove_dead_mounts(&path)).await?;
    let (kernel_options, mut extra) = options.for_kernel(source);
    extra.root = options.open_subdir(&fs).await?;
    let daemon = Daemon::describe_self(false);
    let mount = mount::serve_with(world, fs, mountpoint, &kernel_options, extra, daemon)
        .await
        .or_fail(Kind::Failed, || format!("cannot mount on {}", mountpoint.display()))?;
    let watchdog = mount.connection().map(|id| watchdog::spawn_without_lease(world, id));
    let max_lag = options.follow.map(tracing::field::debug);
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
    let world = world.clone();
    let fs = mount.fs();
    let monitor = FuseMonitor(mount.monitor());
    reporting::reporter(move || client_report::of_mount(&world, &fs, &monitor))
}
