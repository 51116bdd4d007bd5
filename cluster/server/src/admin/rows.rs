//! The rows that `plumeria status` shows for each role. State names are JSON values too, so they must
//! not change.

use std::time::Duration;

use blockstore::map::{ServerInfo, ServerState};
use lockservice::{Name, SessionVolume, message::Kind};
use monitor::{ClientReport, SessionState, Tasks};
use runtime::{PATTERNS_KEY, Patterns, session::client_report::MONITOR_KEY};
use serde_json::{Value, json};
use wire::rights::MAIN_VOLUME;

/// A coordinator's replica of one group.
pub struct CoordinatorRow {
    /// The coordinator's node ID.
    pub node: u64,
    /// Its address, for display.
    pub address: String,
    /// The name of the group.
    pub group: String,
    /// `None` if the coordinator is unreachable.
    pub status: Option<replica::Status>,
}

/// The state of a coordinator's replica, from the most notable to the least.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CoordinatorState {
    Down,
    Rebuilding,
    Candidate,
    Leader,
    Follower,
}

impl CoordinatorState {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Rebuilding => "rebuilding",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Follower => "follower",
        }
    }
}

impl CoordinatorRow {
    pub(crate) fn replica_state(&self) -> CoordinatorState {
        let Some(status) = &self.status else { return CoordinatorState::Down };
        match status.role {
            replica::Role::Leader { .. } => CoordinatorState::Leader,
            _ if status.rebuilding => CoordinatorState::Rebuilding,
            replica::Role::Follower { .. } => CoordinatorState::Follower,
            replica::Role::Candidate => CoordinatorState::Candidate,
            replica::Role::Stopped => CoordinatorState::Down,
        }
    }

    /// The state to display.
    pub fn state(&self) -> &'static str {
        self.replica_state().name()
    }

    /// The row as JSON.
    pub fn json(&self) -> Value {
        let status = self.status.as_ref();
        json!({
            "node": self.node,
            "group": self.group,
            "address": self.address,
            "state": self.state(),
            "leader": status.and_then(|status| status.leader).map(|node| node.0),
            "term": status.map(|status| status.term.0),
            "commit": status.map(|status| status.commit.0),
            "applied": status.map(|status| status.applied.0),
            "stopped": status.and_then(|status| status.stopped.clone()),
            "version": status.map(|status| status.version.0),
            "newest_version": status.map(|status| status.versions.newest.0),
        })
    }
}

/// A block server.
pub struct ServerRow(pub ServerInfo);

impl ServerRow {
    fn state(&self) -> &'static str {
        match self.0.state {
            ServerState::Expected => "never seen",
            ServerState::Up => "up",
            ServerState::Equalizing => "equalizing",
            ServerState::Suspect => "suspect",
            ServerState::Draining => "draining",
            ServerState::Down => "down",
        }
    }

    /// JSON keeps the name that release 0.1.0 had for a resync.
    pub fn state_cell(&self) -> String {
        let is_resyncing = self.0.state == ServerState::Equalizing;
        if is_resyncing { "resyncing" } else { self.state() }.to_owned()
    }

    /// The address, for display.
    pub fn address(&self) -> String {
        self.0.address.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string)
    }

    /// The row as JSON.
    pub fn json(&self) -> Value {
        json!({
            "node": self.0.server.0,
            "address": self.address(),
            "state": self.state(),
            "incarnation": self.0.incarnation.0,
            "lease_left_ms": millis(self.0.lease_left),
            "total_bytes": self.0.space.total,
            "free_bytes": self.0.space.free,
            "dirty_bytes": self.0.dirty_bytes,
            "groups": self.0.groups,
            "heads": self.0.heads,
            "unequal_groups": self.0.unequal,
            "missing_groups": self.0.missing,
            "missing_bytes": self.0.owed,
            "bytes_per_second": self.0.pace,
            "weight": self.0.weight,
            "domain": self.0.domain,
        })
    }
}

