//! The table's part in sharding: session updates, and the transfer of a group's grants and waiters.
//!
//! A command may arrive twice, late, or from a deposed leader. This is safe because a session only
//! moves forward (announced, dead, ended) and every group command carries its move ID.

use std::collections::BTreeMap;

use super::{
    Session, State, Table,
    hold::Hold,
    queue::Waiter,
    slots::{GroupState, Slot},
};
use crate::{
    bug::Bug,
    protocol::{
        group::{LockGroup, MoveId, Shard},
        message::{
            Assignment, Client, Event, GroupCommand, GroupPart, GroupReply, Kind, LoadRow,
            LocksToRecover, Seq, SessionUpdate, ShardView, Ticket,
        },
        name::{Grant, Held, Name, SessionId, Span},
    },
};

/// The exclusive end of the name space.
const END: Name = Name(u64::MAX);

fn everything() -> Span {
    Span::new(Name(0), END).expect("the range is not empty")
}

impl Table {
    /// Creates an empty table for `shard`. Initially the home shard serves all groups.
    #[must_use]
    pub fn for_shard(shard: Shard) -> Self {
        let mut table = Self::default();
        table.slots.shard = shard;
        table
    }

    /// Which shard this table is.
    #[must_use]
    pub fn shard(&self) -> Shard {
        self.slots.shard
    }

    /// The placement of every group. Valid only on the home shard.
    #[must_use]
    pub fn assignment(&self) -> Assignment {
        self.directory.rows()
    }

    /// The number of shards. Valid only on the home shard.
    #[must_use]
    pub fn shards(&self) -> u32 {
        self.directory.shards
    }

    pub(super) fn group(&mut self, command: GroupCommand) -> GroupReply {
        let home = self.shard() == Shard::HOME;
        match command {
            GroupCommand::Shards(shards) if home => {
                let before = self.directory.shards;
                let reply = self.directory.grow(shards);
                if self.directory.shards > before {
                    self.notify_all(|_, table| Event::Shards(table.directory.shards));
                }
                reply
            }
            GroupCommand::Move { group, to } if home => self.directory.begin_move(group, to),
            GroupCommand::Placed { group, by } if home => self.directory.complete_move(group, by),
            GroupCommand::Ended(sessions) if home => {
                self.sessions.retain(|id, row| row.state != State::Ended || !sessions.contains(id));
                GroupReply::Done
            }
            GroupCommand::News(update) if !home => self.apply_session_update(update),
            GroupCommand::Freeze { group, by } => self.freeze_group(group, by),
            GroupCommand::Adopt { group, by, part } => self.adopt(group, by, part),
            GroupCommand::Forget { group, by } => self.forget_group(group, by),
            _ => GroupReply::Refused,
        }
    }

    /// The groups to report in a snapshot event, or `None` if there is only one shard.
    pub(crate) fn view(&self) -> Option<ShardView> {
        let home = self.shard() == Shard::HOME;
        let shards = if home { self.directory.shards } else { 0 };
        (shards != 1).then(|| ShardView { shards, here: self.slots.here() })
    }

    /// Whether the home shard has yet to announce `session` to this shard.
    #[must_use]
    pub(crate) fn is_unannounced(&self, session: SessionId) -> bool {
        self.shard() != Shard::HOME && session.0 > self.next_session
    }

    fn notify_all(&mut self, event: impl Fn(SessionId, &Self) -> Event) {
        for session in self.listeners.clone() {
            let event = event(session, self);
            self.outbox.push((session, event));
        }
    }

    fn apply_session_update(&mut self, update: SessionUpdate) -> GroupReply {
        self.newest = self.newest.max(update.newest);
        if update.after.0 == self.next_session || Bug::LateNewsBelieved.is_enabled() {
            for (session, lives) in update.fresh {
                let state = if lives { State::Live } else { State::Dead { recoverer: None } };
                self.sessions.insert(session, announced_session(session, state));
            }
            self.next_session = self.next_session.max(update.until.0);
        }
        for session in update.died {
            self.mark_dead(session);
        }
        for session in update.ended {
            if self.sessions.contains_key(&session) {
                self.cancel_waiters(session);
                self.end_session(session);
                self.notify(session, || Event::Ended);
            }
        }
        GroupReply::Met(SessionId(self.next_session))
    }

    /// Stops serving the group. Its state then changes only when a session ends.
    fn freeze_group(&mut self, group: LockGroup, by: MoveId) -> GroupReply {
        let slot = self.slots.get(group);
        if slot.by >= by {
            return GroupReply::Done;
        }
        if slot.state != GroupState::Here || self.is_straddled(group) {
            return GroupReply::Refused;
        }
        self.slots.set(group, by, GroupState::Frozen);
        GroupReply::Done
    }

