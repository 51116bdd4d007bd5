//! A whole cluster with one mount on one data directory, in one process or several.

pub mod datadir;
pub mod embedded;
mod processes;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    config,
    failure::{Kind, OrFail as _, Outcome},
    mount_table::Origin,
};
use runtime::{parent, session::ClientIdentity, signals::Shutdown};
use world::World;

use self::{datadir::DataDir, embedded::Embedded, processes::Processes};
use crate::mounts::{attachment::Attachment, mounted::Mounted, options::MountOptions};

/// How often the child processes are checked.
const TICK: Duration = Duration::from_millis(200);

/// Runs every role in this process, until a shutdown signal arrives or the mount ends.
pub async fn run_embedded(
    world: &World,
    dir: &DataDir,
    mountpoint: &Path,
    timeout: Duration,
    on_ready: impl FnOnce(),
) -> Outcome {
    let pid_file = write_run_files(dir)?;
    let embedded = Embedded::start(world, dir).await?;
    let identity = ClientIdentity::mount(mountpoint, true);
    let attachment = Attachment {
        mountpoint: mountpoint.to_owned(),
        source: dir.client_file(),
        origin: Origin::new(&dir.client_file(), &embedded.access().volume),
        job_proxy: None,
    };
    let (access, options) = (embedded.access(), MountOptions::default());
    let mounted =
        Mounted::start(world, access, &attachment, identity, None, &options, timeout).await;
    let (mounted, mut shutdown) = match mounted {
        Ok(mounted) => mounted,
        Err(failure) => {
            embedded.stop().await?;
            return Err(failure);
        }
    };
    let workers = embedded.workers(world, dir, &mounted).await?;
    parent::report_ready();
    on_ready();
    tokio::select! {
        biased;
        () = shutdown.requested() => {}
        () = mounted.unmounted() => {}
    }
    // A worker that fails to stop must not prevent the mount's write-back.
    let mut stopped = Ok(());
    for worker in workers {
        stopped = stopped.and(worker.stop().await);
    }
    let unmounted = mounted.stop(timeout).await;
    embedded.stop().await?;
    let _ = std::fs::remove_file(pid_file);
    unmounted.and(stopped)
}

/// As [`run_embedded`], with every role in its own process. Restarts those that exit.
pub async fn run_processes(
    world: &World,
    dir: &DataDir,
    mountpoint: &Path,
    timeout: Duration,
    on_ready: impl FnOnce(),
) -> Outcome {
    let pid_file = write_run_files(dir)?;
    let mut processes = Processes::start(world, dir, mountpoint, timeout).await?;
    let mut shutdown = Shutdown::listen()?;
    parent::report_ready();
    on_ready();
    while !processes.has_mount_ended() {
        tokio::select! {
            biased;
            () = shutdown.requested() => break,
            () = world.clock.sleep(TICK) => {}
        }
        processes.tick().await;
    }
    processes.stop().await;
    let _ = std::fs::remove_file(pid_file);
    Ok(())
}

/// Writes the files through which other processes find the cluster. Returns the pid file.
fn write_run_files(dir: &DataDir) -> Outcome<PathBuf> {
    config::write(&dir.client_file(), &dir.client())?;
    let pid_file = dir.run().join("dev.pid");
    std::fs::write(&pid_file, format!("{}\n", std::process::id()))
        .or_fail(Kind::Failed, || format!("cannot write {}", pid_file.display()))?;
    Ok(pid_file)
}
