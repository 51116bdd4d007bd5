//! Errors that lock service clients can receive.

use crate::protocol::{
    group::{LockGroup, MoveId},
    message::registry::NodeError,
    path::{BadPath, NodePath},
};

/// An error of the lock service.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The lease expired, or the service ended the session.
    #[error("the session's lease is lost")]
    Expired,
    /// No coordinator replied before the deadline.
    #[error("no coordinator answered before the deadline")]
    Unreachable,
    /// The deadline passed while waiting for other holders.
    #[error("timed out waiting for another holder to release the lock")]
    Deadline,
    /// The session has reached its limit of held or awaited locks.
    #[error("this session has reached its limit of held or awaited locks; release some first")]
    Full,
    /// The registry rejected an operation or query on a node.
    #[error("registry node {path}: {why}")]
    Node {
        /// The node.
        path: NodePath,
        /// The reason.
        why: NodeError,
    },
    /// A registry path is invalid.
    #[error(transparent)]
    Path(#[from] BadPath),
    /// The session cannot close while it is recovering another session.
    #[error("the session is still recovering another session; close it after the recovery")]
    Recovering,
    /// The session was closed by this client.
    #[error("the session is closed")]
    Closed,
    /// This coordinator is not the leader. A [`Router`](crate::Router) retries at the leader.
    #[error("this coordinator is not the lock service leader (leader: {leader:?}); try another")]
    NotLeader {
        /// The leader's node id, if known.
        leader: Option<u64>,
    },
    /// The span crosses lock groups, which may be on different shards. Lock each segment
    /// separately.
    #[error(
        "the range crosses lock groups, which may be on different shards; lock one segment at \
         a time"
    )]
    Straddles,
    /// This shard does not serve a lock group, and rejected the whole call. Clerks reroute
    /// automatically.
    #[error("lock group {} left this shard in move {}", .group.number(), .by.0)]
    Moved {
        /// The lock group.
        group: LockGroup,
        /// The move that is taking, or took, the group away.
        by: MoveId,
    },
    /// The home shard has not yet announced the session to this shard.
    #[error("this lock service shard does not know the session yet; retry")]
    Unmet,
    /// The client's certificate does not allow the call.
    #[error("permission denied: {0}")]
    Denied(String),
    /// A peer sent an invalid message or rejected the call.
    #[error(
        "lock service protocol error: {0}; check that client and server run compatible versions"
    )]
    Protocol(String),
}

impl Error {
    /// Whether a coordinator has refused the connection because this node's certificate is revoked.
    /// No retry can succeed then.
    #[must_use]
    pub fn is_certificate_revoked(&self) -> bool {
        matches!(self, Self::Protocol(reason) if wire::is_revocation(reason))
    }
}
