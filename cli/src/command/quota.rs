//! `plumeria quota`: sets, shows, lists and removes directory quotas.
//!
//! `quota get` asks the mount, so any user may run it. The other commands open their own session, and
//! a mount serves only to name the cluster and the directory.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    config::Client,
    diagnose,
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table::{self, MountEntry},
    remote::Remote,
};
use fs::{
    Caller, Fs, Handle, InodeNo, Links, View, escaped_path,
    quota::{Limits, Quota},
};
use indicatif::ProgressBar;
use runtime::{VolumePath, canonicalize, control, session::ClientIdentity, signals};
use serde_json::{Value, json};
use world::World;

use crate::{
    args::quota::{QuotaCommand, SetQuota},
    output::{self, Output},
};

/// A path inside a mount.
struct Target {
    /// The mount that contains the path.
    mount: MountEntry,
    /// The path within the volume.
    inside: String,
    /// The path as the user gave it, safe to print.
    shown: String,
}

/// A quota, and the path of its directory within the volume.
struct Row {
    path: String,
    quota: Quota,
}

pub(crate) async fn run(
    world: &World,
    command: &QuotaCommand,
    timeout: Duration,
    output: Output,
) -> Outcome {
    match command {
        QuotaCommand::Set(request) => {
            let target = locate(&request.dir, timeout)?;
            let work = async |fs: &Fs| set(fs, &target, request, output).await;
            print_one(&with_fs(world, &target.client()?, false, timeout, work).await?, output);
        }
        QuotaCommand::Get { path } => {
            print_one(&get_from_mount(path, timeout)?, output);
        }
        QuotaCommand::Ls(target) => {
            let rows =
                with_fs(world, &super::snapshot::find_client(target)?, true, timeout, list).await?;
            output.json(&json!({ "quotas": rows.iter().map(Row::json).collect::<Value>() }));
            print_table(&rows, output);
        }
        QuotaCommand::Rm { dir } => {
            let target = locate(dir, timeout)?;
            let work = async |fs: &Fs| remove(fs, &target).await;
            with_fs(world, &target.client()?, false, timeout, work).await?;
            output.json(&json!({ "removed": fs::path::display(&target.inside) }));
            output.line(&format!("removed the quota of {}", target.shown));
        }
    }
    Ok(())
}

/// Returns the canonical form of `path`, and the form to print.
fn resolve(path: &Path, timeout: Duration) -> Outcome<(PathBuf, String)> {
    let (shown, owned) = (output::printable(&path.to_string_lossy()), path.to_owned());
    let cannot = || format!("cannot find {shown}");
    let resolved = control::with_timeout(timeout, move || canonicalize(&owned));
    Ok((resolved.or_fail(Kind::Unreachable, cannot)?.or_fail(Kind::Usage, cannot)?, shown))
}

fn locate(path: &Path, timeout: Duration) -> Outcome<Target> {
    let (resolved, shown) = resolve(path, timeout)?;
    let found = VolumePath::locate(&resolved, timeout)?.ok_or_else(|| not_mounted(&shown))?;
    Ok(Target { mount: found.mount, inside: found.inside, shown })
}

fn not_mounted(shown: &str) -> Failure {
    Failure::usage(format!("{shown} is not inside a Plumeria mount"))
}

fn no_quota(shown: &str) -> Failure {
    Failure::new(Kind::Failed, format!("{shown} has no quota"))
}

impl Target {
    /// The mount's cluster and volume.
    fn client(&self) -> Outcome<Client> {
        self.mount.origin()?.client()
    }
}

fn get_from_mount(path: &Path, timeout: Duration) -> Outcome<Row> {
    let (resolved, shown) = resolve(path, timeout)?;
    let mount = mount_table::containing(&resolved)?.ok_or_else(|| not_mounted(&shown))?;
    let cannot = || format!("cannot read the quota of {shown}");
    // This refuses snapshots and read replicas.
    control::subdir(&mount.mountpoint, timeout).or_fail(Kind::Failed, cannot)?;
    match control::quota(&resolved, timeout) {
        Ok(Some((quota, path))) => Ok(Row::new(quota, path.as_deref())),
        Ok(None) => Err(no_quota(&shown)),
        Err(error @ control::Error::Timeout(_)) => Err(error).or_fail(Kind::Unreachable, cannot),
        Err(control::Error::WriteBack(errno)) => Err(errno).or_fail(Kind::Failed, cannot),
        Err(error) => Err(error).or_fail(Kind::Failed, cannot),
    }
}

/// Runs `work` on a new connection. The session is closed after a signal too, so that no mount has
/// to wait for its lease.
async fn with_fs<T>(
    world: &World,
    client: &Client,
    read_only: bool,
    timeout: Duration,
    work: impl AsyncFnOnce(&Fs) -> Outcome<T>,
) -> Outcome<T> {
    let access = Remote::new(world, client, wire::Role::Tool, 0)?.access(world);
    let connector = ClientIdentity::tool("quota").connector(world, &access, read_only, timeout);
    let connect = async { Ok(connector.await?.connect().await?) };
    let connection = diagnose::explain_failure(world, client, connect).await?;
    let result = tokio::select! {
        biased;
        signal = signals::interrupted() => signal.and(Err(Failure::new(
            Kind::Interrupted,
            "interrupted; run the command again to finish",
        ))),
        result = work(connection.fs()) => result,
    };
    let closed = connection.close(world, timeout).await;
    let value = result?;
    closed?;
    Ok(value)
}

