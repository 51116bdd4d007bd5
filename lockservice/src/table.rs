//! The lock table: a pure, replicated state machine.
//!
//! A command goes in; a reply and events come out. The table tracks sessions, held spans with their
//! grant numbers, waiters, and dead sessions that await recovery. It has no clock: lease expiry
//! arrives as a command.
//!
//! Events are not replicated. They are produced only for sessions that listen on this replica, and
//! every stream starts with a snapshot.

mod advisory;
mod check;
mod checkpoint;
mod chunks;
mod directory;
mod forfeiture;
mod groups;
mod hold;
mod list;
mod locks;
mod owners;
mod pieces;
mod queue;
mod restart;
mod retention;
mod session_index;
mod sessions;
mod slots;
mod transfer;
mod visits;

#[cfg(test)]
mod advisory_tests;
#[cfg(test)]
mod proptests;
#[cfg(test)]
mod scale_tests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub use check::InvariantViolation;
pub use checkpoint::CorruptCheckpoint;
pub use locks::Mark;
pub(crate) use retention::Retention;

use crate::{
    bug::Bug,
    protocol::{
        forfeiture::Forfeited,
        group::{LockGroup, MoveId, Shard},
        message::{Client, Command, Event, LockOp, Reply, Seq, Ticket},
        name::{Grant, Held, SessionId, Span},
        profile::Profile,
    },
    registry::{NodeError, Op, OpResults, Tree},
};
use advisory::Advisory;
use directory::Directory;
use pieces::Pieces;
use queue::Queue;
use replica::UnknownCommand;
use slots::Slots;

/// The locks and waiters of one shard. The home shard also stores the authoritative sessions, the
/// registry and the group assignment.
#[derive(Default)]
pub struct Table {
    /// The highest session ID issued (home shard) or announced (other shards).
    next_session: u64,
    /// The highest grant number issued or observed.
    newest: Grant,
    sessions: BTreeMap<SessionId, Session>,
    /// The held locks.
    pieces: Pieces,
    /// The waiting acquires.
    queue: Queue,
    /// The registry.
    tree: Tree,
    advisory: Advisory,
    /// The groups that this shard serves.
    slots: Slots,
    /// The placement of all groups. Home shard only.
    directory: Directory,
    /// The sessions that listen on this replica. Not replicated.
    listeners: BTreeSet<SessionId>,
    /// See [`Table::control_version`]. Not replicated.
    control_version: u64,
    /// Events awaiting [`Table::drain`]. Not replicated.
    outbox: Vec<(SessionId, Event)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Session {
    client: Client,
    /// Decoded from `client` when the row is created.
    profile: Profile,
    /// The last batch of lock operations received.
    seq: Seq,
    /// The group and move for which the last batch was rejected, if it was.
    refused: Option<(LockGroup, MoveId)>,
    /// The highest exclusive grant number given to the session.
    newest: Grant,
    state: State,
    retention: Retention,
    /// The names whose shared locks the session may forfeit.
    forfeitable: Option<Span>,
    forfeited: Forfeited,
    /// The last batch of registry operations.
    tree_seq: Seq,
    /// The results of that batch, kept for retries.
    tree_last: Option<OpResults>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Live,
    /// The lease expired. The locks stay held until recovery completes.
    Dead {
        recoverer: Option<SessionId>,
    },
    /// The session has ended, but not all shards have acknowledged that.
    Ended,
}

impl Table {
    /// The maximum number of spans that a session may hold. Further acquires get [`Event::Full`].
    /// This also bounds the size of a snapshot event.
    pub const MAX_SPANS_PER_SESSION: u64 = 1 << 20;
    /// The maximum number of waiting acquires per session.
    pub(crate) const MAX_WAITERS_PER_SESSION: usize = 1 << 14;

