//! The interface through which a schedule drives and inspects either implementation.
//!
//! Each member counts time in its own ticks, so the schedule decides who campaigns and when.

/// Ticks between two heartbeats.
pub(crate) const HEARTBEAT: u64 = 3;
/// Ticks after a leader's message during which a member refuses to vote.
pub(crate) const ELECTION_MIN: u64 = 10;
/// Ticks after which every election timeout has expired.
pub(crate) const ELECTION_MAX: u64 = 21;

/// A membership change that affects one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Adds a learner in a single step.
    Learner(u64),
    /// Promotes a learner through joint consensus.
    Promote(u64),
    /// Removes a voter through joint consensus.
    Remove(u64),
}

/// An entry's content, in a form that both implementations can provide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryKind {
    Noop,
    Command(u64),
    Change,
}

/// The comparable state of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct View {
    pub(crate) leads: bool,
    pub(crate) leader: Option<u64>,
    pub(crate) term: u64,
    pub(crate) commit: u64,
    /// The last index that the checkpoint covers; the log starts after it.
    pub(crate) base: u64,
    /// Term and content of each entry after `base`.
    pub(crate) log: Vec<(u64, EntryKind)>,
    /// The commands that the state machine has applied.
    pub(crate) applied: Vec<u64>,
    pub(crate) voters: Vec<u64>,
    pub(crate) learners: Vec<u64>,
    pub(crate) joint: bool,
    /// The reads answered here: each read's id and its read index.
    pub(crate) reads: Vec<(u64, u64)>,
}

impl View {
    /// Returns the part of this log that `other` has not compacted.
    pub(crate) fn common_log(&self, other: &Self) -> &[(u64, EntryKind)] {
        let hidden = other.base.saturating_sub(self.base) as usize;
        self.log.get(hidden..).unwrap_or_default()
    }
}

/// A Raft member with its disk and state machine.
pub(crate) trait Core {
    type Message;

    /// Creates a member of a group with these initial voters. A later joiner is not among them.
    fn new(id: u64, voters: &[u64]) -> Self;
    /// Crashes and restarts from disk.
    fn restart(&mut self);
    /// Advances the clock by one tick. Only a leader acts on it.
    fn tick(&mut self);
    /// Fires the election timer.
    fn campaign(&mut self);
    /// Proposes a client's command.
    fn propose(&mut self, command: u64);
    /// Takes a checkpoint and compacts the applied part of the log.
    fn checkpoint(&mut self);
    /// Starts a quorum read.
    fn read(&mut self, number: u64);
    fn change(&mut self, change: Change);
    fn transfer(&mut self, to: u64);
    fn take(&mut self, message: Self::Message);
    /// Persists and applies pending entries. Returns the outgoing messages with their recipients.
    fn process_ready(&mut self) -> Vec<(u64, Self::Message)>;
    fn view(&self) -> View;
}
