//! `plumeria dev`: runs a whole cluster on one data directory, in one process or several, in the
//! foreground or the background.

use std::{
    ffi::OsString,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use monitor::HttpServer;
use mount_service::mountpoint;
use runtime::{child, parent};
use server::dev::{
    S3Login,
    datadir::{DataDir, Options},
    run_embedded, run_processes,
};
use world::World;
use world::shell::quoted;

use super::dashboard;
use crate::{
    args::Dev,
    dev_cluster::MOUNTPOINT_FILE,
    output::{self, Output},
};

/// The file in the data directory that has the URL of the dashboard.
const DASHBOARD_FILE: &str = "run/dashboard.url";
/// How many ports the S3 gateway tries, from the default one on, before it takes any free port.
const S3_PORTS: u16 = 10;

/// Starts the same command in the background and returns when the mount is ready.
pub(crate) fn detach(world: &World, dev: &Dev, timeout: Duration, output: Output) -> Outcome {
    let started_at = Instant::now();
    let mountpoint = check_mountpoint(dev)?;
    let s3 = s3_address(dev)?;
    // Create and validate the directory here, where errors reach the user. Then release its lock
    // for the child.
    let dir = open(world, dev)?;
    let (root, run, layout) = (dir.root.clone(), dir.run(), dir.layout.clone());
    drop(dir);
    let mut arguments: Vec<OsString> =
        vec!["dev".into(), root.clone().into(), mountpoint.clone().into()];
    if dev.processes {
        arguments.push("--processes".into());
    }
    arguments.extend(dev.dashboard.as_ref().map(|address| format!("--dashboard={address}").into()));
    arguments.extend(s3.map(|address| format!("--s3={address}").into()));
    arguments.extend(dev.no_dashboard.then(|| "--no-dashboard".into()));
    arguments.extend(["--timeout".into(), humantime::format_duration(timeout).to_string().into()]);
    let pid = child::detach(&arguments, &run.join("dev.log"), timeout)?;
    print_summary(output, &root, &mountpoint, layout.coordinators, started_at.elapsed());
    output.line(&format!("stop:            plumeria stop {}", quoted(&dev.dir)));
    output.json(&serde_json::json!({"dir": root.to_string_lossy(), "mountpoint": mountpoint.to_string_lossy(), "pid": pid, "dashboard": dashboard_url(&root), "s3": S3Login::read(&root)}));
    Ok(())
}

/// Runs the cluster until it is stopped.
pub(crate) async fn run(world: &World, dev: &Dev, timeout: Duration, output: Output) -> Outcome {
    let started_at = Instant::now();
    let mountpoint = check_mountpoint(dev)?;
    let s3 = s3_address(dev)?;
    let dir = open(world, dev)?;
    let record = dir.root.join(MOUNTPOINT_FILE);
    // Only advice depends on the file, so a full disk is no reason to fail here.
    if std::fs::write(&record, mountpoint.as_os_str().as_encoded_bytes()).is_err() {
        let _ = std::fs::remove_file(record);
    }
    let _dashboard = start_dashboard(world, dev, &dir).await?;
    let _notifier =
        server::start_notifier(world, &dir.client(), &dir.root, &client::identity::host_name());
    let on_ready = || {
        if !parent::is_background() {
            print_summary(
                output,
                &dir.root,
                &mountpoint,
                dir.layout.coordinators,
                started_at.elapsed(),
            );
            output.line("stop:            Ctrl-C");
        }
    };
    if dev.processes {
        run_processes(world, &dir, &mountpoint, s3, timeout, on_ready).await
    } else {
        run_embedded(world, &dir, &mountpoint, s3, timeout, on_ready).await
    }
}

fn open(world: &World, dev: &Dev) -> Outcome<DataDir> {
    let mut options = Options::default();
    options.dir.clone_from(&dev.dir);
    options.coordinators = dev.coordinators;
    options.replicas = dev.replicas;
    options.lease = dev.lease;
    options.lock_shards = dev.lock_shards;
    options.processes = dev.processes;
    DataDir::open(world, &options)
}

fn check_mountpoint(dev: &Dev) -> Outcome<PathBuf> {
    let mountpoint = mountpoint::check(&dev.mountpoint, &dev.dir)?;
    mountpoint::warn_if_not_empty(&mountpoint);
    Ok(mountpoint)
}

/// The gateway's address, with a fixed port, which it keeps if its process is restarted.
fn s3_address(dev: &Dev) -> Outcome<Option<SocketAddr>> {
    let Some(given) = dev.s3 else { return Ok(None) };
    if given.is_some_and(|address| !address.ip().is_loopback()) {
        return Err(Failure::usage(
            "--s3 takes only a loopback address: serve other machines with `plumeria s3 serve`",
        ));
    }
    if given.is_some_and(|address| address.port() != 0) {
        return Ok(given);
    }
    let ports = (s3_service::DEFAULT_PORT..s3_service::DEFAULT_PORT + S3_PORTS).chain([0]);
    let defaults: Vec<SocketAddr> = ports.map(|port| (Ipv4Addr::LOCALHOST, port).into()).collect();
    let candidates = given.map_or(defaults, |address| vec![address]);
    let free = TcpListener::bind(candidates.as_slice()).and_then(|it| it.local_addr());
    free.map(Some).or_fail(Kind::Failed, || "cannot find a port for S3".to_owned())
}

/// Starts the dashboard, and stores its URL. The cluster runs without one if it cannot have the
/// default address, as in a container without a loopback interface.
async fn start_dashboard(world: &World, dev: &Dev, dir: &DataDir) -> Outcome<Option<HttpServer>> {
    let file = dir.root.join(DASHBOARD_FILE);
    let _ = std::fs::remove_file(&file);
    if dev.no_dashboard {
        return Ok(None);
    }
    let server = match dashboard::serve_locally(world, dir, dev.dashboard.as_ref()).await {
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

/// Prints where the cluster is and which commands to try next.
fn print_summary(
    output: Output,
    root: &Path,
    mountpoint: &Path,
    coordinators: u8,
    elapsed: Duration,
) {
    let dir = quoted(root);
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
    if let Some(S3Login { endpoint, access_key_id, secret_access_key, .. }) = S3Login::read(root) {
        output.line(&format!(
            "list buckets:    AWS_ACCESS_KEY_ID={access_key_id} \
             AWS_SECRET_ACCESS_KEY={secret_access_key} aws s3 ls --endpoint-url {endpoint}"
        ));
    }
    output.line(&format!("mount again:     plumeria mount {dir} OTHER_MOUNTPOINT"));
    output.line(&format!("show status:     plumeria status {dir}"));
    output.line(&format!(
        "count words:     plumeria mr run wordcount {0}/INPUT {0}/OUTPUT",
        quoted(mountpoint)
    ));
}