async fn open(fs: &Fs, target: &Target) -> Result<Handle, fs::Error> {
    let view = View::unchecked(fs, Caller::default());
    view.find(&escaped_path(&target.inside), Links::Never).await
}

/// The inode of `target` and the quota that it is charged to.
async fn find(fs: &Fs, target: &Target) -> Outcome<(Handle, Option<Quota>)> {
    let cannot = || format!("cannot read the quota of {}", target.shown);
    let inode = open(fs, target).await.or_fail(Kind::Failed, cannot)?;
    let quota = fs.quota(inode.ino()).await.or_fail(Kind::Failed, cannot)?;
    Ok((inode, quota))
}

async fn set(fs: &Fs, target: &Target, request: &SetQuota, output: Output) -> Outcome<Row> {
    let (dir, existing) = find(fs, target).await?;
    let old =
        existing.filter(|quota| quota.root == dir.ino()).map(|it| it.limits).unwrap_or_default();
    let limits = Limits {
        bytes: request.bytes.map_or(old.bytes, |limit| limit.0),
        inodes: request.inodes.map_or(old.inodes, |limit| limit.0),
    };
    if limits == Limits::default() {
        return Err(Failure::usage(
            "a quota needs a limit: give --bytes or --inodes, or use `plumeria quota rm`",
        ));
    }
    // The size of the tree is unknown in advance, so there is no time left to show.
    let template = "counting the tree: {human_pos} entries, {per_sec}, {elapsed}";
    let bar = if output.json { ProgressBar::hidden() } else { output::progress_bar(0, template) };
    let result = fs.set_quota(dir.ino(), limits, |entries| bar.inc(entries)).await;
    drop(bar);
    let kind = if result == Err(fs::Error::NotDirectory) { Kind::Usage } else { Kind::Failed };
    result.or_fail(kind, || format!("cannot set a quota on {}", target.shown))?;
    get(fs, target).await
}

async fn get(fs: &Fs, target: &Target) -> Outcome<Row> {
    let (_, quota) = find(fs, target).await?;
    let quota = quota.ok_or_else(|| no_quota(&target.shown))?;
    Ok(with_paths(fs, vec![quota]).await?.remove(0))
}

async fn with_paths(fs: &Fs, quotas: Vec<Quota>) -> Outcome<Vec<Row>> {
    let roots: Vec<InodeNo> = quotas.iter().map(|quota| quota.root).collect();
    let paths = fs::path::of_directories(fs, &roots).await;
    let paths = paths.or_fail(Kind::Failed, || "cannot find a quota's path".into())?;
    Ok(quotas
        .into_iter()
        .zip(paths)
        .map(|(quota, path)| Row::new(quota, path.as_deref()))
        .collect())
}

async fn list(fs: &Fs) -> Outcome<Vec<Row>> {
    let quotas = fs.quotas().await.or_fail(Kind::Failed, || "cannot list the quotas".into())?;
    let mut rows = with_paths(fs, quotas).await?;
    rows.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(rows)
}

async fn remove(fs: &Fs, target: &Target) -> Outcome {
    let cannot = || format!("cannot remove the quota of {}", target.shown);
    let dir = open(fs, target).await.or_fail(Kind::Failed, cannot)?;
    if fs.remove_quota(dir.ino()).await.or_fail(Kind::Failed, cannot)? {
        return Ok(());
    }
    let path = output::printable(&get(fs, target).await?.path);
    let message =
        format!("{} has no quota of its own, but belongs to that of {path}", target.shown);
    Err(Failure::new(Kind::Failed, message))
}

impl Row {
    /// `path` is `None` if the directory was moved or removed during the search.
    fn new(quota: Quota, path: Option<&str>) -> Self {
        let path = path.map_or_else(|| format!("(inode {})", quota.root.0), fs::path::display);
        Self { path, quota }
    }

    const fn state(&self) -> &'static str {
        let Quota { limits, used_bytes, used_inodes, is_complete, .. } = self.quota;
        if !is_complete {
            "incomplete"
        } else if matches!(limits.bytes, Some(limit) if used_bytes >= limit)
            || matches!(limits.inodes, Some(limit) if used_inodes >= limit)
        {
            "full"
        } else {
            "ok"
        }
    }

    fn json(&self) -> Value {
        json!({
            "path": self.path,
            "used_bytes": self.quota.used_bytes,
            "max_bytes": self.quota.limits.bytes,
            "used_inodes": self.quota.used_inodes,
            "max_inodes": self.quota.limits.inodes,
            "state": self.state(),
        })
    }

    fn cells(&self) -> Vec<String> {
        let Quota { limits, used_bytes, used_inodes, .. } = self.quota;
        vec![
            self.path.clone(),
            output::bytes(used_bytes),
            limits.bytes.map_or_else(|| "none".to_owned(), output::bytes),
            used_inodes.to_string(),
            limits.inodes.map_or_else(|| "none".to_owned(), |limit| limit.to_string()),
            self.state().to_owned(),
        ]
    }
}

fn print_one(row: &Row, output: Output) {
    output.json(&row.json());
    print_table(std::slice::from_ref(row), output);
}

fn print_table(rows: &[Row], output: Output) {
    let header = ["directory", "size", "size limit", "inodes", "inode limit", "state"];
    output.table(&header, rows.iter().map(Row::cells).collect());
    if rows.iter().any(|row| !row.quota.is_complete) {
        output.line("an incomplete quota has no effect; `plumeria quota set DIR` finishes it");
    }
}
