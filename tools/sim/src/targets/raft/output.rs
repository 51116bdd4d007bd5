//! The output of a member's step, as recorded for the invariant checks.

use raft::{Checkpoint, Entry, Index, MemberId, ReadMode, Term, Ticket};

use super::command::{Reply, Value};

/// The externally visible output of one step.
#[derive(Debug, Default)]
pub struct StepOutput {
    /// The leader message that the member received, if any.
    pub heard: Option<LeaderMessage>,
    /// Entries applied, in order.
    pub applied: Vec<Entry>,
    /// Session commands that the state machine executed, excluding recognized retries.
    pub executed: Vec<Executed>,
    /// A checkpoint installed from the leader, before or after `applied`.
    pub restored: Option<Checkpoint>,
    /// Commands acknowledged to a client.
    pub acknowledged: Vec<Acknowledgement>,
    /// Reads that a client requested.
    pub asked: Vec<(Ticket, ReadMode)>,
    /// Reads that the member answered.
    pub answered: Vec<ReadReply>,
    /// Refused commands and reads, each with the suggested leader.
    pub refused: Vec<(Ticket, Option<MemberId>)>,
    /// The promises that outgoing messages made.
    pub promised: Vec<Promise>,
    /// Completed membership changes.
    pub changed: u64,
    /// Completed leadership transfers.
    pub transferred: u64,
}

/// A message whose sender claims to be the leader.
#[derive(Clone, Copy, Debug)]
pub struct LeaderMessage {
    /// The sender.
    pub from: MemberId,
    /// The sender's term.
    pub term: Term,
    /// The step in which the message was sent.
    pub sent: u64,
}

/// A session command that the state machine executed.
#[derive(Clone, Copy, Debug)]
pub struct Executed {
    /// The client's id.
    pub client: u32,
    /// The sequence number within the session.
    pub sequence: u32,
    /// The log index.
    pub index: Index,
}

/// A command that was acknowledged to its client.
#[derive(Clone, Debug)]
pub struct Acknowledgement {
    /// Identifies the proposal.
    pub ticket: Ticket,
    /// The log index of the entry.
    pub index: Index,
    /// The term of the entry.
    pub term: Term,
    /// The reply, if the command belongs to a session.
    pub reply: Option<Reply>,
}

/// The reply to a read.
#[derive(Clone, Debug)]
pub struct ReadReply {
    /// Identifies the read.
    pub ticket: Ticket,
    /// The applied index of the state machine that served the read.
    pub index: Index,
    /// The value, if the read asked for a key.
    pub value: Option<Option<Value>>,
}

/// A claim in an outgoing message that must stay true even if the sender crashes.
#[derive(Clone, Copy, Debug)]
pub struct Promise {
    /// The subject of the claim, for error messages.
    pub what: &'static str,
    /// Whether the claimed state was on disk when the message was sent.
    pub kept: bool,
    /// For an append reply: the leader's term and the last acknowledged index.
    pub acknowledged: Option<(Term, Index)>,
}