    /// Whether a held or awaited span includes names of both this group and another.
    fn is_straddled(&self, group: LockGroup) -> bool {
        let wide = |span: Span| {
            LockGroup::only(span).is_none() && LockGroup::touched(span).contains(&group)
        };
        self.pieces.iter().any(|(span, _)| wide(span))
            || self.queue.iter().any(|(_, waiter)| wide(waiter.request.need))
    }

    /// Returns up to `limit` pieces of a frozen group, starting at `from`.
    #[must_use]
    pub fn export(
        &self,
        group: LockGroup,
        by: MoveId,
        from: Name,
        limit: usize,
    ) -> Option<GroupPart> {
        let slot = self.slots.get(group);
        if slot.by != by || slot.state != GroupState::Frozen {
            return None;
        }
        let within = Span::new(from, END)?;
        let mut pieces = Vec::new();
        let mut to = END;
        for (span, hold) in self.pieces.overlaps(within) {
            if LockGroup::of(span.start()) != group {
                continue;
            }
            if pieces.len() == limit {
                to = span.start();
                break;
            }
            pieces.push((span, hold.owners()));
        }
        let part = Span::new(from, to)?;
        let waiters = self
            .queue
            .iter()
            .filter(|(_, waiter)| {
                let start = waiter.request.need.start();
                part.contains(start) && LockGroup::of(start) == group
            })
            .map(|(position, waiter)| (position, waiter.session, waiter.request))
            .collect();
        Some(GroupPart { from, to, pieces, waiters, newest: self.newest })
    }

    fn adopt(&mut self, group: LockGroup, by: MoveId, part: GroupPart) -> GroupReply {
        let Slot { by: last, state } = self.slots.get(group);
        let (next, mut waiters) = match state {
            GroupState::Arriving { next, waiters } if last == by => (next, waiters),
            // The group was already adopted, or the command belongs to an old move.
            _ if last >= by => return GroupReply::Done,
            GroupState::Away => (Name(0), BTreeMap::new()),
            GroupState::Here | GroupState::Frozen | GroupState::Arriving { .. } => {
                return GroupReply::Refused;
            }
        };
        if part.from != next || part.to < part.from {
            return GroupReply::Needs(next);
        }
        let named = part.pieces.iter().flat_map(|(_, owners)| owners.iter().map(|o| o.session));
        let mut named = named.chain(part.waiters.iter().map(|(_, session, _)| *session));
        if named.any(|session| self.is_unannounced(session)) {
            return GroupReply::Met(SessionId(self.next_session));
        }
        if !Bug::NumbersFallOverAMove.is_enabled() {
            self.newest = self.newest.max(part.newest);
        }
        for (span, mut owners) in part.pieces {
            // A session that was announced but is no longer known has ended, so its locks are free.
            owners.retain(|owner| self.is_known(owner.session));
            let hold = match owners.as_slice() {
                [] => continue,
                [one] => Hold::only(*one),
                many => Hold::shared(many.iter().map(|owner| (owner.session, owner.grant))),
            };
            self.pieces.insert_raw(span, hold);
        }
        for (position, session, request) in part.waiters {
            waiters.insert(position, Waiter { session, request });
        }
        if part.to < END {
            self.slots.set(group, by, GroupState::Arriving { next: part.to, waiters });
            return GroupReply::Needs(part.to);
        }
        self.slots.set(group, by, GroupState::Here);
        self.start_serving(group, by, waiters);
        GroupReply::Done
    }

    /// Starts serving a fully transferred group: requeues its waiters in their original order, and
    /// sends each listener its state of the group.
    fn start_serving(&mut self, group: LockGroup, by: MoveId, waiters: BTreeMap<u64, Waiter>) {
        let mut needs = Vec::new();
        for waiter in waiters.into_values() {
            if self.is_live(waiter.session) && !Bug::WaitersLostInAMove.is_enabled() {
                needs.push(waiter.request.need);
                self.queue.push(waiter);
            }
        }
        for session in self.listeners.clone() {
            let held = self.held_in(session, group);
            let waiting = self.waiting_in(session, group);
            let revokes = self.revocations_for(session, &held);
            self.notify(session, || Event::Adopted { group, by, held, waiting });
            for revoke in revokes {
                self.notify(session, || revoke);
            }
        }
        self.grant_waiters(&needs);
    }

