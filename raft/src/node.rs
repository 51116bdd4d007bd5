//! A Raft member: the state that all roles share, and the event and effect loop.
//!
//! `handle` updates the in-memory state and queues replies. When the queue is empty, `poll` derives
//! further effects from the state: appends to followers, a persist, entries to apply, and completed
//! reads. Events handled between two polls therefore share one persist and one append per follower.
//! Each role's behaviour is in the module of that name.

use std::sync::Arc;
use std::time::Duration;

use crate::bug::Bug;
use crate::candidate::Candidate;
use crate::checkpoint_receiver::CheckpointReceiver;
use crate::config::Config;
use crate::configuration::Configuration;
use crate::effect::{Effect, Event, HardState, Persist, Stored};
use crate::error::Error;
use crate::follower::Follower;
use crate::follower_read::FollowerReads;
use crate::ids::{Index, MemberId, Sequence, Serial, Term};
use crate::leader::Leader;
use crate::log::Log;
use crate::message::{Body, Entry, Message};
use crate::outbox::Outbox;
use crate::quorum::Voters;
use crate::rng::Rng;
use crate::status::{FollowerStatus, Role, Status};
use crate::vote_guard::VoteGuard;

/// The maximum number of entries in one [`Effect::Apply`], which bounds the length of one step.
const MAX_APPLY_ENTRIES: u64 = 1024;

/// The current role and its state.
pub(crate) enum State {
    Follower(Follower),
    Candidate(Candidate),
    Leader(Box<Leader>),
}

/// One member of a group.
pub struct Node {
    pub(crate) config: Config,
    /// The voters of `group`. Kept up to date by `reconfigure`.
    pub(crate) voters: Voters,
    /// The current configuration.
    pub(crate) group: Arc<Configuration>,
    pub(crate) rng: Rng,
    /// The highest time passed to `handle`. Never decreases.
    pub(crate) now: Duration,
    /// The last time passed to `handle`, even if it went backwards. Used for lease start times,
    /// which must never be later than the real send time.
    pub(crate) clock: Duration,
    /// Whether the first event has been handled.
    started: bool,
    /// Set after a safety violation. A halted node ignores all events.
    halted: bool,
    pub(crate) hard: HardState,
    /// Whether `hard` has changed since the last persist.
    hard_dirty: bool,
    pub(crate) log: Log,
    /// The highest index known to be committed.
    pub(crate) commit: Index,
    /// The highest index emitted in an [`Effect::Apply`] or covered by a checkpoint.
    pub(crate) applied: Index,
    pub(crate) state: State,
    /// The checkpoint that is being received from a leader.
    pub(crate) incoming: Option<CheckpointReceiver>,
    /// The persist after which the state machine is restored from a checkpoint. Until then the
    /// state machine is behind `applied`.
    pub(crate) restoring: Sequence,
    /// The last contact with a leader of any term. No vote is granted for `election_min` after it
    /// (thesis, 4.2.3). Survives a term change, because the leader's lease depends on it.
    pub(crate) last_leader_contact: Option<Duration>,
    /// Identifies this run of the member while it is rebuilding.
    pub(crate) incarnation: Serial,
    /// The last index at start, if this member was the only voter then and the group is unchanged.
    pub(crate) sole_voter_since: Option<Index>,
    pub(crate) vote_guard: VoteGuard,
    /// The id of the last ReadIndex request.
    pub(crate) serial: Serial,
    pub(crate) follower_reads: FollowerReads,
    /// When a follower or candidate starts its next campaign.
    pub(crate) election_deadline: Duration,
    pub(crate) outbox: Outbox,
    /// The term and role in the last [`Effect::Role`].
    reported_role: (Term, Role),
}

impl Node {
    /// Creates a member from its stored state. `seed` must differ at each start, because the
    /// member's incarnation and request ids derive from it.
    ///
    /// # Errors
    /// [`Error::Config`] for invalid settings, and [`Error::Stored`] for stored state that the
    /// protocol cannot have produced.
    pub fn new(config: Config, seed: u64, stored: Stored) -> Result<Self, Error> {
        config.check()?;
        let mut hard = stored.hard;
        if Bug::ForgetVote.is_enabled() {
            hard.vote = None;
        }
        let partial = stored.partial.clone();
        let log = Log::new(stored, Configuration::of(config.voters.clone()))?;
        let group = log.configuration().1.clone();
        // Members often get the same seed, but their election timeouts must differ.
        let mut rng = Rng::new(seed ^ config.id.0.rotate_left(32));
        Ok(Self {
            voters: Voters::new(&group),
            group,
            incarnation: Serial(rng.next_u64()),
            serial: Serial(rng.next_u64()),
            sole_voter_since: None,
            vote_guard: VoteGuard::default(),
            follower_reads: FollowerReads::default(),
            rng,
            now: Duration::ZERO,
            clock: Duration::ZERO,
            started: false,
            halted: false,
            hard,
            hard_dirty: false,
            commit: log.checkpointed(),
            applied: log.checkpointed(),
            log,
            state: State::Follower(Follower::default()),
            incoming: partial
                .map(|(checkpoint, received)| CheckpointReceiver::resumed(checkpoint, received)),
            restoring: Sequence::ZERO,
            last_leader_contact: None,
            election_deadline: Duration::ZERO,
            outbox: Outbox::default(),
            reported_role: (hard.term, Role::Follower { leader: None }),
            config,
        })
    }

