//! The settings of a hosted group.

use std::{path::PathBuf, time::Duration};

use raft::MemberId;
use wire::{ClusterId, NodeId, Versions};

/// The id of a Raft group, which tags its log records and messages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct GroupId(pub u64);

impl std::fmt::Display for GroupId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The settings of one node of a group.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// The cluster. A log that belongs to another cluster is refused.
    pub cluster: ClusterId,
    /// The group.
    pub group: GroupId,
    /// This node.
    pub me: NodeId,
    /// The initial voters: 1, 3 or 5, of which this node may be omitted. Ignored once this node has
    /// stored state for the group.
    pub peers: Vec<NodeId>,
    /// This node is not an initial voter and waits to be added.
    pub joining: bool,
    /// The directory for the log and checkpoints with [`crate::Host::open`]. Created if missing,
    /// and must hold nothing else.
    pub dir: PathBuf,
    /// The versions that this node supports with [`crate::Host::open`]. A shared runtime has its
    /// own.
    pub versions: Versions,
    /// The shortest election timeout.
    pub election_min: Duration,
    /// Election timeouts are drawn from `election_min..election_max`.
    pub election_max: Duration,
    /// The time between heartbeats; at most half of `election_min`.
    pub heartbeat: Duration,
    /// A checkpoint is taken after this many entries (or 32 MiB of commands).
    pub checkpoint_every: u64,
}

impl GroupConfig {
    /// Returns settings for a local network, where failover takes about a second.
    #[must_use]
    pub fn new(
        cluster: ClusterId,
        group: GroupId,
        me: NodeId,
        peers: Vec<NodeId>,
        dir: PathBuf,
    ) -> Self {
        Self {
            cluster,
            group,
            me,
            peers,
            joining: false,
            dir,
            versions: wire::VERSIONS,
            election_min: Duration::from_millis(250),
            election_max: Duration::from_millis(500),
            heartbeat: Duration::from_millis(100),
            checkpoint_every: 50_000,
        }
    }

    /// Returns the initial voters, sorted and including this node. Empty if this node is joining.
    pub(crate) fn initial_voters(&self) -> Vec<NodeId> {
        if self.joining {
            return Vec::new();
        }
        let mut initial_voters = self.peers.clone();
        initial_voters.push(self.me);
        initial_voters.sort_unstable();
        initial_voters.dedup();
        initial_voters
    }

    /// Returns whether other nodes exist from which this one can be rebuilt.
    pub(crate) fn has_peers(&self) -> bool {
        self.joining || self.initial_voters().len() > 1
    }

    pub(crate) fn raft(&self, initial_voters: &[NodeId]) -> raft::Config {
        let voters = initial_voters.iter().copied().map(member).collect();
        let mut config = raft::Config::new(member(self.me), voters);
        config.election_min = self.election_min;
        config.election_max = self.election_max;
        config.heartbeat = self.heartbeat;
        // A follower that lags by more entries than this is sent the checkpoint.
        config.keep = (self.checkpoint_every / 4).min(config.keep);
        config
    }
}

/// Converts a node id to a Raft member id.
pub(crate) fn member(node: NodeId) -> MemberId {
    MemberId(node.0)
}

/// Converts a Raft member id to a node id.
pub(crate) fn node(member: MemberId) -> NodeId {
    NodeId(member.0)
}
