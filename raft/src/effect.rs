//! The interface between a node and its driver: events go in, effects come out.
//!
//! A driver (the real host, the simulator or a transcript test) needs only these types.

use bytes::Bytes;

use crate::configuration::Configuration;
use crate::ids::{Index, MemberId, Sequence, Term, Ticket};
use crate::message::{Checkpoint, Chunk, Entry, Message, ReadMode};
use crate::status::Role;

/// An input to a node.
#[derive(Clone, Debug)]
pub enum Event {
    /// A message arrived. Messages addressed to another member are ignored. The driver must verify
    /// the sender and that it belongs to the same cluster.
    Received(Message),
    /// All [`Persist`] effects up to and including this one are durable.
    Persisted(Sequence),
    /// Proposes a command. The reply is [`Effect::Accepted`] or [`Effect::ProposalRefused`].
    Propose {
        /// Identifies the proposal in the reply.
        ticket: Ticket,
        /// Opaque to this crate.
        command: Bytes,
    },
    /// Requests a linearizable read on any member. The reply is [`Effect::ReadReady`] or
    /// [`Effect::ReadRefused`].
    Read {
        /// Identifies the read in the reply.
        ticket: Ticket,
        /// How the leader confirms its leadership.
        mode: ReadMode,
    },
    /// Requests a membership change. New voters first catch up as learners, then the group passes
    /// through a joint configuration (section 6). The reply, sent when the change ends, is
    /// [`Effect::Changed`] or [`Effect::ChangeRefused`].
    Change {
        /// Identifies the change in the reply.
        ticket: Ticket,
        /// The complete new configuration. `outgoing` must be empty. The lists need not be sorted.
        target: Configuration,
    },
    /// Requests a leadership transfer (thesis, section 3.10). The reply is [`Effect::Transferred`]
    /// or [`Effect::TransferRefused`].
    Transfer {
        /// Identifies the transfer in the reply.
        ticket: Ticket,
        /// The new leader, which must be a voter.
        to: MemberId,
    },
    /// The driver took this checkpoint, and the checkpoint is **durable**. The driver must keep it
    /// readable until it reports a newer one. It should keep it readable while chunk reads arrive,
    /// so that a long transfer need not restart; otherwise it replies with [`Event::ChunkGone`].
    CheckpointTaken(Checkpoint),
    /// The reply to [`Effect::ReadChunk`].
    ChunkRead {
        /// Copied from the request.
        to: MemberId,
        /// The data read, at most the requested length.
        chunk: Chunk,
    },
    /// The reply to [`Effect::ReadChunk`] if the checkpoint was deleted or is unreadable.
    ChunkGone {
        /// Copied from the request.
        to: MemberId,
        /// Copied from the request.
        checkpoint: Checkpoint,
    },
    /// All chunks of this checkpoint were written, but its digest does not match. Must be reported
    /// **before** the [`Event::Persisted`] that covers the last chunk. The transfer then restarts.
    CheckpointDamaged(Checkpoint),
    /// [`Node::deadline`](crate::Node::deadline) has passed. An early wake-up is harmless.
    Wake,
}