    /// An empty table.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a command.
    pub fn handle(&mut self, command: Command) -> Reply {
        if !matches!(command, Command::Batch { .. } | Command::Tree { .. }) {
            self.control_version += 1;
        }
        match command {
            Command::Open { .. } | Command::OpenOwned { .. } if self.shard() != Shard::HOME => {
                Reply::Refused
            }
            Command::Open { client, replace } => self.open(client, replace, None),
            Command::OpenOwned { client, replace, owner } => {
                self.open(client, replace, Some(owner))
            }
            Command::Batch { session, seq, asks } => self.apply_batch(session, seq, asks),
            Command::Expire(session) if !self.is_live(session) => Reply::Expired,
            Command::Expire(session) => self.expire(&[session], &[]),
            Command::ExpireMany { sessions, overdue } => self.expire(&sessions, &overdue),
            Command::Recovered { dead, by, seen } => self.recovered(dead, by, seen),
            Command::Close(session) => self.close(session),
            Command::Tree { session, seq, ops } => self.apply_registry_ops(session, seq, &ops),
            Command::Group(command) => Reply::Group(self.group(command)),
            Command::Retain { session, retention } => self.retain(session, retention),
            Command::Silence { silent, resumed } => self.record_silence(&silent, &resumed),
            Command::Resume(resume) => self.resume(resume),
            Command::Forfeit { session, locks } => {
                self.forfeit(session, locks);
                Reply::Done
            }
            Command::Transfer(transfer) => self.transfer(&transfer),
        }
    }

    /// A counter that changes whenever the sessions or the group assignment may have changed.
    #[must_use]
    pub(crate) fn control_version(&self) -> u64 {
        self.control_version
    }

    /// The registry.
    #[must_use]
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    pub(crate) fn tree_mut(&mut self) -> &mut Tree {
        &mut self.tree
    }

    /// Starts producing events for `session` on this replica. Returns a snapshot, followed by the
    /// session's outstanding revocations and recoveries, or only [`Event::Ended`] if it is not
    /// live.
    pub fn listen(&mut self, session: SessionId) -> Vec<Event> {
        let Some(row) = self.live(session) else { return vec![Event::Ended] };
        let snapshot = Event::Snapshot {
            // A rejected batch was not applied.
            seq: Seq(row.seq.0 - u64::from(row.refused.is_some())),
            newest: row.newest,
            view: self.view(),
            held: self
                .pieces
                .held_by(session)
                .into_iter()
                .filter(|held| self.slots.serves(held.span))
                .collect(),
            waiting: self
                .queue
                .of(session)
                .filter(|(_, waiter)| self.slots.serves(waiter.request.need))
                .map(|(_, waiter)| waiter.request.ticket)
                .chain(self.advisory.of(session).map(|(_, wait)| wait.ticket))
                .collect::<Vec<Ticket>>(),
        };
        self.listeners.insert(session);
        let mut events = vec![snapshot];
        events.extend(self.revocations_of(session));
        events.extend(self.recoveries_of(session));
        events
    }

    /// Stops producing events for `session` and discards its pending ones.
    pub(crate) fn unlisten(&mut self, session: SessionId) {
        self.listeners.remove(&session);
        self.outbox.retain(|(to, _)| *to != session);
    }

    /// Takes the events produced since the last call.
    pub fn drain(&mut self) -> Vec<(SessionId, Event)> {
        std::mem::take(&mut self.outbox)
    }

    /// Iterates over the live sessions.
    pub(crate) fn live_sessions(&self) -> impl Iterator<Item = SessionId> {
        self.sessions
            .iter()
            .filter(|(_, session)| session.state == State::Live)
            .map(|(&session, _)| session)
    }

    /// Iterates over the sessions that have not ended, with `true` for live and `false` for dead.
    pub fn states(&self) -> impl Iterator<Item = (SessionId, bool)> {
        let known = self.sessions.iter().filter(|(_, row)| row.state != State::Ended);
        known.map(|(&session, row)| (session, row.state == State::Live))
    }

