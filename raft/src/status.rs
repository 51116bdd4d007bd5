//! A point-in-time copy of a node's state, for operators, checkers and tools.

use std::sync::Arc;
use std::time::Duration;

use crate::configuration::Configuration;
use crate::ids::{Index, MemberId, Term};

/// The role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower {
        /// The leader of the term, if known.
        leader: Option<MemberId>,
    },
    /// Is collecting pre-votes or votes.
    Candidate,
    /// Is the leader.
    Leader {
        /// Whether an entry of this term is applied, and therefore every acknowledged entry.
        ready: bool,
    },
}

/// The status of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This member.
    pub id: MemberId,
    /// The current term.
    pub term: Term,
    /// The current role.
    pub role: Role,
    /// The leader of the term, if known. May be this member.
    pub leader: Option<MemberId>,
    /// The last index that is known to be committed.
    pub commit: Index,
    /// The last index emitted for applying.
    pub applied: Index,
    /// The last index in the log.
    pub last: Index,
    /// The last durable index.
    pub stable: Index,
    /// The last index that the newest checkpoint covers.
    pub checkpoint: Index,
    /// The size of the in-memory log, in bytes.
    pub log_bytes: usize,
    /// The newest configuration in the log, committed or not.
    pub configuration: Arc<Configuration>,
    /// The index of that configuration; zero if it is the initial one or comes from a checkpoint.
    pub configured: Index,
    /// Whether the member has lost state and may not vote yet.
    pub rebuilding: bool,
    /// The expiry time of the leader lease, on this node's clock. May be in the past.
    pub lease: Option<Duration>,
    /// The target of the leadership transfer in progress.
    pub transfer: Option<MemberId>,
    /// Whether a membership change requested from this node is in progress.
    pub changing: bool,
    /// On a leader, the progress of all other members, including learners. Otherwise empty.
    pub followers: Vec<FollowerStatus>,
}

/// The leader's view of one follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerStatus {
    /// The follower.
    pub id: MemberId,
    /// Whether the follower is a voter.
    pub voter: bool,
    /// The last index known to be durable on the follower.
    pub matched: Index,
    /// The next index to be sent.
    pub next: Index,
    /// The acknowledged and total bytes of a running checkpoint transfer.
    pub chunks: Option<(u64, u64)>,
    /// Whether the follower has reported that it is rebuilding.
    pub rebuilding: bool,
}
