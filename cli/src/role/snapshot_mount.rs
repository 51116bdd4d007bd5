//! Serves a snapshot to the kernel. Such a mount has no session and takes no locks, so it never
//! delays another mount.

use std::{path::Path, sync::Arc, time::Duration};

use client::Connector;
use monitor::Reporter;
use world::World;

use crate::{
    control::Daemon,
    failure::{Kind, OrFail as _, Outcome},
    mount_options::MountOptions,
    mountpoint::remove_dead_mounts,
    role::{client_report, reporting, watchdog},
    signals::Shutdown,
};

/// Mounts the snapshot `name`, calls `ready`, and returns once it is unmounted.
pub(crate) async fn serve_snapshot(
    world: &World,
    (connector, name): (&Connector, &str),
    (source, mountpoint, options): (&Path, &Path, &MountOptions),
    timeout: Duration,
    ready: impl FnOnce(&mount::Mount),
) -> Outcome {
    let fs = connector.open_snapshot(name).await?;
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
    tracing::info!(?mountpoint, snapshot = name, "mount started");
    ready(&mount);
    tokio::select! {
        biased;
        () = shutdown.requested() => {}
        _ = mount.ended() => {}
    }
    let unmounted = mount.unmount(timeout, true).await;
    watchdog.iter().for_each(world::Task::abort);
    unmounted.or_fail(Kind::Failed, || "cannot unmount cleanly".into())
}

/// Reports on the mount of a snapshot.
pub(crate) fn snapshot_reporter(world: &World, mount: &mount::Mount) -> Arc<dyn Reporter> {
    let (world, fs, monitor) = (world.clone(), mount.fs(), mount.monitor());
    reporting::reporter(move || client_report::of_mount(&world, &fs, &monitor))
}
