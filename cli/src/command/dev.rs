//! `plumeria dev`: runs a whole cluster on one data directory, in one process or several, in the
//! foreground or the background.

mod supervisor;

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use client::{
    config,
    failure::{Kind, OrFail as _, Outcome},
};
use monitor::HttpServer;
use world::World;

use self::supervisor::Supervisor;
use super::dashboard;
use crate::{
    args::Dev,
    datadir::DataDir,
    launch::{self, Lifetime},
    mount_options::MountOptions,
    mountpoint,
    output::{self, Output},
    role::{ClientIdentity, Embedded, Mounted},
    signals::Shutdown,
};

/// The file in the data directory that has the URL of the dashboard.
const DASHBOARD_FILE: &str = "run/dashboard.url";

/// Starts the same command in the background and returns when the mount is ready.
pub(crate) fn detach(world: &World, dev: &Dev, timeout: Duration, output: Output) -> Outcome {
    let started_at = Instant::now();
    let mountpoint = check_mountpoint(dev)?;
    // Create and validate the directory here, where errors reach the user. Then release its lock
    // for the child.
    let dir = DataDir::open(world, dev)?;
    let (root, run, layout) = (dir.root.clone(), dir.run(), dir.layout.clone());
    drop(dir);
    let mut arguments: Vec<OsString> =
        vec!["dev".into(), root.clone().into(), mountpoint.clone().into()];
    if dev.processes {
        arguments.push("--processes".into());
    }
    arguments.extend(dev.dashboard.as_ref().map(|address| format!("--dashboard={address}").into()));
    arguments.extend(dev.no_dashboard.then(|| "--no-dashboard".into()));
    arguments.extend(["--timeout".into(), humantime::format_duration(timeout).to_string().into()]);
    let pid =
        launch::start(&arguments, &run.join("dev.log"), Lifetime::Independent, timeout)?.detach();
    print_summary(output, &root, &mountpoint, layout.coordinators, started_at.elapsed());
    output.line(&format!("stop:            plumeria stop {}", dev.dir.display()));
    output.json(&serde_json::json!({"dir": root.to_string_lossy(), "mountpoint": mountpoint.to_string_lossy(), "pid": pid, "dashboard": dashboard_url(&root)}));
    Ok(())
}

/// Runs every role in this process.
pub(crate) async fn run(world: &World, dev: &Dev, timeout: Duration, output: Output) -> Outcome {
    let started_at = Instant::now();
    let mountpoint = check_mountpoint(dev)?;
    let dir = DataDir::open(world, dev)?;
    let _dashboard = start_dashboard(world, dev, &dir).await?;
    let pid_file = write_run_files(&dir)?;
    let embedded = Embedded::start(world, &dir).await?;
    let identity = ClientIdentity::mount(&mountpoint, true);
    let mounted = Mounted::start(
        world,
        embedded.access(),
        &dir.client_file(),
        &mountpoint,
        identity,
        &MountOptions::default(),
        timeout,
    )
    .await;
    let (mounted, mut shutdown) = match mounted {
        Ok(mounted) => mounted,
        Err(failure) => {
            embedded.stop().await?;
            return Err(failure);
        }
    };
    let workers = embedded.workers(world, &dir, &mounted).await?;
    launch::report_ready();
    if !launch::is_background() {
        print_summary(
            output,
            &dir.root,
            &mountpoint,
            dir.layout.coordinators,
            started_at.elapsed(),
        );
        output.line("stop:            Ctrl-C");
    }
    tokio::select! {
        biased;
        () = shutdown.requested() => {}
        () = mounted.unmounted() => {}
    }
    // A worker that fails to stop must not prevent the mount's write-back.
    let mut stopped = Ok(());
    for worker in workers {
        stopped = stopped.and(worker.stop(timeout).await);
    }
    let unmounted = mounted.stop(timeout).await;
    embedded.stop().await?;
    let _ = std::fs::remove_file(pid_file);
    unmounted.and(stopped)
}

