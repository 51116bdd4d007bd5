//! The role and status of a host, for services and operators.

use metrics::{Snapshot, catalog};
use raft::{Index, Term};
use wire::{NodeId, Version, Versions};

use crate::config::GroupId;

/// This node's role in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Is campaigning.
    Candidate,
    /// Is the leader.
    Leader {
        /// The leader's term.
        term: Term,
        /// An entry of this term is applied, and therefore every acknowledged command.
        ready: bool,
    },
    /// The replica has stopped. [`Status::stopped`] has the reason.
    Stopped,
}

impl Role {
    /// Returns whether this node is the leader and has applied every acknowledged command.
    #[must_use]
    pub fn is_ready_leader(self) -> bool {
        matches!(self, Self::Leader { ready: true, .. })
    }
}

/// The status of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The group.
    pub group: GroupId,
    /// This node.
    pub me: NodeId,
    /// The current role.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The leader, if known. May be this node.
    pub leader: Option<NodeId>,
    /// The voters of the newest configuration in the log.
    pub voters: Vec<NodeId>,
    /// In a joint configuration, the previous voters. Otherwise empty.
    pub outgoing: Vec<NodeId>,
    /// Members that replicate the log but do not vote.
    pub learners: Vec<NodeId>,
    /// The last index in the log.
    pub last: Index,
    /// The last committed index.
    pub commit: Index,
    /// The last applied index.
    pub applied: Index,
    /// The last index that the newest checkpoint covers.
    pub checkpoint: Index,
    /// The size of the log on disk, which all groups of the runtime share.
    pub log_bytes: u64,
    /// The node lost state, and neither votes nor counts until it has caught up.
    pub rebuilding: bool,
    /// The group's active version, which all members support.
    pub version: Version,
    /// The versions that this node supports.
    pub versions: Versions,
    /// On a leader, the progress of the other members.
    pub followers: Vec<Follower>,
    /// Why the node has stopped, if it has.
    pub stopped: Option<String>,
}

impl Status {
    /// Adds the metrics of the group, which operators know as `name`.
    pub fn collect_metrics(&self, name: &str, into: &mut Snapshot) {
        let lags = self.followers.iter().map(|peer| self.last.0.saturating_sub(peer.matched.0));
        for (metric, value) in [
            (catalog::RAFT_TERM, self.term.0),
            (catalog::RAFT_IS_LEADER, matches!(self.role, Role::Leader { .. }).into()),
            (catalog::RAFT_COMMIT_INDEX, self.commit.0),
            (catalog::RAFT_APPLY_LAG, self.commit.0.saturating_sub(self.applied.0)),
            (catalog::RAFT_FOLLOWER_LAG, lags.max().unwrap_or(0)),
        ] {
            into.set_labeled(&metric, name, value);
        }
    }
}

/// The leader's view of one follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// The follower.
    pub node: NodeId,
    /// Whether the follower is a voter.
    pub voter: bool,
    /// The last index known to be durable on the follower.
    pub matched: Index,
    /// The acknowledged and total bytes of a running checkpoint transfer.
    pub chunks: Option<(u64, u64)>,
    /// Whether the follower has reported that it is rebuilding.
    pub rebuilding: bool,
}