/// An action for the driver. Effects must be handled in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Write this state and report [`Event::Persisted`] once it is durable. The node withholds
    /// dependent messages until then, so a driver may batch several persists into one sync and may
    /// send while it writes.
    Persist(Persist),
    /// Send this message. The message may be lost.
    Send(Message),
    /// Apply these committed entries, in order and once each. Entries are consecutive across
    /// effects and are durable on this member.
    Apply(Vec<Entry>),
    /// Restore the state machine from this checkpoint, which an earlier [`Persist`] made durable.
    Restore(Checkpoint),
    /// Read a checkpoint chunk for a follower, and reply with [`Event::ChunkRead`] or
    /// [`Event::ChunkGone`]. At most [`Config::chunk_window`](crate::Config::chunk_window) reads
    /// are outstanding per follower. The node retries a read that gets no reply.
    ReadChunk {
        /// The follower.
        to: MemberId,
        /// A checkpoint that the driver reported or restored.
        checkpoint: Checkpoint,
        /// The byte offset within the checkpoint.
        offset: u64,
        /// The number of bytes to read. Never reaches past the end.
        limit: u64,
    },
    /// Entries up to this index are no longer needed on disk.
    Trim(Index),
    /// The proposal was appended to the leader's log. It succeeded when an [`Effect::Apply`]
    /// delivers an entry with this index *and* term, and was lost if that entry has another term.
    /// After a role change the outcome is unknown until then.
    Accepted {
        /// Copied from the proposal.
        ticket: Ticket,
        /// The index of the entry.
        index: Index,
        /// The term of the entry.
        term: Term,
    },
    /// The proposal was refused and will never be applied.
    ProposalRefused {
        /// Copied from the proposal.
        ticket: Ticket,
        /// The leader, if known.
        leader: Option<MemberId>,
        /// The reason.
        why: Refusal,
    },
    /// The read may be served once all preceding [`Effect::Apply`] effects have been applied.
    ReadReady {
        /// Copied from the read.
        ticket: Ticket,
        /// The read index, which the state machine has reached or passed.
        index: Index,
    },
    /// This member cannot serve the read.
    ReadRefused {
        /// Copied from the read.
        ticket: Ticket,
        /// The leader, if known.
        leader: Option<MemberId>,
    },
    /// The membership change is complete and committed.
    Changed {
        /// Copied from the request.
        ticket: Ticket,
        /// The index of the final configuration entry.
        index: Index,
    },
    /// The membership change was refused or aborted. With [`Refusal::Deposed`] its outcome is
    /// unknown.
    ChangeRefused {
        /// Copied from the request.
        ticket: Ticket,
        /// The leader, if known.
        leader: Option<MemberId>,
        /// The reason.
        why: Refusal,
    },
    /// This node sent `TimeoutNow` and has stepped down. [`Effect::Role`] reports the new leader.
    Transferred {
        /// Copied from the request.
        ticket: Ticket,
    },
    /// The leadership transfer was refused or aborted.
    TransferRefused {
        /// Copied from the request.
        ticket: Ticket,
        /// The leader, if known.
        leader: Option<MemberId>,
        /// The reason.
        why: Refusal,
    },
    /// The role or the known leader changed.
    Role {
        /// The current term.
        term: Term,
        /// The new role.
        role: Role,
    },
    /// A safety violation: a leader's log contradicts what this member has committed. The node has
    /// stopped, and must not start from this state again.
    Halted(&'static str),
}

/// The reason why a request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This node is not the leader.
    NotLeader,
    /// The leader stepped down during the request. The next leader may complete or revert a
    /// membership change.
    Deposed,
    /// Too many bytes are uncommitted or not yet checkpointed. Retry later.
    Busy,
    /// A leadership transfer is in progress. Retry at the next leader.
    Transferring,
    /// The leader has not yet committed an entry of its own term. Retry soon.
    NotReady,
    /// Another membership change is in progress.
    Changing,
    /// The request is invalid for the given reason.
    Invalid(&'static str),
    /// This new voter did not catch up and was removed again.
    Behind(MemberId),
    /// The transferee did not become leader within an election timeout.
    GaveUp,
}

/// State to make durable. After a crash, the disk may hold any *prefix* of the unreported persists,
/// with the parts of each in field order: `hard`, `chunks`, `checkpoint`, `truncate`, `entries`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Persist {
    /// The number to report in [`Event::Persisted`].
    pub sequence: Sequence,
    /// Term and vote, if they changed.
    pub hard: Option<HardState>,
    /// Chunks of the leader's checkpoint, to store separately from the current checkpoint. A chunk
    /// at offset 0 starts a new checkpoint and discards earlier chunks. Any other chunk continues
    /// the stored ones.
    pub chunks: Vec<Chunk>,
    /// The received checkpoint, complete and verified. It replaces the current checkpoint and
    /// **all** stored entries.
    pub checkpoint: Option<Checkpoint>,
    /// Remove stored entries from this index on, before appending `entries`.
    pub truncate: Option<Index>,
    /// Consecutive entries to append.
    pub entries: Vec<Entry>,
}

/// Term and vote (section 5.2). Both must be durable, or a member could vote twice in one term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The newest term seen.
    pub term: Term,
    /// The candidate that this member voted for in `term`.
    pub vote: Option<MemberId>,
    /// The member lost stored state. It replicates the log, but neither votes nor counts towards a
    /// quorum until the leader has rebuilt it. A driver sets this flag when it starts a voter with
    /// less state than it had stored. The node sets it after a rollback, and clears it, through
    /// [`Persist::hard`].
    pub rebuilding: bool,
}

/// The state that a driver recovered from disk; empty for a new member. The driver restores the
/// state machine from `checkpoint` itself, and the node applies the entries after it.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    /// Term and vote.
    pub hard: HardState,
    /// The newest checkpoint, taken locally or installed.
    pub checkpoint: Option<Checkpoint>,
    /// A partly received checkpoint and the number of bytes received. `None` is always allowed.
    pub partial: Option<(Checkpoint, u64)>,
    /// Consecutive entries. They may overlap the checkpoint, but must leave no gap after it.
    pub entries: Vec<Entry>,
}
