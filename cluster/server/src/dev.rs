//! A whole cluster with one mount on one data directory, in one process or several.

pub mod datadir;
pub mod embedded;
mod gateway;
mod processes;

use std::{
    ffi::OsString,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    config,
    failure::{Kind, OrFail as _, Outcome},
    mount_table::Origin,
};
use job::worker::Worker;
use mount_service::{Plan, attachment::Attachment, mounted::Mounted, options::MountOptions};
use runtime::{parent, signals::Shutdown};
use world::World;

pub use self::gateway::S3Login;
use self::{datadir::DataDir, embedded::Embedded, processes::Processes};

/// How often the child processes are checked.
const TICK: Duration = Duration::from_millis(200);

/// Runs every role in this process, until a shutdown signal arrives or the mount ends. A reload
/// moves the mount to a child process. With `s3`, a gateway listens there.
pub async fn run_embedded(
    world: &World,
    dir: &DataDir,
    mountpoint: &Path,
    s3: Option<SocketAddr>,
    timeout: Duration,
    on_ready: impl FnOnce(),
) -> Outcome {
    let pid_file = write_run_files(dir)?;
    let embedded = Embedded::start(world, dir).await?;
    let (source, options) = (dir.client_file(), MountOptions::default());
    let mut plan = Plan::new(options, source, dir.client(), mountpoint.to_owned());
    (plan.of_dev, plan.arguments) = (true, mount_arguments(dir, mountpoint));
    let attachment = Attachment {
        mountpoint: mountpoint.to_owned(),
        source: dir.client_file(),
        origin: Origin::new(&dir.client_file(), &embedded.access().volume),
        cluster: Some(plan.client.cluster),
        job_proxy: None,
    };
    let access = embedded.access();
    // After a crash, each may need locks of the session that the other one replaces.
    let (mounted, gateway) = tokio::join!(
        Mounted::start_embedded(world, access, &plan, &attachment, timeout),
        gateway::start(world, dir, access, s3, timeout),
    );
    let ((mounted, mut listener, mut shutdown), gateway) = match (mounted, gateway) {
        (Ok(mounted), Ok(gateway)) => (mounted, gateway),
        (Ok((mounted, mut listener, mut shutdown)), Err(failure)) => {
            mounted.stop(&mut listener, &mut shutdown, timeout).await.and(embedded.stop().await)?;
            return Err(failure);
        }
        (Err(failure), gateway) => {
            gateway::stop(dir, gateway.ok().flatten(), timeout).await;
            embedded.stop().await?;
            return Err(failure);
        }
    };
    let (mut workers, mut are_separate) = (embedded.workers(world, dir, &mounted).await?, false);
    parent::report_ready();
    on_ready();
    let outgoing = async || {
        if !are_separate {
            stop_workers(&mut workers).await?;
            workers = embedded.separate_workers(world, dir, timeout).await?;
            are_separate = true;
        }
        mounted.outgoing()
    };
    let (unmounted, stopped) = match listener.run(mounted.mount(), &mut shutdown, outgoing).await {
        Some(switched) => {
            let handed_over = mounted.hand_over(&mut listener, switched).await;
            (listener.exit(handed_over, &mut shutdown).await, stop_workers(&mut workers).await)
        }
        None => {
            // A worker that fails to stop must not prevent the mount's write-back.
            let stopped = stop_workers(&mut workers).await;
            (mounted.stop(&mut listener, &mut shutdown, timeout).await, stopped)
        }
    };
    gateway::stop(dir, gateway, timeout).await;
    embedded.stop().await?;
    let _ = std::fs::remove_file(pid_file);
    unmounted.and(stopped)
}

async fn stop_workers(workers: &mut Vec<Worker>) -> Outcome {
    let mut stopped = Ok(());
    while let Some(worker) = workers.pop() {
        stopped = stopped.and(worker.stop().await);
    }
    stopped
}

/// The arguments of the mount's process, if it has one.
fn mount_arguments(dir: &DataDir, mountpoint: &Path) -> Vec<OsString> {
    vec!["mount".into(), "--of-dev".into(), dir.client_file().into(), mountpoint.into()]
}

/// As [`run_embedded`], with every role in its own process. Restarts those that exit.
pub async fn run_processes(
    world: &World,
    dir: &DataDir,
    mountpoint: &Path,
    s3: Option<SocketAddr>,
    timeout: Duration,
    on_ready: impl FnOnce(),
) -> Outcome {
    let pid_file = write_run_files(dir)?;
    let mut processes = Processes::start(world, dir, mountpoint, s3, timeout).await?;
    if let Some(address) = s3
        && let Err(failure) = S3Login::publish(world, dir, address, timeout).await
    {
        processes.stop().await;
        return Err(failure);
    }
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
    if processes.has_mount_ended() {
        tracing::warn!("the mount of `plumeria dev` has ended, so the cluster stops");
    }
    processes.stop().await;
    S3Login::remove(dir);
    let _ = std::fs::remove_file(pid_file);
    Ok(())
}

/// Writes the files through which other processes find the cluster. Returns the pid file.
fn write_run_files(dir: &DataDir) -> Outcome<PathBuf> {
    config::write(&dir.client_file(), &dir.client())?;
    S3Login::remove(dir);
    let pid_file = dir.run().join("dev.pid");
    std::fs::write(&pid_file, format!("{}\n", std::process::id()))
        .or_fail(Kind::Failed, || format!("cannot write {}", pid_file.display()))?;
    Ok(pid_file)
}
