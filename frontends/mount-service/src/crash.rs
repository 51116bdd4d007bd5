//! Ends the sessions of daemons that have crashed on this machine, without a wait for their leases.
//!
//! A session may end early once nothing can use its locks (invariant L1). That takes two proofs:
//!
//! - The daemon is dead. It keeps a record of its session in a local directory, and holds a lock on
//!   that file.
//! - The superblock is gone. Until then the kernel serves open files of a dead mount from its cache.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use client::{config::Client, failure::Outcome, remote::Remote};
use lockservice::{Clerk, Locks as _, Service, SessionId};
use runtime::logs::ensure_private_dir;
use rustix::{
    fs::{FlockOperation, flock},
    process::geteuid,
};
use serde::{Deserialize, Serialize};
use world::World;

use super::superblock::Superblock;

/// The bounds on the pause between two searches, which grows with the time since the start.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that an exiting daemon needs to close all of its files.
const EXIT_GRACE: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
struct Record {
    session: u64,
    nonce: u64,
    /// A record from another boot may have come with a copy of a disk whose machine still runs.
    boot: String,
    /// `None` while a new mount is being made. Such a session ends with its lease.
    superblock: Option<Superblock>,
}

/// The record of a running daemon. It stays on the disk unless it is [removed](Self::remove).
pub(super) struct OwnRecord {
    path: PathBuf,
    _locked: File,
}

impl OwnRecord {
    /// Call this when the session has ended, or has another record.
    pub(super) fn remove(self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// This user's records for one cluster.
#[derive(Clone)]
pub(crate) struct Records {
    dir: PathBuf,
    /// The start of the files' names.
    prefix: String,
    boot: String,
}

impl Records {
    /// Returns `None` if this user has no private directory for them.
    pub(super) fn open(client: &Client) -> Option<Self> {
        let user = geteuid();
        let dir = match std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from) {
            _ if user.is_root() => "/run/plumeria-sessions".into(),
            Some(runtime) if runtime.is_absolute() => runtime.join("plumeria-sessions"),
            _ => std::env::temp_dir().join(format!("plumeria-sessions-{}", user.as_raw())),
        };
        let boot = world::procfs::boot_id()?;
        let prefix = format!("{:032x}-", client.cluster);
        ensure_private_dir(&dir).then_some(Self { dir, prefix, boot })
    }

    /// Records that this process serves the kernel's `connection` under the session of `clerk`.
    pub(super) fn add(&self, clerk: &Clerk, connection: u32) -> Option<OwnRecord> {
        self.write(clerk, Some(connection), "").inspect_err(log_unrecorded).ok()
    }

    /// Records a session that does not serve yet. A successor knows its `connection` already.
    pub(super) fn add_starting(&self, clerk: &Clerk, connection: Option<u32>) -> Option<OwnRecord> {
        self.write(clerk, connection, "-starting").inspect_err(log_unrecorded).ok()
    }

    fn write(&self, clerk: &Clerk, connection: Option<u32>, suffix: &str) -> io::Result<OwnRecord> {
        let mounts = fuse::mounts().map_err(io::Error::other)?;
        let own = mounts.iter().find(|it| it.is_plumeria() && Some(it.connection) == connection);
        let record = Record {
            session: clerk.session().0,
            nonce: clerk.nonce(),
            boot: self.boot.clone(),
            superblock: own.map(Superblock::of),
        };
        let path = self.dir.join(format!("{}{:016x}{suffix}", self.prefix, record.nonce));
        let mut file = File::options().write(true).create_new(true).open(&path)?;
        // Others skip the file until it has contents, and it is locked by then.
        flock(&file, FlockOperation::LockExclusive)?;
        file.write_all(&serde_json::to_vec(&record)?)?;
        Ok(OwnRecord { path, _locked: file })
    }

    /// The records of dead daemons.
    fn abandoned(&self) -> Vec<(PathBuf, Record)> {
        let read = |entry: fs::DirEntry| {
            entry.file_name().to_str().filter(|name| name.starts_with(&self.prefix))?;
            let file = File::open(entry.path()).ok()?;
            let record: Record = serde_json::from_slice(&fs::read(entry.path()).ok()?).ok()?;
            flock(&file, FlockOperation::NonBlockingLockShared).ok()?;
            if record.boot != self.boot {
                let _ = fs::remove_file(entry.path());
                return None;
            }
            Some((entry.path(), record))
        };
        fs::read_dir(&self.dir).into_iter().flatten().flatten().filter_map(read).collect()
    }

    /// Reports crashes until the future is dropped. The superblock of a dead mount goes only when the
    /// mount is replaced and its last file is closed, and the successor of a reload may die at any time.
    pub(super) async fn keep_reporting(&self, world: &World, locks: &dyn Service) {
        let (started, mut reported) = (world.clock.now(), BTreeSet::new());
        loop {
            self.report(world, locks, &mut reported).await;
            let elapsed = world.clock.now().since(started);
            world.clock.sleep((elapsed / 10).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
        }
    }

    /// Makes the reports that are not in `reported`: a record's path, and whether its cache is gone.
    async fn report(
        &self,
        world: &World,
        locks: &dyn Service,
        reported: &mut BTreeSet<(PathBuf, bool)>,
    ) {
        for (path, record) in self.abandoned() {
            let is_cache_gone = record.superblock.as_ref().is_some_and(Superblock::is_gone);
            let report = (path, is_cache_gone);
            if !reported.contains(&report)
                && report_crash(world, locks, &report.0, &record, is_cache_gone).await
            {
                reported.insert(report);
            }
        }
    }
}

/// Removes this user's records of dead daemons for a cluster that is gone.
pub fn remove_records(client: &Client) {
    let Some(Records { dir, prefix, .. }) = Records::open(client) else { return };
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name().as_encoded_bytes().starts_with(prefix.as_bytes()) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn log_unrecorded(error: &io::Error) {
    tracing::debug!(%error, "cannot record the session");
}

/// Returns whether the lock service has answered. Removes the record if the session has ended.
async fn report_crash(
    world: &World,
    locks: &dyn Service,
    path: &Path,
    record: &Record,
    is_cache_gone: bool,
) -> bool {
    let (session, deadline) = (record.session, world.clock.now() + REPORT_TIMEOUT);
    match locks.report_crash(SessionId(session), record.nonce, is_cache_gone, deadline).await {
        Ok(()) if is_cache_gone => tracing::info!(session, "ended the session of a crashed mount"),
        Ok(()) => {
            tracing::info!(
                session,
                "a crashed mount is still attached or in use; its files stay locked until it is \
                 gone or its lease ends"
            );
            return true;
        }
        Err(lockservice::Error::Expired) => {}
        // The session belongs to another node on this machine.
        Err(lockservice::Error::Denied(_)) => return true,
        Err(_) => return false,
    }
    let _ = fs::remove_file(path);
    true
}

/// The last step of a watchdog whose daemon has exited: reports a crash to the cluster whose client
/// configuration is `config`.
pub async fn report_after_exit(world: &World, config: &Path) -> Outcome {
    world.clock.sleep(EXIT_GRACE).await;
    // Without the file, the cluster has been removed.
    let Ok(client) = Client::find(config) else { return Ok(()) };
    if let Some(records) = Records::open(&client).filter(|it| !it.abandoned().is_empty()) {
        let locks = Remote::new(world, &client, wire::Role::Tool, 0)?.access(world).services.locks;
        let mut reported = BTreeSet::new();
        let report = records.report(world, &*locks, &mut reported);
        let _ = world.until(world.clock.now() + REPORT_TIMEOUT, report).await;
    }
    Ok(())
}