/// A session of the lock service: a mount, a worker or a tool.
pub struct SessionRow {
    /// The session ID.
    pub session: u64,
    /// The kind of client.
    pub kind: Kind,
    /// The host and the mount point or owner name.
    pub location: String,
    /// The name of the client's volume.
    pub volume: String,
    /// False while the session awaits recovery.
    pub live: bool,
    /// The rest of the lease.
    pub lease_left: Duration,
    /// The number of lock spans held.
    pub locks: u64,
    /// The stats from the session's latest lease renewal.
    pub stats: Value,
    /// The metrics and paths from that renewal.
    pub latest: ClientReport,
    /// Why locks keep moving, by the inode numbers of `latest`.
    pub patterns: Patterns,
    pub(crate) tasks: Option<Tasks>,
}

impl From<lockservice::message::SessionRow> for SessionRow {
    fn from(row: lockservice::message::SessionRow) -> Self {
        let mut stats: Value = serde_json::from_str(&row.report).unwrap_or(Value::Null);
        let tasks = Tasks::find_in(&stats);
        if let Some(stats) = stats.as_object_mut() {
            stats.remove(Tasks::KEY);
        }
        let latest = stats.as_object_mut().and_then(|stats| stats.remove(MONITOR_KEY));
        let latest = latest.and_then(|latest| serde_json::from_value(latest).ok());
        let latest = latest.unwrap_or_default();
        let patterns = stats.as_object_mut().and_then(|stats| stats.remove(PATTERNS_KEY));
        let patterns: Patterns =
            patterns.and_then(|it| serde_json::from_value(it).ok()).unwrap_or_default();
        let profile = row.client.profile();
        let number = |inode| {
            profile.volume.as_ref().map_or(inode, |it| it.namespace.translate(Name(inode)).0)
        };
        let patterns = patterns.into_iter().map(|(inode, it)| (number(inode), it)).collect();
        let (latest, suffix) = match &profile.volume {
            Some(volume) => (qualify(latest, volume), format!(" (volume {})", volume.name)),
            None => (latest, String::new()),
        };
        let name =
            stats["mountpoint"].as_str().or(stats["s3_endpoint"].as_str()).unwrap_or(&profile.name);
        Self {
            session: row.session.0,
            kind: row.client.kind,
            location: format!("{}:{name}{suffix}", row.client.host),
            volume: profile
                .volume
                .as_ref()
                .map_or(MAIN_VOLUME, |volume| volume.name.as_str())
                .to_owned(),
            live: row.live,
            lease_left: row.lease_left,
            locks: row.spans,
            stats,
            tasks,
            latest,
            patterns,
        }
    }
}

/// Makes the files in the report of a named volume's client unique in the cluster. An inode gets the
/// number that the lock service has for it.
fn qualify(report: ClientReport, volume: &SessionVolume) -> ClientReport {
    let number = |inode| volume.namespace.translate(Name(inode)).0;
    let paths = report
        .paths
        .iter()
        .map(|(inode, path)| (number(*inode), format!("{}:{path}", volume.name)));
    ClientReport {
        revocations: report.revocations.iter().map(|(it, count)| (number(*it), *count)).collect(),
        paths: paths.collect(),
        report: report.report,
    }
}

impl SessionRow {
    /// The state to display.
    pub fn state(&self) -> SessionState {
        match (self.live, self.lease_left.is_zero()) {
            (true, false) => SessionState::Live,
            (true, true) => SessionState::Silent,
            (false, _) => SessionState::Expired,
        }
    }

    /// Whether this is a mount that may still have changes to write back, and is not silent.
    pub fn is_live_mount(&self) -> bool {
        self.live && !self.lease_left.is_zero() && self.kind == Kind::Mount
    }

    /// Whether this is an S3 gateway, whose session has the kind of a mount.
    pub fn is_s3_gateway(&self) -> bool {
        self.stats["s3_endpoint"].is_string()
    }

    /// Whether `plumeria dev` manages this client.
    pub fn is_managed_by_dev(&self) -> bool {
        self.stats["dev"].as_bool().unwrap_or(false)
    }

    /// The row as JSON.
    pub fn json(&self) -> Value {
        json!({
            "session": self.session,
            "kind": self.kind.to_string(),
            "place": self.location,
            "state": self.state().name(),
            "lease_left_ms": millis(self.lease_left),
            "locks": self.locks,
            "numbers": self.stats,
        })
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
