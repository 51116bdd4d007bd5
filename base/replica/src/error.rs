//! The error type of this crate.

use std::{io, path::Path};

use raft::{MemberId, Refusal};
use wire::NodeId;

use crate::config::node;

/// A command, read, administrative request or start failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// This node is not the leader. The command was not and will not be applied.
    #[error(
    "this node is not the group's leader{}",
    leader.map(|node| format!("; node {node} is")).unwrap_or_default()
    )]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The deadline passed. The command's outcome is unknown.
    #[error("no answer before the deadline; whether the command takes effect is unknown")]
    Deadline,
    /// The node fell behind and installed a checkpoint that covers the command's index. The
    /// command's outcome is unknown.
    #[error("a checkpoint covers the command's log index; whether it took effect is unknown")]
    Covered,
    /// The client's session has expired or was evicted. This attempt was not applied; the outcome
    /// of earlier attempts is unknown.
    #[error("the client's session has expired; this attempt was not applied")]
    Expired,
    /// The call number is outside the session's window: already completed, or too far ahead. This
    /// attempt was not applied.
    #[error("the call was already completed or is too far ahead; this attempt was not applied")]
    Spent,
    /// The group cannot accept the request now. It was not and will not be applied.
    #[error("{0}; try again")]
    Busy(&'static str),
    /// A membership change or leadership transfer failed.
    #[error("{0}")]
    Unchanged(String),
    /// The node has stopped. The outcome of commands in flight is unknown.
    #[error("this node has stopped: {0}")]
    Stopped(String),
    /// A file cannot be read or written.
    #[error("{path}: {reason}")]
    File {
        /// The file.
        path: String,
        /// The operating system's error.
        reason: String,
    },
    /// A file is corrupt.
    #[error("{path} is damaged: {reason}")]
    Damaged {
        /// The file.
        path: String,
        /// The problem and its remedy.
        reason: String,
    },
    /// The settings or the stored state are invalid, another node's, or of an unsupported version.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    /// Converts a refusal of the Raft node.
    #[must_use]
    pub fn refused(why: Refusal, leader: Option<MemberId>) -> Self {
        let leader = leader.map(node);
        match why {
            Refusal::NotLeader | Refusal::Transferring => Self::NotLeader { leader },
            Refusal::Busy => Self::Busy("too many commands are waiting to be committed"),
            Refusal::NotReady => Self::Busy("the leader is not ready yet"),
            Refusal::Changing => Self::Busy("another membership change is in progress"),
            Refusal::Deposed => Self::Unchanged(
                "the leader changed during the request: check the group's status and try again"
                    .to_owned(),
            ),
            Refusal::Invalid(why) => {
                Self::Unchanged(format!("the requested change is invalid: {why}"))
            }
            Refusal::Behind(member) => Self::Unchanged(format!(
                "node {} did not catch up and was removed again: check that it is running and \
                 is configured to join this cluster",
                node(member)
            )),
            Refusal::GaveUp => Self::Unchanged(
                "the other node did not take over in time; the leader is unchanged".to_owned(),
            ),
        }
    }

    pub(crate) fn file(path: &Path, error: &io::Error) -> Self {
        Self::File { path: path.display().to_string(), reason: error.to_string() }
    }

    pub(crate) fn damaged(path: &Path, reason: impl Into<String>) -> Self {
        Self::Damaged { path: path.display().to_string(), reason: reason.into() }
    }
}

/// The remedy for a node whose stored state is corrupt.
pub(crate) const REBUILD_HINT: &str = "a node that lost state must not vote: in a group of three \
    or more voters the others rebuild it; in a group of one or two, see `plumeria recover \
    --help`";
