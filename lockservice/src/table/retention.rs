//! Sessions that are kept after their lease has ended, and the requests that need their locks.
//!
//! The table has no clock. It stores each session's retention, so that a new leader knows it, and
//! whether the session is silent, so that it is assigned no recovery.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{Session, State, Table};
use crate::protocol::{
    message::{Acquire, LockOp, Reply},
    name::SessionId,
};

/// The replicated part of a session's retention.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Retention {
    /// How long the session is kept after the end of its lease.
    pub(crate) duration: Duration,
    /// A leader has seen the lease end, and none has seen a renewal since.
    pub(crate) is_silent: bool,
}

impl Session {
    pub(super) fn set_silent(&mut self, is_silent: bool) {
        self.retention.is_silent = is_silent;
        if self.forfeitable.is_some() {
            self.forfeited.revision = self.forfeited.revision.wrapping_add(1);
        }
    }
}

impl Table {
    pub(super) fn retain(&mut self, session: SessionId, retention: Duration) -> Reply {
        let row = self.sessions.get_mut(&session).filter(|row| row.state == State::Live);
        let Some(row) = row else { return Reply::Expired };
        row.retention.duration = retention;
        Reply::Done
    }

    pub(super) fn record_silence(&mut self, silent: &[SessionId], resumed: &[SessionId]) -> Reply {
        for (sessions, is_silent) in [(silent, true), (resumed, false)] {
            for session in sessions {
                self.sessions.entry(*session).and_modify(|row| row.set_silent(is_silent));
            }
        }
        self.assign_recoverers();
        Reply::Done
    }

    /// The live sessions that have a retention, or are marked as silent.
    pub(crate) fn retained_sessions(&self) -> impl Iterator<Item = (SessionId, Retention)> {
        let live = self.sessions.iter().filter(|(_, row)| row.state == State::Live);
        live.map(|(session, row)| (*session, row.retention))
            .filter(|(_, retention)| *retention != Retention::default())
    }

    /// Those of `silent` that block a waiter whose session `counts`, or have a session to recover,
    /// each with that session. With `may_forfeit`, locks that can be forfeited block nobody. Examines
    /// at most `limit` waiters.
    pub(crate) fn awaited_among(
        &self,
        silent: &BTreeSet<SessionId>,
        counts: &dyn Fn(SessionId) -> bool,
        may_forfeit: bool,
        limit: usize,
    ) -> BTreeMap<SessionId, SessionId> {
        let is_active = |session: &SessionId| !silent.contains(session) && counts(*session);
        let mut awaited = BTreeMap::new();
        let waiters = self.queue.iter().filter(|(_, waiter)| is_active(&waiter.session));
        for (position, waiter) in waiters.take(limit) {
            let (Acquire { need, mode, .. }, holders) = (waiter.request, self.blockers_of(waiter));
            if holders.is_empty() {
                // An earlier request is in the way. It may be waiting for a silent session in turn.
                let earlier = self.blocking_waiter(position, waiter.session, need, mode);
                let earlier = earlier.and_then(|it| self.queue.get(it));
                awaited.extend(earlier.map(|it| (it.session, waiter.session)));
            }
            let stays =
                |it: &SessionId| !may_forfeit || self.forfeiture(*it).parts_in(need).is_empty();
            let holders = holders.into_iter().filter(|it| silent.contains(it)).filter(stays);
            awaited.extend(holders.map(|holder| (holder, waiter.session)));
        }
        let advisory_waiters = self.advisory.waits().map(|(_, request)| request);
        for request in advisory_waiters.filter(|it| is_active(&it.session)).take(limit) {
            for holder in self.advisory.blockers(request.session, &request.claim) {
                awaited.insert(holder, request.session);
            }
        }
        awaited.extend(self.sessions.keys().filter_map(|it| Some((self.recoverer_of(*it)?, *it))));
        awaited.retain(|session, _| silent.contains(session));
        awaited
    }

    /// The sessions whose advisory locks conflict with a request of `session` in `ops`.
    pub(crate) fn advisory_blockers(&self, session: SessionId, ops: &[LockOp]) -> Vec<SessionId> {
        let mut blockers = Vec::new();
        for op in ops {
            if let LockOp::Claim { claim, .. } = op {
                blockers.extend(self.advisory.blockers(session, claim));
            }
        }
        blockers
    }
}
