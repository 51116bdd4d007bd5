//! Messages between members, and log entries.
//!
//! The protocol tolerates lost, duplicated, delayed and reordered messages. `codec` encodes them.

use std::sync::Arc;

use bytes::Bytes;

use crate::bug::Bug;
use crate::configuration::Configuration;
use crate::ids::{Index, MemberId, Round, Serial, Term};

/// A log index and the term of the entry at that index. Two logs that agree on a position agree on
/// everything before it (the log matching property).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The log index.
    pub index: Index,
    /// The term of the entry; zero at index zero.
    pub term: Term,
}

impl Position {
    /// Returns whether a log that ends here is at least as up to date as one that ends at `other`
    /// (section 5.4.1).
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        if Bug::ShortLogElected.is_enabled() {
            return true;
        }
        if Bug::LongestLogElected.is_enabled() {
            return self.index >= other.index;
        }
        (self.term, self.index) >= (other.term, other.index)
    }
}

/// The contents of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// The entry that starts a leader's term; not applied to the state machine. A group's first
    /// leader appends the initial configuration instead.
    Noop,
    /// A command of the state machine.
    Command(Bytes),
    /// A new configuration, which takes effect on a member as soon as it is appended (section 6).
    /// It is not applied to the state machine, but the driver records it for its checkpoints.
    Configuration(Arc<Configuration>),
}

impl Payload {
    /// Returns the payload size in bytes, for batching.
    #[must_use]
    pub fn size(&self) -> usize {
        match self {
            Self::Noop => 0,
            Self::Command(bytes) => bytes.len(),
            Self::Configuration(configuration) => configuration.size(),
        }
    }
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The log index.
    pub index: Index,
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The contents.
    pub payload: Payload,
}

impl Entry {
    /// Returns the size that all byte limits use: the payload plus a fixed overhead, so that empty
    /// commands are limited too.
    #[must_use]
    pub fn size(&self) -> usize {
        self.payload.size() + 16
    }

    /// Returns the entry's index and term.
    #[must_use]
    pub fn position(&self) -> Position {
        Position { index: self.index, term: self.term }
    }
}

/// The metadata of a checkpoint (a Raft snapshot): the state machine after applying the entry at
/// `last`. The driver stores the bytes. Checkpoints with equal metadata have equal bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The last entry that the checkpoint covers.
    pub last: Position,
    /// The newest configuration at or before `last`.
    pub configuration: Arc<Configuration>,
    /// The encoded size in bytes.
    pub size: u64,
    /// A hash of the bytes; all drivers of a group must use the same function. It distinguishes two
    /// encodings of one state, and detects corruption.
    pub digest: u64,
}

/// A byte range of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The checkpoint that the chunk belongs to.
    pub checkpoint: Checkpoint,
    /// The byte offset within the checkpoint.
    pub offset: u64,
    /// The bytes. Empty only in a progress probe or for an empty checkpoint.
    pub data: Bytes,
}

/// A message between two members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The sender.
    pub from: MemberId,
    /// The receiver.
    pub to: MemberId,
    /// The sender's term. In a [`Body::PreVote`] and a reply that grants it, the term of the
    /// proposed election instead.
    pub term: Term,
    /// The contents.
    pub body: Body,
}

/// The type and contents of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Asks whether the receiver would grant a vote. Changes no term (thesis, section 9.6).
    PreVote {
        /// The last position in the sender's log.
        last: Position,
    },
    /// The reply to [`Body::PreVote`].
    PreVoteReply {
        /// Whether the sender would vote.
        granted: bool,
    },
    /// RequestVote.
    Vote {
        /// The last position in the sender's log.
        last: Position,
        /// The election is part of a leadership transfer, so an active leader is no reason to
        /// refuse the vote (thesis, section 4.2.3).
        transfer: bool,
    },
    /// The reply to [`Body::Vote`].
    VoteReply {
        /// Whether the vote was granted.
        granted: bool,
    },
    /// AppendEntries. A heartbeat is an append without entries.
    Append(Append),
    /// The reply to [`Body::Append`], and to the last [`Body::Install`] of a checkpoint.
    AppendReply(AppendReply),
    /// One chunk of InstallSnapshot.
    Install(Install),
    /// The progress of a checkpoint transfer.
    InstallReply(InstallReply),
    /// Tells an up-to-date follower to campaign immediately, to transfer leadership (thesis,
    /// section 3.10).
    TimeoutNow,
    /// A follower's request for a read index (thesis, section 6.4).
    ReadIndex {
        /// Identifies the request. Unique per member, even across restarts.
        serial: Serial,
        /// How the leader confirms its leadership.
        mode: ReadMode,
    },
    /// The reply to [`Body::ReadIndex`].
    ReadIndexReply {
        /// Copied from the request.
        serial: Serial,
        /// The index that the follower must apply first; `None` if leadership was not confirmed.
        index: Option<Index>,
    },
    /// Allows a rebuilding member to vote again: a quorum without that member has committed an
    /// entry that was appended after the member returned.
    Rebuilt {
        /// The index of that entry.
        upto: Index,
        /// The member's incarnation, from [`AppendReply::rebuilding`].
        life: Serial,
    },
}

/// How a leader confirms its leadership before it serves a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadMode {
    /// By a heartbeat round that a quorum acknowledges (ReadIndex). Does not depend on clocks.
    Quorum,
    /// By a valid lease, falling back to a heartbeat round. Requires clocks that stay within
    /// [`Config::drift`](crate::Config).
    Lease,
}

/// AppendEntries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// The position just before `entries`.
    pub prev: Position,
    /// Consecutive entries, the first at `prev.index + 1`.
    pub entries: Vec<Entry>,
    /// The leader's commit index.
    pub commit: Index,
    /// The leader's newest heartbeat round, which the reply echoes.
    pub round: Round,
}

/// The reply to an append or to a complete checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendReply {
    /// The round of the request.
    pub round: Round,
    /// The result of the consistency check.
    pub outcome: Outcome,
    /// The sender's incarnation, if the sender is rebuilding and must not count towards a quorum.
    pub rebuilding: Option<Serial>,
}

/// The result of an append's consistency check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The follower's log matches the leader's up to `matched`, and that prefix is durable.
    Accepted {
        /// The last index known to match.
        matched: Index,
    },
    /// The follower has no entry that matches `prev`.
    Rejected {
        /// The index of the rejected append's `prev`.
        prev: Index,
        /// A hint for the next attempt.
        conflict: Conflict,
    },
}

/// What the follower has at the rejected index (section 5.3, fast backup).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The term of the conflicting entry; `None` if the log is too short.
    pub term: Option<Term>,
    /// The follower's first index of that term, or the index after its last entry.
    pub first: Index,
}

/// One chunk of InstallSnapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Install {
    /// The chunk. A chunk without data is a probe for the follower's progress.
    pub chunk: Chunk,
    /// As in [`Append::round`].
    pub round: Round,
}

/// Reports how much of a checkpoint is durable on the follower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstallReply {
    /// As in [`AppendReply::round`].
    pub round: Round,
    /// The last entry of the checkpoint.
    pub last: Position,
    /// The digest of the checkpoint.
    pub digest: u64,
    /// The length of the durable prefix, in bytes.
    pub received: u64,
    /// The chunk was out of order. The leader must resend from `received`.
    pub again: bool,
}