    /// Makes this member compare candidates with the logs of the other members too, and not only
    /// with its own. Call it before the first event. `may_be_rolled_back` is false only for a state
    /// that the driver has just created.
    ///
    /// After a start, an election then waits up to two election timeouts for a voter that is down.
    pub fn guard_votes(&mut self, may_be_rolled_back: bool) {
        self.vote_guard = VoteGuard::new(may_be_rolled_back);
    }

    /// Handles an event. `now` is monotonic time since an origin that the driver chooses.
    pub fn handle(&mut self, now: Duration, event: Event) {
        if self.halted {
            return;
        }
        if now < self.clock
            && let State::Leader(leader) = &mut self.state
        {
            // The clock went backwards, so the recorded send times are invalid.
            leader.lease.reset();
        }
        self.clock = now;
        self.now = self.now.max(now);
        if !self.started {
            self.start();
        }
        match event {
            Event::Received(message) => self.receive(message),
            Event::Persisted(sequence) => self.handle_persisted(sequence),
            Event::Propose { ticket, command } => self.propose(ticket, command),
            Event::Read { ticket, mode } => self.handle_read(ticket, mode),
            Event::Change { ticket, target } => self.handle_change(ticket, target),
            Event::Transfer { ticket, to } => self.handle_transfer(ticket, to),
            Event::CheckpointTaken(checkpoint) => self.checkpoint_taken(checkpoint),
            Event::ChunkRead { to, chunk } => self.chunk_read(to, chunk),
            Event::ChunkGone { to, checkpoint } => self.chunk_gone(to, &checkpoint),
            Event::CheckpointDamaged(checkpoint) => self.checkpoint_damaged(&checkpoint),
            Event::Wake => self.wake(),
        }
        self.report_role();
    }

    /// Returns the next effect; call until `None`. Events handled since the last poll share one
    /// persist.
    pub fn poll(&mut self) -> Option<Effect> {
        if let Some(effect) = self.outbox.pop() {
            return Some(effect);
        }
        if !self.halted {
            self.flush();
        }
        self.outbox.pop()
    }

    /// Returns when the driver must send [`Event::Wake`], or `None` if no timer is running.
    #[must_use]
    pub fn deadline(&self) -> Option<Duration> {
        match &self.state {
            _ if self.halted => None,
            _ if !self.started => Some(Duration::ZERO),
            State::Leader(leader) => leader.deadline(self),
            // A sole voter becomes leader as soon as its own vote is durable.
            State::Candidate(_) if self.is_sole_voter() => None,
            _ => {
                let election_deadline = self.may_campaign().then_some(self.election_deadline);
                election_deadline.into_iter().chain(self.follower_reads.deadline(self)).min()
            }
        }
    }

