//! One member of a simulated group: its node, disk, state machine and clock.
//!
//! The member drives its node as a real host must. It performs effects in order, reports completed
//! syncs, takes checkpoints and reads checkpoint chunks.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use raft::{
    Body, Checkpoint, Chunk, Config, Configuration, Effect, Entry, Error, Event, Index, MemberId,
    Message, Node, Outcome, Payload, Position, Role, Term, Ticket,
};
use tokio::sync::oneshot;

use super::{
    disk::{Disk, Job, StoredCheckpoint, digest},
    machine::{Applied, StateMachine},
    output::{Acknowledgement, Executed, Promise, ReadReply, StepOutput},
};

/// One member of the group.
pub struct Member {
    /// The member's id: its index in the group plus one.
    pub id: MemberId,
    /// The Raft node, or `None` while the member is down.
    pub node: Option<Node>,
    /// The incarnation number, incremented by each start.
    pub life: u64,
    /// The state machine's index at the last start.
    pub began: Index,
    /// The durable state.
    pub disk: Disk,
    /// The replicated state.
    pub machine: Box<dyn StateMachine>,
    pub(crate) config: Config,
    /// The configuration as of the last applied entry.
    configuration: Arc<Configuration>,
    /// The speed of the local clock, in thousandths.
    rate: u64,
    /// The member handles no events before this time.
    pub(crate) paused: Duration,
    /// The time of the scheduled timer event.
    pub(crate) wake: Option<Duration>,
    /// Whether a delayed poll is scheduled.
    pub(crate) poll_scheduled: bool,
    /// Whether a query of the leader's status is under way.
    pub(super) is_querying: bool,
    /// Whether the node guards its votes from its next start on.
    pub(super) is_guarded: bool,
    pub(super) evidence: Evidence,
    /// Crashes the member after this many more effects.
    pub(crate) crash_after: Option<u64>,
    /// Accepted proposals that wait for their index to be applied.
    pending: BTreeMap<Index, (Term, Ticket)>,
    /// The key of each pending read.
    pub(crate) reading: BTreeMap<Ticket, u8>,
    /// Membership changes and leadership transfers for whose result somebody waits.
    pub(crate) admin_requests: BTreeMap<Ticket, oneshot::Sender<Result<(), replica::Error>>>,
    checkpoint_every: u64,
    /// The index of the latest checkpoint, which may still be unsynced.
    checkpointed: Index,
}

/// What a member that was restored from an image has received since its last start.
#[derive(Clone, Copy)]
pub(super) enum Evidence {
    None,
    /// At this time, a pre-vote request with a log that has everything which the member lost.
    PeerLog(Duration),
    /// A leader's message. A delayed one can make the member believe that it has caught up.
    Leader,
}

/// The part of an effect that the group must perform.
pub(crate) enum Action {
    Write(Job),
    Send(Message),
    /// Deliver this chunk-read result after a delay.
    Read(Event),
    /// The leader, as far as this member knows.
    Hint(Option<MemberId>),
    Elected,
    /// The node broke its contract with the driver.
    Violation(&'static str),
}

impl Member {
    pub(crate) fn new(
        config: Config,
        rate: u64,
        checkpoint_every: u64,
        machine: Box<dyn StateMachine>,
    ) -> Self {
        Self {
            id: config.id,
            node: None,
            life: 0,
            began: Index::ZERO,
            disk: Disk::default(),
            machine,
            configuration: Arc::new(Configuration::of(config.voters.clone())),
            config,
            rate,
            paused: Duration::ZERO,
            wake: None,
            poll_scheduled: false,
            is_querying: false,
            is_guarded: false,
            evidence: Evidence::None,
            crash_after: None,
            pending: BTreeMap::new(),
            reading: BTreeMap::new(),
            admin_requests: BTreeMap::new(),
            checkpoint_every,
            checkpointed: Index::ZERO,
        }
    }