fn check_mountpoint(dev: &Dev) -> Outcome<PathBuf> {
    let mountpoint = mountpoint::check(&dev.mountpoint, &dev.dir)?;
    mountpoint::warn_if_not_empty(&mountpoint);
    Ok(mountpoint)
}

/// Starts the dashboard, and stores its URL. The cluster runs without one if it cannot have the
/// default address, as in a container without a loopback interface.
async fn start_dashboard(world: &World, dev: &Dev, dir: &DataDir) -> Outcome<Option<HttpServer>> {
    let file = dir.root.join(DASHBOARD_FILE);
    let _ = std::fs::remove_file(&file);
    if dev.no_dashboard {
        return Ok(None);
    }
    let server = match dashboard::serve_locally(world, &dir.client(), dev.dashboard.as_ref()).await
    {
        Err(failure) if dev.dashboard.is_none() => {
            tracing::warn!("{failure:#}");
            return Ok(None);
        }
        server => server?,
    };
    std::fs::write(&file, server.url())
        .or_fail(Kind::Failed, || format!("cannot write {}", file.display()))?;
    Ok(Some(server))
}

fn dashboard_url(root: &Path) -> Option<String> {
    std::fs::read_to_string(root.join(DASHBOARD_FILE)).ok()
}

/// Writes the files through which other processes find the cluster. Returns the pid file.
fn write_run_files(dir: &DataDir) -> Outcome<PathBuf> {
    config::write(&dir.client_file(), &dir.client())?;
    let pid_file = dir.run().join("dev.pid");
    std::fs::write(&pid_file, format!("{}\n", std::process::id()))
        .or_fail(Kind::Failed, || format!("cannot write {}", pid_file.display()))?;
    Ok(pid_file)
}

/// Prints where the cluster is and which commands to try next.
fn print_summary(
    output: Output,
    root: &Path,
    mountpoint: &Path,
    coordinators: u8,
    elapsed: Duration,
) {
    let dir = root.display();
    output.heading(&format!(
        "Plumeria is mounted on {} (ready in {})",
        mountpoint.display(),
        output::seconds(elapsed)
    ));
    output.line(&format!("data:            {dir}"));
    output.line(&format!(
        "roles:           {}, 3 block servers, 1 mount, 2 workers",
        output::count(coordinators, "coordinator")
    ));
    if let Some(url) = dashboard_url(root) {
        output.line(&format!("dashboard:       {url}"));
    }
    output.line(&format!("mount again:     plumeria mount {dir} OTHER_MOUNTPOINT"));
    output.line(&format!("show status:     plumeria status {dir}"));
    output.line(&format!(
        "count words:     plumeria mr run wordcount {0}/INPUT {0}/OUTPUT",
        mountpoint.display()
    ));
}

/// Runs every role in its own process, and restarts those that exit.
pub(crate) async fn processes(
    world: &World,
    dev: &Dev,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let started_at = Instant::now();
    let mountpoint = check_mountpoint(dev)?;
    let dir = DataDir::open(world, dev)?;
    let _dashboard = start_dashboard(world, dev, &dir).await?;
    let pid_file = write_run_files(&dir)?;
    let mut supervisor = Supervisor::default();
    let started = supervisor.start(&dir, &mountpoint, timeout);
    if let Err(failure) = started {
        supervisor.stop(timeout);
        return Err(failure);
    }
    let mut shutdown = Shutdown::listen()?;
    launch::report_ready();
    if !launch::is_background() {
        print_summary(
            output,
            &dir.root,
            &mountpoint,
            dir.layout.coordinators,
            started_at.elapsed(),
        );
        output.line("stop:            Ctrl-C");
    }
    loop {
        let pause = world.clock.sleep(Duration::from_millis(200));
        tokio::select! {
            biased;
            () = shutdown.requested() => break,
            () = pause => {}
        }
        if let Err(failure) = supervisor.sync_block_servers(&dir, timeout) {
            tracing::error!("{failure:#}");
        }
        if supervisor.restart_exited(timeout) {
            break;
        }
    }
    supervisor.stop(timeout);
    let _ = std::fs::remove_file(pid_file);
    Ok(())
}
