//! What one role says about itself. The JSON forms travel between releases, so fields may only be
//! added.

use std::{collections::BTreeMap, fmt};

use metrics::{Snapshot, catalog};
use serde::{Deserialize, Serialize};

/// A role that can be monitored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// A coordinator.
    Coordinator,
    /// A block server.
    Block,
    /// A MapReduce worker.
    Worker,
    /// A mount or an S3 gateway.
    Mount,
}

impl Role {
    /// The name of the role's command.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::Block => "block",
            Self::Worker => "worker",
            Self::Mount => "mount",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Block { "block server" } else { self.key() })
    }
}

/// The state of one role at one moment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The release that the process runs.
    pub version: String,
    /// The process's wall time, in seconds since 1970.
    pub time: f64,
    /// Why the role cannot serve; `None` if it is ready.
    pub not_ready: Option<String>,
    /// The metrics.
    pub metrics: Snapshot,
    /// From a coordinator, the block servers and workers in its own copy of the replicated state.
    /// That copy is readable without a majority.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<Peer>,
}

impl Report {
    /// Whether this report of a [`Role::Mount`] is an S3 gateway's.
    pub(crate) fn is_of_s3_gateway(&self) -> bool {
        self.metrics.number(&catalog::S3_CONNECTIONS, "").is_some()
    }
}

/// A server and its address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Peer {
    /// The role.
    pub role: Role,
    /// The server's number.
    pub node: u64,
    /// The address that the server advertises.
    pub address: String,
}

/// Produces the reports of one role.
pub trait Reporter: Send + Sync {
    /// Returns the current report. Must not wait for the network.
    fn report(&self) -> Report;
}

/// What a mount or worker attaches to its lease renewals.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientReport {
    /// A mount's report. A worker sends its own on request.
    pub report: Option<Report>,
    /// The inodes whose locks were revoked most often recently, and how often.
    pub revocations: Vec<(u64, u64)>,
    /// The paths of those inodes, of awaited ones, and of a few that were used last.
    pub paths: BTreeMap<u64, String>,
}