    /// Whether `session` is live.
    #[must_use]
    pub fn is_live(&self, session: SessionId) -> bool {
        self.live(session).is_some()
    }

    /// Returns all locks of `session`.
    #[must_use]
    pub fn held_by(&self, session: SessionId) -> Vec<Held> {
        self.pieces.held_by(session)
    }

    fn live(&self, session: SessionId) -> Option<&Session> {
        self.sessions.get(&session).filter(|row| row.state == State::Live)
    }

    /// Makes later grant numbers exceed one that a client has seen on another shard.
    fn raise_grant_number(&mut self, seen: Grant) {
        // Without a limit, one request could overflow the counter, and the log entry would then
        // stop every coordinator at each restart. No real grant number is this large.
        const LIMIT: Grant = Grant(u64::MAX - (1 << 54));
        self.newest = self.newest.max(seen.min(LIMIT));
    }

    fn notify(&mut self, session: SessionId, event: impl FnOnce() -> Event) {
        if self.listeners.contains(&session) {
            self.outbox.push((session, event()));
        }
    }

    fn apply_registry_ops(&mut self, session: SessionId, seq: Seq, ops: &[Op]) -> Reply {
        let Some(row) = self.live(session) else { return Reply::Expired };
        if seq <= row.tree_seq && !Bug::ChangeTwice.is_enabled() {
            // The client has stopped waiting for the results of older batches.
            let previous = row.tree_last.clone().filter(|_| seq == row.tree_seq);
            return previous.map_or(Reply::Refused, Reply::Tree);
        }
        let apply = |op| {
            if self.changes_foreign_node(session, op) {
                return Err(NodeError::Forbidden);
            }
            self.tree.change(session, op)
        };
        let results = ops.iter().map(apply).collect();
        let changed = OpResults { revision: self.tree.revision(), results };
        if let Some(row) = self.sessions.get_mut(&session) {
            row.tree_seq = seq;
            row.tree_last = Some(changed.clone());
        }
        Reply::Tree(changed)
    }

    fn apply_batch(&mut self, session: SessionId, seq: Seq, asks: Vec<LockOp>) -> Reply {
        let missing = self.slots.missing_for(&asks);
        let unannounced = self.is_unannounced(session);
        let Some(row) = self.sessions.get_mut(&session).filter(|row| row.state == State::Live)
        else {
            return if unannounced { Reply::Unmet } else { Reply::Expired };
        };
        if seq <= row.seq && !Bug::BatchTwice.is_enabled() {
            let previous = row.refused.filter(|_| seq == row.seq);
            return previous.map_or(Reply::Done, |(group, by)| Reply::Moved { group, by });
        }
        row.seq = seq;
        // A rejection covers the whole batch and is final, because the clerk resends the operations
        // elsewhere.
        row.refused = missing;
        if let Some((group, by)) = missing {
            return Reply::Moved { group, by };
        }
        let mut freed: Vec<Span> = Vec::new();
        for op in asks {
            self.apply_op(session, op, &mut freed);
        }
        self.grant_waiters(&freed);
        Reply::Done
    }
}

impl replica::StateMachine for Table {
    fn apply(&mut self, _: replica::Index, command: &[u8]) -> Result<Bytes, UnknownCommand> {
        let command = Command::decode_if_known(command).ok_or(UnknownCommand)?;
        Ok(command.map_or(Reply::Malformed, |command| self.handle(command)).encode().into())
    }

    fn checkpoint(&self) -> Box<dyn replica::Image> {
        Box::new(self.freeze())
    }

    fn restore(&mut self, checkpoint: &mut dyn std::io::Read) -> Result<(), replica::Damaged> {
        let checkpoint = &replica::read_whole(checkpoint)?;
        // Dropping the listeners is safe: only followers restore, and followers have none.
        *self = Self::load(checkpoint).map_err(|damaged| replica::Damaged(damaged.to_string()))?;
        Ok(())
    }
}