    fn held_in(&self, session: SessionId, group: LockGroup) -> Vec<Held> {
        let mut held = self.pieces.held_by(session);
        held.retain(|held| LockGroup::of(held.span.start()) == group);
        held
    }

    fn waiting_in(&self, session: SessionId, group: LockGroup) -> Vec<Ticket> {
        let waits = self.queue.of(session);
        let in_group =
            waits.filter(|(_, waiter)| LockGroup::of(waiter.request.need.start()) == group);
        in_group.map(|(_, waiter)| waiter.request.ticket).collect()
    }

    /// Discards a group that the destination shard now serves.
    fn forget_group(&mut self, group: LockGroup, by: MoveId) -> GroupReply {
        let slot = self.slots.get(group);
        if slot.by == by && slot.state == GroupState::Frozen {
            let positions: Vec<u64> = self
                .queue
                .iter()
                .filter(|(_, waiter)| LockGroup::of(waiter.request.need.start()) == group)
                .map(|(position, _)| position)
                .collect();
            for position in positions {
                self.queue.remove(position);
            }
            self.pieces.remove(everything(), |span| LockGroup::of(span.start()) == group);
            self.slots.set(group, by, GroupState::Away);
        }
        if slot.by < by { GroupReply::Refused } else { GroupReply::Done }
    }

    /// Returns a dead session's locks on this shard, or `None` until the shard knows that it is
    /// dead.
    #[must_use]
    pub(crate) fn locks_to_recover(&self, session: SessionId) -> Option<LocksToRecover> {
        if self.is_live(session) || self.is_unannounced(session) {
            return None;
        }
        let mut held = self.pieces.held_by(session);
        held.retain(|held| self.slots.serves(held.span));
        let here = self.slots.here().into_iter().map(|(group, _)| group).collect();
        Some(LocksToRecover { held, here, newest: self.newest })
    }

    /// Counts the spans and waiters of each group that this shard serves.
    #[must_use]
    pub fn loads(&self) -> Vec<LoadRow> {
        let mut rows: BTreeMap<LockGroup, LoadRow> = self
            .slots
            .here()
            .into_iter()
            .map(|(group, _)| (group, LoadRow { group, spans: 0, waiters: 0, asked: 0 }))
            .collect();
        for (span, _) in self.pieces.iter() {
            if let Some(row) = rows.get_mut(&LockGroup::of(span.start())) {
                row.spans += 1;
            }
        }
        for (_, waiter) in self.queue.iter() {
            if let Some(row) = rows.get_mut(&LockGroup::of(waiter.request.need.start())) {
                row.waiters += 1;
            }
        }
        rows.into_values().collect()
    }

    /// Builds the update for a shard that knows the sessions up to `after`.
    #[must_use]
    pub(crate) fn session_update(&self, after: SessionId) -> SessionUpdate {
        let mut update = SessionUpdate {
            after,
            until: SessionId(self.next_session),
            newest: self.newest,
            ..SessionUpdate::default()
        };
        for (&session, row) in &self.sessions {
            if row.state == State::Ended {
                update.ended.push(session);
                continue;
            }
            let lives = row.state == State::Live;
            if session > after {
                update.fresh.push((session, lives));
            }
            // Include sessions newer than `after` too: the shard may already know them as live.
            if !lives {
                update.died.push(session);
            }
        }
        update
    }

    /// Returns the highest session ID issued and the sessions still in the table. Every other ID up
    /// to the highest has ended permanently.
    pub fn known_sessions(&self) -> (SessionId, impl Iterator<Item = SessionId>) {
        (SessionId(self.next_session), self.sessions.keys().copied())
    }

    /// The highest grant number.
    #[must_use]
    pub fn newest(&self) -> Grant {
        self.newest
    }

    /// Whether `session` is among [`Self::known_sessions`].
    pub(crate) fn lists(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Whether `session` is live or awaits recovery.
    pub(super) fn is_known(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some_and(|row| row.state != State::Ended)
    }
}

/// A session on a shard other than home, which knows nothing about the client.
fn announced_session(session: SessionId, state: State) -> Session {
    let client = Client {
        owner: String::new(),
        host: String::new(),
        kind: Kind::Tool,
        able: false,
        nonce: session.0,
    };
    Session::new(client, state)
}

impl Session {
    pub(super) fn new(client: Client, state: State) -> Self {
        Self {
            profile: client.profile(),
            client,
            seq: Seq(0),
            refused: None,
            newest: Grant(0),
            state,
            retention: super::Retention::default(),
            forfeitable: None,
            forfeited: super::Forfeited::default(),
            tree_seq: Seq(0),
            tree_last: None,
        }
    }
}