    /// Returns the current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.hard.term
    }

    /// Returns the node's current status.
    #[must_use]
    pub fn status(&self) -> Status {
        let followers = match &self.state {
            State::Leader(leader) => leader
                .progress
                .iter()
                .map(|(id, p)| FollowerStatus {
                    id: *id,
                    voter: self.voters.contains(*id),
                    matched: p.matched,
                    next: p.next,
                    chunks: p.transfer_progress(),
                    rebuilding: p.rebuilding.is_some(),
                })
                .collect(),
            _ => Vec::new(),
        };
        let (configured, configuration) = self.log.configuration();
        Status {
            id: self.config.id,
            term: self.hard.term,
            role: self.role(),
            leader: self.leader(),
            commit: self.commit,
            applied: self.applied,
            last: self.log.last().index,
            stable: self.log.stable(),
            checkpoint: self.log.checkpointed(),
            log_bytes: self.log.bytes(),
            configuration: configuration.clone(),
            configured: *configured,
            rebuilding: self.hard.rebuilding,
            lease: self.lease_expiry(),
            transfer: self.leader_state().and_then(|l| l.transfer.as_ref()).map(|t| t.to),
            changing: self.leader_state().is_some_and(|l| l.change.is_some()),
            followers,
        }
    }

    /// Returns the in-memory log entries, for checkers and tools.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.log.entries()
    }

    /// Returns the position before the first in-memory entry.
    #[must_use]
    pub fn base(&self) -> crate::Position {
        self.log.base()
    }

    fn start(&mut self) {
        self.started = true;
        if self.hard.term > Term::ZERO {
            // A leader may hold a lease that rests on a reply sent just before the restart.
            self.last_leader_contact = Some(self.now);
        }
        if self.is_sole_voter() {
            self.sole_voter_since = Some(self.log.last().index);
            self.campaign(false);
        } else {
            self.reset_election_timer();
        }
    }

    /// Restarts the election timer with a new random timeout.
    pub(crate) fn reset_election_timer(&mut self) {
        let wait = self.rng.between(self.config.election_min, self.config.election_max);
        self.election_deadline = self.now + wait;
    }

    pub(crate) fn role(&self) -> Role {
        match &self.state {
            State::Follower(follower) => Role::Follower { leader: follower.leader },
            State::Candidate(_) => Role::Candidate,
            State::Leader(leader) => Role::Leader { ready: self.applied >= leader.first },
        }
    }

    fn leader_state(&self) -> Option<&Leader> {
        match &self.state {
            State::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    pub(crate) fn leader(&self) -> Option<MemberId> {
        match &self.state {
            State::Follower(follower) => follower.leader,
            State::Candidate(_) => None,
            State::Leader(_) => Some(self.config.id),
        }
    }

    fn report_role(&mut self) {
        let current = (self.hard.term, self.role());
        if current != self.reported_role && !self.halted {
            self.reported_role = current;
            self.outbox.push(Effect::Role { term: current.0, role: current.1 });
        }
    }

    pub(crate) fn set_hard(&mut self, hard: HardState) {
        self.hard = hard;
        self.hard_dirty = true;
    }

    /// Returns the persist that makes all current in-memory state durable.
    pub(crate) fn persist_for_all(&self) -> Sequence {
        self.outbox.persist_for(self.dirty())
    }

    fn dirty(&self) -> bool {
        let chunks = self.incoming.as_ref().is_some_and(CheckpointReceiver::dirty);
        self.hard_dirty || self.log.dirty() || chunks
    }

    /// Returns the persist that makes the current term and vote durable.
    pub(crate) fn persist_for_hard(&self) -> Sequence {
        self.outbox.persist_for_hard(self.hard_dirty)
    }

    /// Sends a message of the current term once the persist `after` has completed.
    pub(crate) fn send(&mut self, to: MemberId, body: Body, after: Sequence) {
        self.send_as(self.hard.term, to, body, after);
    }

    pub(crate) fn send_as(&mut self, term: Term, to: MemberId, body: Body, after: Sequence) {
        let message = Message { from: self.config.id, to, term, body };
        self.outbox.hold(after, Effect::Send(message));
    }

    /// Stops the node after a safety violation, so that the damage does not spread.
    pub(crate) fn halt(&mut self, why: &'static str) {
        self.halted = true;
        self.outbox.clear();
        self.outbox.push(Effect::Halted(why));
    }

    fn handle_persisted(&mut self, sequence: Sequence) {
        if !self.outbox.persisted(sequence) {
            return;
        }
        self.log.persisted(sequence);
        self.finish_install();
        match self.state {
            State::Follower(_) => {}
            State::Candidate(_) => self.count_own_vote(),
            State::Leader(_) => self.maybe_commit(),
        }
    }

    fn wake(&mut self) {
        match self.state {
            State::Leader(_) => self.tick_leader(),
            State::Candidate(_) if self.is_sole_voter() => {}
            _ => {
                self.retry_read_index();
                if self.now >= self.election_deadline && self.may_campaign() {
                    self.pre_campaign();
                }
            }
        }
    }

    /// Queues the effects that follow from the current state. Idempotent.
    fn flush(&mut self) {
        // Replicate before persisting. A leader may send while it writes (thesis, 10.2.1), because
        // it counts itself only once its own write has completed.
        self.advance_change();
        self.advance_transfer();
        self.replicate();
        self.request_read_index();
        if self.dirty() {
            let mut persist =
                Persist { sequence: self.outbox.issue(self.hard_dirty), ..Persist::default() };
            persist.hard = std::mem::take(&mut self.hard_dirty).then_some(self.hard);
            persist.chunks =
                self.incoming.as_mut().map(CheckpointReceiver::submit).unwrap_or_default();
            self.log.submit(&mut persist);
            self.outbox.push(Effect::Persist(persist));
        }
        self.apply();
        self.release_reads();
        self.report_role();
    }

    fn apply(&mut self) {
        // Apply only locally stable entries, or a checkpoint could get ahead of the stored log.
        let to = self.commit.min(self.log.stable());
        while self.applied < to {
            let end = to.min(Index(self.applied.0 + MAX_APPLY_ENTRIES));
            let entries = self.log.slice(self.applied.next(), end, usize::MAX);
            self.applied = end;
            self.outbox.push(Effect::Apply(entries));
        }
    }
}
