//! The session lifecycle (open, expire, recover, close) and the assignment of recoverers.
//!
//! A dead session keeps its locks until its recoverer reports completion. If the recoverer dies
//! too, the work is reassigned only after the recoverer itself has been recovered, because until
//! then it may still be writing.

use std::collections::{BTreeMap, BTreeSet};

use wire::rights::{self, Access, SessionOwner};

use super::{Session, State, Table};
use crate::{
    bug::Bug,
    protocol::{
        message::{Client, Event, Kind, Reply},
        name::{Grant, SessionId, Span},
        namespace::Namespace,
    },
};

impl Session {
    /// Whether the session may be assigned a recovery.
    pub(super) fn is_recoverer(&self) -> bool {
        let is_silent = self.retention.is_silent && !Bug::SilentRecoverer.is_enabled();
        self.state == State::Live && self.client.able && !is_silent
    }
}

impl Table {
    pub(super) fn open(
        &mut self,
        mut client: Client,
        replace: bool,
        owner: Option<SessionOwner>,
    ) -> Reply {
        let existing = self.sessions.iter().find(|(id, row)| {
            row.state == State::Live
                && SessionOwner::of_session(id.0) == owner
                && row.client.nonce == client.nonce
                && row.client.owner == client.owner
        });
        if let Some((&session, _)) = existing {
            return Reply::Opened(session);
        }
        self.next_session = rights::next_session_id(self.next_session, owner);
        let session = SessionId(self.next_session);
        client.able &= !session.is_read_only();
        // An admin's tool may continue the work of another node, as a new leader's publisher does.
        let is_admin_tool =
            client.kind == Kind::Tool && owner.is_some_and(|it| it.access() == Access::Admin);
        let older: Vec<SessionId> = self
            .sessions
            .iter()
            .filter(|(_, row)| replace && row.client.owner == client.owner)
            .filter(|(older, row)| {
                owner.is_none()
                    || older.node() == session.node()
                    || (is_admin_tool && row.client.kind == Kind::Tool)
            })
            .map(|(&older, _)| older)
            .collect();
        self.sessions.insert(session, Session::new(client, State::Live));
        for older in older {
            self.mark_dead(older);
        }
        self.assign_recoverers();
        Reply::Opened(session)
    }

    /// Marks `sessions` dead, and assigns their recoveries to others than `overdue` where possible.
    pub(super) fn expire(&mut self, sessions: &[SessionId], overdue: &[SessionId]) -> Reply {
        for &session in sessions {
            self.mark_dead(session);
            if Bug::NotRecovered.is_enabled() {
                self.end_session(session);
            }
        }
        self.assign_recoverers_except(&overdue.iter().copied().collect());
        Reply::Done
    }

    /// The live sessions that can recover others, each with its namespace.
    pub(crate) fn recoverers(&self) -> impl Iterator<Item = (SessionId, Namespace)> {
        let able = self.sessions.iter().filter(|(_, row)| row.is_recoverer());
        able.map(|(session, row)| (*session, row.profile.namespace()))
    }

    /// Completes a recovery. `seen` is at least every grant number of `dead` on any shard.
    pub(super) fn recovered(&mut self, dead: SessionId, by: SessionId, seen: Grant) -> Reply {
        match self.sessions.get(&dead).map(|row| row.state) {
            None | Some(State::Ended) => Reply::Done,
            Some(State::Dead { recoverer: Some(recoverer) })
                if recoverer == by && self.live(by).is_some() =>
            {
                self.raise_grant_number(seen);
                self.end_session(dead);
                Reply::Done
            }
            Some(_) => Reply::Refused,
        }
    }

    pub(super) fn close(&mut self, session: SessionId) -> Reply {
        if self.live(session).is_none() {
            return Reply::Expired;
        }
        if self.recovering(session).next().is_some() {
            // A closed session is not fenced, so it must finish its journal replays first.
            if let Some(row) = self.sessions.get_mut(&session) {
                row.client.able = false;
            }
            return Reply::Refused;
        }
        self.cancel_waiters(session);
        self.end_session(session);
        self.notify(session, || Event::Ended);
        Reply::Done
    }

    /// Makes `session` eligible to recover others.
    pub(super) fn able(&mut self, session: SessionId) {
        if let Some(row) = self.sessions.get_mut(&session) {
            row.client.able = true;
        }
        self.assign_recoverers();
    }

    /// Marks `session` dead. Its locks stay; its waiters, advisory locks and ephemeral nodes are
    /// removed.
    pub(super) fn mark_dead(&mut self, session: SessionId) {
        let Some(row) = self.sessions.get_mut(&session) else { return };
        if row.state != State::Live {
            return;
        }
        row.state = State::Dead { recoverer: None };
        row.tree_last = None;
        self.tree.remove_ephemeral_nodes(session);
        self.release_advisory_locks(session);
        self.notify(session, || Event::Ended);
        self.cancel_waiters(session);
    }

    /// Removes the waiters of `session` and serves those that they blocked.
    pub(super) fn cancel_waiters(&mut self, session: SessionId) {
        let positions: Vec<u64> = self.queue.of(session).map(|(position, _)| position).collect();
        let removed = positions.into_iter().filter_map(|position| self.queue.remove(position));
        let freed: Vec<Span> = removed.map(|waiter| waiter.request.need).collect();
        self.grant_waiters(&freed);
    }

