//! Configures the `client` crate for this process: its identity at the lock service, its registry
//! entry, and the stats that `plumeria status` shows.

pub mod client_report;
pub(crate) mod slow_sharing;

use std::{
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use blockstore::VirtualDisk;
use client::{
    ClientOptions, Connector, Hooks,
    config::Client,
    failure::Outcome,
    identity,
    remote::{Access, Remote},
};
use fs::Fs;
use lockservice::{Clerk, Locks as _, clerk, message::Kind as SessionKind};
use monitor::Tasks;
use parking_lot::Mutex;
use serde_json::json;
use world::{Task, World, background};

use self::{
    client_report::KernelMonitor,
    slow_sharing::{PATTERNS_KEY, Patterns, Warnings},
};
use crate::membership;

/// How often the stats for `plumeria status` are refreshed.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// Limit on the length of a message in those stats.
const MAX_FAILURE_CHARS: usize = 300;

/// Identifies the client that opens a session.
#[derive(Clone)]
pub struct ClientIdentity {
    kind: SessionKind,
    /// The session owner. It stays the same across restarts of a mount or worker.
    owner: String,
    mountpoint: Option<String>,
    /// The URL of an S3 gateway.
    s3_endpoint: Option<String>,
    /// `plumeria dev` manages this client, so it does not block `plumeria stop`.
    managed_by_dev: bool,
    /// Older sessions of this owner are known to be dead and are ended immediately.
    replace_sessions: bool,
    /// The host in this client's address. Reads prefer replicas on that host.
    local_host: Option<String>,
    /// Set once a mount is in the kernel. Its requests are then reported too.
    pub kernel_monitor: Arc<OnceLock<Box<dyn KernelMonitor>>>,
}

impl ClientIdentity {
    /// A mount. For a mount of `plumeria dev`, the lock on the data directory proves that the
    /// previous process is dead.
    pub fn mount(mountpoint: &Path, managed_by_dev: bool) -> Self {
        let path = mountpoint.display().to_string();
        let owner = if managed_by_dev { "dev mount".to_owned() } else { format!("mount {path}") };
        Self {
            kind: SessionKind::Mount,
            owner,
            mountpoint: Some(path),
            s3_endpoint: None,
            managed_by_dev,
            replace_sessions: managed_by_dev,
            local_host: None,
            kernel_monitor: Arc::default(),
        }
    }

    /// The same client in a process that takes over from another one, whose session is alive.
    #[must_use]
    pub fn into_successor(mut self) -> Self {
        self.replace_sessions = false;
        self
    }

    /// A worker. The lock on its scratch directory proves that the previous process is dead.
    pub fn worker(node: u64, local_host: Option<String>) -> Self {
        Self {
            kind: SessionKind::Worker,
            owner: format!("worker {node}"),
            mountpoint: None,
            s3_endpoint: None,
            managed_by_dev: true,
            replace_sessions: true,
            local_host,
            kernel_monitor: Arc::default(),
        }
    }

    /// An S3 gateway that listens at `url`. That proves that the previous gateway at this address
    /// of the same `network` is dead, and so does the lock on the directory of `plumeria dev`.
    pub fn gateway(url: &str, network: Option<u64>, managed_by_dev: bool) -> Self {
        let owner = match network {
            _ if managed_by_dev => "dev S3 gateway".to_owned(),
            Some(network) => format!("S3 gateway {url} in {network:016x}"),
            None => format!("S3 gateway {url}"),
        };
        Self {
            kind: SessionKind::Mount,
            owner,
            mountpoint: None,
            s3_endpoint: Some(url.to_owned()),
            managed_by_dev,
            replace_sessions: managed_by_dev || network.is_some(),
            local_host: None,
            kernel_monitor: Arc::default(),
        }
    }

    /// A short-lived command.
    pub fn tool(name: &str) -> Self {
        Self {
            kind: SessionKind::Tool,
            owner: identity::tool_owner(name),
            mountpoint: None,
            s3_endpoint: None,
            managed_by_dev: false,
            replace_sessions: false,
            local_host: None,
            kernel_monitor: Arc::default(),
        }
    }

    /// The settings of a session with this identity.
    pub fn session(&self) -> clerk::Config {
        clerk::Config {
            owner: self.owner.clone(),
            host: identity::host_name(),
            kind: self.kind,
            replace: self.replace_sessions,
            patience: None,
        }
    }

    /// A connector for the volume of `access`, with this identity.
    pub async fn connector(
        self,
        world: &World,
        access: &Access,
        read_only: bool,
        timeout: Duration,
    ) -> Outcome<Connector> {
        Ok(self.main_connector(world, access, read_only, timeout).on_volume(&access.volume).await?)
    }

    /// A connector for the main volume, with this identity.
    pub fn main_connector(
        self,
        world: &World,
        access: &Access,
        read_only: bool,
        timeout: Duration,
    ) -> Connector {
        self.options(world, timeout).read_only(read_only).main_connector(world, access)
    }

    /// The settings of a [`client::Client`] with this identity. Only an explicit close writes its
    /// cache back, because a job's code may have crashed and corrupted it.
    pub fn options(self, world: &World, timeout: Duration) -> ClientOptions {
        let mut options = ClientOptions::new();
        options
            .timeout(timeout)
            .session(self.session())
            .local_host(self.local_host.clone())
            .close_on_drop(false)
            .hooks(Arc::new(StatusPublisher {
                world: world.clone(),
                identity: self,
                schedule_failure: Arc::default(),
            }));
        options
    }
}

/// A connector for the command `name`, on the cluster and the volume of `client`.
pub async fn tool_connector(
    world: &World,
    client: &Client,
    name: &str,
    timeout: Duration,
) -> Outcome<Connector> {
    let access = Remote::new(world, client, wire::Role::Tool, 0)?.access(world);
    ClientIdentity::tool(name).connector(world, &access, false, timeout).await
}

/// Makes each connection of a client visible to `plumeria status`.
#[derive(Clone)]
struct StatusPublisher {
    world: World,
    identity: ClientIdentity,
    /// Why this client's last scheduled snapshot has failed.
    schedule_failure: Arc<Mutex<Option<String>>>,
}

#[async_trait]
impl Hooks for StatusPublisher {
    async fn connected(
        &self,
        clerk: &Arc<Clerk>,
        disk: &Arc<dyn VirtualDisk>,
        fs: &Arc<Fs>,
    ) -> Option<Task> {
        if let Some(mountpoint) = &self.identity.mountpoint {
            let session = clerk.session().0.to_string();
            let info = json!({ "what": mountpoint, "owner": self.identity.owner });
            membership::register(
                &self.world,
                &clerk.registry(),
                membership::MOUNTS,
                &session,
                info,
            )
            .await;
        }
        let report = self.clone().report_stats(clerk.clone(), disk.clone(), fs.clone());
        Some(background::spawn(&self.world, "session reports", report))
    }

    fn schedule_checked(&self, failure: Option<&str>) {
        let shorten = |text: &str| text.chars().take(MAX_FAILURE_CHARS).collect();
        *self.schedule_failure.lock() = failure.map(shorten);
    }
}

impl StatusPublisher {
    /// Periodically refreshes the stats that the clerk sends with its lease renewals.
    async fn report_stats(self, clerk: Arc<Clerk>, disk: Arc<dyn VirtualDisk>, fs: Arc<Fs>) {
        let mut warnings = Warnings::default();
        loop {
            let moving = fs.moving_locks(client_report::MAX_FILES);
            let patterns: Patterns = moving.iter().map(|it| (it.ino.0, it.pattern)).collect();
            let (stats, traffic) = (fs.stats(), disk.traffic());
            let requests = traffic.reads + traffic.writes + traffic.flushes + traffic.discards;
            let report = json!({
                "mountpoint": self.identity.mountpoint,
                "s3_endpoint": self.identity.s3_endpoint,
                "pid": std::process::id(),
                "dev": self.identity.managed_by_dev,
                "dirty_bytes": stats.dirty_bytes,
                "dirty_metadata_bytes": stats.dirty_metadata,
                "cached_bytes": stats.cached_bytes,
                "operations": stats.operations,
                "waits": stats.waits,
                "log_pushes": stats.pushes,
                "revocations": stats.revocations,
                "lock_messages": clerk.messages(),
                "disk_requests": requests,
                "reads": traffic.reads,
                "read_bytes": traffic.read_bytes,
                "writes": traffic.writes,
                "written_bytes": traffic.written_bytes,
                "flushes": traffic.flushes,
                "discards": traffic.discards,
                "schedule_failure": self.schedule_failure.lock().clone(),
                Tasks::KEY: Tasks::current(),
                PATTERNS_KEY: patterns,
            });
            let kernel = self.identity.kernel_monitor.get().map(Box::as_ref);
            let details = client_report::collect(&self.world, &fs, kernel);
            warnings.log(&moving, &details.paths, self.world.clock.now());
            clerk.report(client_report::encode(report, details));
            self.world.clock.sleep(REPORT_INTERVAL).await;
        }
    }
}