    /// Starts the node from the state on disk.
    pub(crate) fn start(&mut self, seed: u64) -> Result<(), Error> {
        let stored = self.disk.stored();
        self.configuration = Arc::new(Configuration::of(self.config.voters.clone()));
        let saved = self.disk.checkpoint();
        if !self.machine.restore(saved.map(|saved| &saved.bytes[..])) {
            return Err(Error::Stored("a damaged checkpoint was installed"));
        }
        if let Some(saved) = saved {
            self.configuration = saved.name.configuration.clone();
        }
        self.began = self.machine.index();
        self.checkpointed = self.machine.index();
        self.life += 1;
        let mut node = Node::new(self.config.clone(), seed, stored)?;
        if self.is_guarded {
            node.guard_votes(true);
        }
        self.node = Some(node);
        Ok(())
    }

    /// Stops the node abruptly.
    pub(crate) fn stop(&mut self) {
        self.node = None;
        self.wake = None;
        self.poll_scheduled = false;
        self.is_querying = false;
        self.evidence = Evidence::None;
        self.crash_after = None;
        self.paused = Duration::ZERO;
        self.pending.clear();
        self.reading.clear();
        self.admin_requests.clear();
    }

    /// Converts the simulated time to this member's local time.
    #[must_use]
    pub fn local(&self, now: Duration) -> Duration {
        now * u32::try_from(self.rate).unwrap_or(1000) / 1000
    }

    /// Returns the node's next deadline in simulated time.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let local = self.node.as_ref()?.deadline()?;
        let rate = u32::try_from(self.rate).unwrap_or(1000);
        Some(local * 1000 / rate + Duration::from_micros(1))
    }

    pub(crate) fn handle(&mut self, now: Duration, event: Event) {
        let now = self.local(now);
        if let Some(node) = &mut self.node {
            node.handle(now, event);
        }
    }

    /// Returns the node's next effect.
    pub(crate) fn poll(&mut self) -> Option<Effect> {
        self.node.as_mut()?.poll()
    }

    /// Performs the local part of an effect and returns the remaining actions.
    pub(crate) fn perform(&mut self, effect: Effect, output: &mut StepOutput) -> Vec<Action> {
        match effect {
            Effect::Persist(persist) => return vec![Action::Write(Job::Persist(persist))],
            Effect::Send(message) => {
                self.record_promise(&message, output);
                return vec![Action::Send(message)];
            }
            Effect::Apply(entries) => return self.apply(entries, output).into_iter().collect(),
            Effect::Restore(checkpoint) => {
                let violation = self.restore(&checkpoint);
                output.restored = Some(checkpoint);
                return violation.into_iter().collect();
            }
            Effect::ReadChunk { to, checkpoint, offset, limit } => {
                return vec![Action::Read(self.chunk(to, checkpoint, offset, limit))];
            }
            Effect::Trim(index) => self.disk.trim(index),
            Effect::Accepted { ticket, index, term } => {
                self.pending.insert(index, (term, ticket));
            }
            Effect::ReadReady { ticket, index } => {
                let value = self.reading.remove(&ticket).map(|key| self.machine.get(key));
                output.answered.push(ReadReply { ticket, index: self.machine.index(), value });
                if index > self.machine.index() {
                    return vec![Action::Violation("a read was ready too early")];
                }
            }
            Effect::ProposalRefused { ticket, leader, .. }
            | Effect::ReadRefused { ticket, leader } => {
                self.reading.remove(&ticket);
                output.refused.push((ticket, leader));
                return vec![Action::Hint(leader)];
            }
            Effect::Changed { ticket, .. } => {
                output.changed += 1;
                self.complete(ticket, Ok(()));
            }
            Effect::Transferred { ticket } => {
                output.transferred += 1;
                self.complete(ticket, Ok(()));
            }
            Effect::ChangeRefused { ticket, leader, why }
            | Effect::TransferRefused { ticket, leader, why } => {
                self.complete(ticket, Err(replica::Error::refused(why, leader)));
            }
            Effect::Role { role: Role::Leader { ready: false }, .. } => {
                return vec![Action::Hint(Some(self.id)), Action::Elected];
            }
            Effect::Role { .. } => {}
            Effect::Halted(why) => return vec![Action::Violation(why)],
        }
        Vec::new()
    }