    /// Ends `session` permanently and releases its locks.
    pub(super) fn end_session(&mut self, session: SessionId) {
        if self.directory.shards > 1
            && let Some(row) = self.sessions.get_mut(&session)
        {
            // Keep the row until the other shards have released the session's locks too.
            row.state = State::Ended;
            row.tree_last = None;
        } else {
            self.sessions.remove(&session);
        }
        self.tree.remove_ephemeral_nodes(session);
        self.release_advisory_locks(session);
        let freed = self.pieces.take_all(session);
        assert_eq!(self.pieces.count(session), (0, 0), "the ended {session:?} holds locks");
        assert_eq!(self.queue.count(session), 0, "the ended {session:?} waits for locks");
        self.assign_recoverers();
        self.grant_waiters(&freed);
    }

    pub(super) fn assign_recoverers(&mut self) {
        self.assign_recoverers_except(&BTreeSet::new());
    }

    /// Assigns each dead session without a recoverer to the eligible live session of its
    /// namespace with the fewest recoveries. Those in `overdue` come last.
    fn assign_recoverers_except(&mut self, overdue: &BTreeSet<SessionId>) {
        let unassigned: Vec<SessionId> = self
            .sessions
            .iter()
            .filter(|(_, row)| match row.state {
                State::Live | State::Ended => false,
                State::Dead { recoverer: None } => true,
                State::Dead { recoverer: Some(by) } => {
                    !self.is_known(by)
                        || (Bug::RecoveryReassigned.is_enabled() && !self.is_live(by))
                }
            })
            .map(|(&session, _)| session)
            .collect();
        let mut load = BTreeMap::<SessionId, usize>::new();
        for row in self.sessions.values().take_while(|_| !unassigned.is_empty()) {
            if let State::Dead { recoverer: Some(by) } = row.state {
                *load.entry(by).or_default() += 1;
            }
        }
        for dead in unassigned {
            let dead_profile = &self.sessions[&dead].profile;
            let recoverer = self
                .sessions
                .iter()
                .filter(|(_, row)| row.is_recoverer())
                .filter(|(_, row)| row.profile.can_recover(dead_profile))
                .filter(|(_, row)| {
                    row.profile.namespace() == dead_profile.namespace()
                        || Bug::RecovererOfOtherVolume.is_enabled()
                })
                .map(|(&able, _)| able)
                .min_by_key(|able| (overdue.contains(able), load.get(able), *able));
            if let Some(row) = self.sessions.get_mut(&dead) {
                row.state = State::Dead { recoverer };
            }
            if let Some(by) = recoverer {
                *load.entry(by).or_default() += 1;
                let held = self.pieces.held_by(dead);
                self.notify(by, || Event::Recover { dead, held });
            }
        }
    }

    /// The dead sessions that `by` is assigned to recover.
    pub(super) fn recovering(&self, by: SessionId) -> impl Iterator<Item = SessionId> {
        self.sessions
            .iter()
            .filter(move |(_, row)| row.state == State::Dead { recoverer: Some(by) })
            .map(|(&dead, _)| dead)
    }

    pub(super) fn recoveries_of(&self, by: SessionId) -> Vec<Event> {
        self.recovering(by)
            .map(|dead| Event::Recover { dead, held: self.pieces.held_by(dead) })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::proto;
    use crate::protocol::{
        message::{Command, Kind},
        session_codec::encode_nonce,
    };

    #[test]
    fn version_4_does_not_recover_a_restricted_session() {
        const UNRESTRICTED: u64 = 0x9d_51a4 << 40;
        let mut table = Table::new();
        let open = |table: &mut Table, nonce| {
            let (owner, host) = (String::new(), String::new());
            let client = Client { owner, host, kind: Kind::Tool, able: true, nonce };
            let reply = table.handle(Command::Open { client, replace: false });
            let Reply::Opened(session) = reply else { panic!("{reply:?}") };
            session
        };
        let recoveries = |table: &Table, by| -> Vec<_> {
            let dead =
                |event| if let Event::Recover { dead, .. } = event { Some(dead) } else { None };
            table.recoveries_of(by).into_iter().filter_map(dead).collect()
        };
        let [old, restricted, plain] =
            [7, encode_nonce(0), UNRESTRICTED].map(|it| open(&mut table, it));
        table.mark_dead(plain);
        table.mark_dead(restricted);
        let new = open(&mut table, UNRESTRICTED + 1);
        assert_eq!([recoveries(&table, old), recoveries(&table, new)], [[plain], [restricted]]);
    }

    #[test]
    fn unknown_command_is_not_skipped_and_an_invalid_one_is_refused() {
        let apply = |entry: &[u8]| {
            replica::StateMachine::apply(&mut Table::new(), replica::Index(1), entry).ok()
        };
        // Field 1000, with the number 1.
        assert_eq!(apply(&[0xc0, 0x3e, 1]), None);
        let open = proto::command::Command::Open(proto::Open::default());
        let entry = prost::Message::encode_to_vec(&proto::Command { command: Some(open) });
        assert_eq!(apply(&entry), Some(Reply::Malformed.encode().into()));
    }
}
