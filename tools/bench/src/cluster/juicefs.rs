//! JuiceFS with its metadata in Redis, and one copy of the data in a local directory or on an S3 server.
//!
//! The caller supplies a network namespace without a route, so that nothing can leave the machine.

use std::{
    net::{Ipv4Addr, TcpStream},
    path::Path,
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use launcher::{Launcher, Process};

use super::seaweedfs;
use crate::network::{Host, wait_for};

const REDIS_PORT: u16 = 6379;

/// Where JuiceFS keeps the data.
#[derive(Clone, Copy)]
pub(crate) enum Storage {
    Directory,
    S3,
}

/// Fails with the remedy if JuiceFS cannot run on this machine.
pub(crate) fn check_available() -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "its network namespace needs root");
    version().context("juicefs is not in PATH; `make bench` installs it")?;
    let redis = Command::new("redis-server").arg("--version").output();
    redis.ok().context("redis-server is missing; `make bench` installs it")?;
    Ok(())
}

/// The installed version, such as `1.4.2`.
pub(crate) fn version() -> Option<String> {
    let output = Command::new("juicefs").arg("--version").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let word = text.split_whitespace().find(|word| word.contains('.'))?;
    Some(word.split('+').next()?.to_owned())
}

/// The program, without its debugging ports.
fn command(launcher: &Launcher, host: &Host) -> Command {
    let mut command = host.command("juicefs");
    command
        .env("SSL_CERT_FILE", seaweedfs::certificate(launcher))
        .env("AWS_EC2_METADATA_DISABLED", "true");
    command.arg("--no-agent");
    command
}

fn metadata_url() -> String {
    format!("redis://127.0.0.1:{REDIS_PORT}/1")
}

/// Starts Redis, which syncs every change, and formats the file system.
pub(super) fn start(launcher: &mut Launcher, host: &Host, storage: Storage) -> Result<()> {
    let data = launcher.path("data");
    let mut redis = host.command("redis-server");
    redis.args(["--bind", "127.0.0.1", "--port", &REDIS_PORT.to_string(), "--save", ""]);
    redis.args(["--appendonly", "yes", "--appendfsync", "always", "--dir"]).arg(&data);
    launcher.start("redis", &mut redis)?;
    wait_for("Redis", || {
        host.enter(|| Ok(TcpStream::connect((Ipv4Addr::LOCALHOST, REDIS_PORT)).is_ok()))
    })?;
    let mut format = command(launcher, host);
    format.args(["format", "--trash-days", "0", "--enable-acl"]);
    match storage {
        Storage::Directory => {
            format.args(["--storage", "file", "--bucket"]).arg(data.join("objects/"))
        }
        Storage::S3 => {
            seaweedfs::start(launcher, host)?;
            format.args(["--storage", "minio", "--bucket", &seaweedfs::bucket_url()]);
            format.args([
                "--access-key",
                seaweedfs::ACCESS_KEY,
                "--secret-key",
                seaweedfs::SECRET_KEY,
            ])
        }
    };
    format.args([&metadata_url(), "bench"]);
    let output = format.output().context("start juicefs")?;
    ensure!(output.status.success(), "juicefs format: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Starts a mount's daemon. The mount appears shortly afterwards.
pub(super) fn mount(launcher: &Launcher, host: &Host, path: &Path, log: &Path) -> Result<Process> {
    let mut mount = command(launcher, host);
    mount.args([
        "mount",
        "--no-usage-report",
        "--no-syslog",
        "--enable-xattr",
        "--backup-meta",
        "0",
    ]);
    // A disk cache would be a second copy on the same disk, and would outlive a cold mount.
    mount.args(["--cache-size", "0", "--metrics", "127.0.0.1:0", &metadata_url()]).arg(path);
    Ok(Process::start(&mut mount, log)?)
}