    fn complete(&mut self, ticket: Ticket, result: Result<(), replica::Error>) {
        if let Some(waiter) = self.admin_requests.remove(&ticket) {
            // The operator may have stopped waiting.
            drop(waiter.send(result));
        }
    }

    fn apply(&mut self, entries: Vec<Entry>, output: &mut StepOutput) -> Option<Action> {
        for entry in &entries {
            if let Payload::Configuration(configuration) = &entry.payload {
                self.configuration = configuration.clone();
            }
            let applied = self.machine.apply(entry);
            if let Some(Applied { client, sequence, fresh: true, .. }) = applied {
                output.executed.push(Executed { client, sequence, index: entry.index });
            }
            self.acknowledge(entry.position(), applied, output);
        }
        let term = entries.last().map_or(Term::ZERO, |e| e.term);
        output.applied.extend(entries);
        self.checkpoint(term)
    }

    fn acknowledge(&mut self, at: Position, applied: Option<Applied>, output: &mut StepOutput) {
        // A different term means that the proposal was overwritten. Its client gets no reply.
        if let Some((term, ticket)) = self.pending.remove(&at.index)
            && term == at.term
        {
            let reply = applied.map(|a| a.reply);
            output.acknowledged.push(Acknowledgement { ticket, index: at.index, term, reply });
        }
    }

    fn checkpoint(&mut self, term: Term) -> Option<Action> {
        let index = self.machine.index();
        if index.0 < self.checkpointed.0 + self.checkpoint_every {
            return None;
        }
        self.checkpointed = index;
        let bytes = self.machine.checkpoint();
        let name = Checkpoint {
            last: Position { index, term },
            configuration: self.configuration.clone(),
            size: bytes.len() as u64,
            digest: digest(&bytes),
        };
        Some(Action::Write(Job::Checkpoint(StoredCheckpoint { name, bytes })))
    }

    fn chunk(&self, to: MemberId, checkpoint: Checkpoint, offset: u64, limit: u64) -> Event {
        let saved = self.disk.checkpoint().filter(|saved| saved.name == checkpoint);
        let piece = saved.and_then(|saved| {
            let end = offset.checked_add(limit)?.min(saved.bytes.len() as u64);
            (offset <= end).then(|| saved.bytes.slice(offset as usize..end as usize))
        });
        match piece {
            Some(data) => Event::ChunkRead { to, chunk: Chunk { checkpoint, offset, data } },
            None => Event::ChunkGone { to, checkpoint },
        }
    }

    fn restore(&mut self, checkpoint: &Checkpoint) -> Option<Action> {
        let saved = self.disk.checkpoint().filter(|saved| saved.name == *checkpoint);
        let before = self.machine.index();
        if !saved.is_some_and(|saved| self.machine.restore(Some(&saved.bytes))) {
            return Some(Action::Violation("the checkpoint to restore is not on disk"));
        }
        if self.machine.index() != checkpoint.last.index || checkpoint.last.index < before {
            return Some(Action::Violation(
                "the checkpoint is older than the state machine or has the wrong index",
            ));
        }
        self.configuration = checkpoint.configuration.clone();
        self.checkpointed = self.machine.index();
        // The checkpoint does not show whether these proposals were committed.
        self.pending.retain(|index, _| *index > checkpoint.last.index);
        None
    }

    /// Records the promise that a message makes, and whether the disk backs it.
    fn record_promise(&mut self, message: &Message, output: &mut StepOutput) {
        let (what, kept, acknowledged) = match &message.body {
            Body::VoteReply { granted: true } => {
                ("a vote", self.disk.record_sent_vote(message.term, message.to), None)
            }
            Body::AppendReply(reply) => match reply.outcome {
                // Entries acknowledged in an earlier term may have been replaced since.
                Outcome::Accepted { matched } if self.disk.term() == message.term => {
                    ("entries", self.disk.last() >= matched, Some((message.term, matched)))
                }
                _ => return,
            },
            _ => return,
        };
        output.promised.push(Promise { what, kept, acknowledged });
    }
}
