//! Keeps silent sessions until their locks are needed.
//!
//! The end of a lease only forbids the client to use its locks. A session with a retention stays
//! live afterwards, and resumes with its next renewal. It is expired when:
//!
//! - another session waits for one of its locks, on any shard, or requests a conflicting advisory lock;
//! - another session's request is blocked only by an earlier one of the silent session;
//! - another session has sent it a request since it became overdue, or needs a recovery that it had begun;
//! - a client asks for that with [`Service::expire_silent`](crate::Service::expire_silent);
//! - its node is revoked, or its retention is over.
//!
//! A session that can [forfeit](super::forfeiture) the awaited lock loses only that.
//!
//! Clients return from one outage at different times. So the requests of a session that was cut off
//! itself count only once it has been back for a lease.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use world::Time;

use super::{Inner, MAX_WAITERS_CHECKED, Server, monitoring};
use crate::protocol::message::Command;
use crate::{
    bug::Bug,
    protocol::{
        error::Error,
        message::{LockOp, Reply},
        name::{Mode, SessionId, Span},
        namespace::Namespace,
    },
    table::Retention,
};

/// The longest retention. A machine that never returns keeps its journal slot and its deleted files
/// for this long.
const MAX_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// What a leader remembers between two reviews.
#[derive(Default)]
pub(super) struct Review {
    last_run: Option<Time>,
    /// A [`Command::Silence`] is in flight.
    is_committing: bool,
    /// The sessions for which a [`Command::Forfeit`] is in flight.
    pub(super) forfeiting: BTreeSet<SessionId>,
    /// The silent sessions that the last review has kept.
    pub(super) kept: BTreeSet<SessionId>,
}

impl Server {
    /// See [`crate::Service::retain`].
    pub(super) async fn set_retention(
        &self,
        session: SessionId,
        retention: Duration,
        deadline: Time,
    ) -> Result<(), Error> {
        let command = Command::Retain { session, retention: retention.min(MAX_RETENTION) };
        self.commit_retention(command, deadline).await
    }

    pub(super) async fn commit_retention(
        &self,
        command: Command,
        deadline: Time,
    ) -> Result<(), Error> {
        let reply = self.engine.propose(command, deadline).await?;
        match Reply::decode(&reply) {
            Ok(Reply::Done) => Ok(()),
            Ok(Reply::Expired) => Err(Error::Expired),
            other => Err(Error::Protocol(format!("unexpected reply: {other:?}"))),
        }
    }

    /// See [`crate::Service::expire_silent`].
    pub(super) async fn expire_silent_in(
        &self,
        namespace: Namespace,
        only: Option<SessionId>,
        deadline: Time,
    ) -> Result<(), Error> {
        self.engine.barrier(deadline).await?;
        let sessions = self.look(|table| {
            let retained = table.retained_sessions().map(|(session, _)| session);
            retained
                .filter(|session| only.is_none_or(|only| only == *session))
                .filter(|session| table.namespace_of(*session) == Some(namespace))
                .collect()
        });
        self.expire_if_silent(sessions, deadline).await
    }

    /// See [`crate::Service::find_silent_blockers`]. The tables of the other shards may lag here.
    pub(super) fn silent_blockers(
        &self,
        session: SessionId,
        spans: &[Span],
        mode: Mode,
    ) -> Result<Vec<bool>, Error> {
        if self.engine.leading().is_none() {
            return Err(Error::NotLeader { leader: None });
        }
        let silent: BTreeSet<SessionId> = {
            let (leases, now) = (&self.inner.lock().leases, self.world.clock.now());
            let is_silent = |(other, is_live): &(SessionId, bool)| {
                !is_live || leases.is_overdue(*other, now, self.config.lease)
            };
            let all = self.look(|table| table.holding_sessions().collect::<Vec<_>>());
            all.into_iter().filter(is_silent).map(|(other, _)| other).collect()
        };
        let shards = self.siblings.get().into_iter().flatten().skip(1).filter_map(Weak::upgrade);
        let shards: Vec<_> = shards.collect();
        let is_blocked = |span: &Span| {
            let mut servers = shards.iter().map(Arc::as_ref).chain([self]);
            servers.any(|it| it.look(|table| table.is_blocked_by(&silent, session, *span, mode)))
        };
        Ok(spans.iter().map(|span| !silent.is_empty() && is_blocked(span)).collect())
    }

    /// Expires the silent sessions whose advisory locks would make one of `ops` fail. A request that
    /// does not wait is never queued, so no review would notice it.
    pub(super) async fn expire_advisory_blockers(
        &self,
        session: SessionId,
        ops: &[LockOp],
        deadline: Time,
    ) -> Result<(), Error> {
        if !ops.iter().any(|op| matches!(op, LockOp::Claim { .. })) {
            return Ok(());
        }
        if self.was_cut_off(&self.inner.lock(), session, self.world.clock.now()) {
            return Ok(());
        }
        let blockers = self.look(|table| table.advisory_blockers(session, ops));
        self.expire_if_silent(blockers, deadline).await
    }

    /// Waits until the silent ones among `sessions` have expired.
    async fn expire_if_silent(
        &self,
        mut sessions: Vec<SessionId>,
        deadline: Time,
    ) -> Result<(), Error> {
        {
            let (leases, now) = (&mut self.inner.lock().leases, self.world.clock.now());
            sessions.retain(|session| leases.silent_for(*session, now).is_some());
            for session in &sessions {
                leases.stop_renewing(*session, now);
            }
        }
        while !sessions.is_empty() {
            let changed = self.changed.notified();
            self.look(|table| sessions.retain(|session| table.is_live(*session)));
            if !sessions.is_empty() {
                self.world.until(deadline, changed).await.map_err(|_| Error::Unreachable)?;
            }
        }
        Ok(())
    }

    /// Gives all sessions a full lease if this leader has been paused, as a new leader would.
    /// Their renewals may be waiting in its sockets.
    pub(super) fn extend_leases_after_pause(&self, inner: &mut Inner, now: Time) {
        let lease = self.config.lease;
        let last_run = inner.review.last_run.replace(now);
        let Some(last_run) = last_run.filter(|last_run| now.since(*last_run) > lease / 2) else {
            return;
        };
        for session in self.look(|table| table.live_sessions().collect::<Vec<_>>()) {
            inner.leases.extend(session, last_run, now + lease);
        }
        // The pause is no fault of the holders that block a waiter.
        inner.marks.clear();
    }

    /// Returns the sessions whose lease has ended, and that must not expire yet.
    pub(super) fn review_retained_sessions(
        self: &Arc<Self>,
        inner: &mut Inner,
        now: Time,
    ) -> BTreeSet<SessionId> {
        let retained = self.retained_sessions();
        let is_kept = |(session, retention): &&(SessionId, Retention)| {
            inner.leases.silent_for(*session, now).is_some_and(|time| time < retention.duration)
                && !self.is_revoked(*session)
                && !self.is_at_old_limit(*session)
                && !Bug::SilentSessionExpires.is_enabled()
        };
        let mut kept: BTreeSet<SessionId> =
            retained.iter().filter(is_kept).map(|(session, _)| *session).collect();
        if !kept.is_empty() && !Bug::SilentHolderBlocks.is_enabled() {
            let counts = |session| !self.was_cut_off(inner, session, now);
            for (session, waiter) in self.awaited_among(inner, &kept, &counts, true) {
                let needed_by = self.client_of(waiter).map(|client| monitoring::describe(&client));
                tracing::warn!(
                    session = session.0,
                    needed_by,
                    "another client needs a silent session"
                );
                kept.remove(&session);
            }
        }
        self.record_silence(inner, now, &retained, &kept);
        inner.review.kept.clone_from(&kept);
        self.take_awaited_locks(inner, now);
        kept
    }

    fn retained_sessions(&self) -> Vec<(SessionId, Retention)> {
        self.look(|table| table.retained_sessions().collect())
    }

    pub(super) fn was_cut_off(&self, inner: &Inner, session: SessionId, now: Time) -> bool {
        inner.leases.was_cut_off(session, now, self.config.lease)
    }

    /// Whether `holder` was cut off, and so were all sessions that wait for it. It is then not slow.
    pub(super) fn shares_outage_with_waiters(
        &self,
        inner: &Inner,
        holder: SessionId,
        now: Time,
    ) -> bool {
        let blocks = |counts: &dyn Fn(SessionId) -> bool| {
            !self.awaited_among(inner, &[holder].into(), counts, false).is_empty()
        };
        let was_cut_off = |session| self.was_cut_off(inner, session, now);
        was_cut_off(holder) && blocks(&was_cut_off) && !blocks(&|session| !was_cut_off(session))
    }

    /// Those of `silent` that a session which `counts` waits for, each with that session. This
    /// coordinator's tables of the other shards may lag; their leaders then accuse the holder.
    fn awaited_among(
        &self,
        inner: &Inner,
        silent: &BTreeSet<SessionId>,
        counts: &dyn Fn(SessionId) -> bool,
        may_forfeit: bool,
    ) -> BTreeMap<SessionId, SessionId> {
        let in_table = |server: &Self| {
            server
                .look(|table| table.awaited_among(silent, counts, may_forfeit, MAX_WAITERS_CHECKED))
        };
        let mut awaited = in_table(self);
        for shard in self.siblings.get().into_iter().flatten().skip(1).filter_map(Weak::upgrade) {
            awaited.extend(in_table(&shard));
        }
        let relays = self.relays.lock();
        for &session in silent {
            // A sender that waits repeats its request. Background work stops before this time.
            let since = inner.leases.overdue_at(session, self.config.lease);
            let sender = relays.waiting_for(session, since).find(|sender| counts(*sender));
            awaited.extend(sender.map(|sender| (session, sender)));
        }
        awaited
    }

    /// Tells the table which sessions are silent. After a failure, the next review tries again.
    fn record_silence(
        self: &Arc<Self>,
        inner: &mut Inner,
        now: Time,
        retained: &[(SessionId, Retention)],
        kept: &BTreeSet<SessionId>,
    ) {
        let (mut silent, mut resumed) = (Vec::new(), Vec::new());
        for &(session, Retention { is_silent, .. }) in retained {
            let leases = &inner.leases;
            if !is_silent && kept.contains(&session) {
                silent.push(session);
            } else if is_silent
                && leases.was_renewed(session)
                && !leases.is_overdue(session, now, self.config.lease)
            {
                resumed.push(session);
            }
        }
        if (silent.is_empty() && resumed.is_empty()) || inner.review.is_committing {
            return;
        }
        inner.review.is_committing = true;
        let (server, deadline) = (Arc::clone(self), now + self.config.lease);
        self.world.spawn("lock-silence", async move {
            let command = Command::Silence { silent: silent.clone(), resumed: resumed.clone() };
            if server.commit_retention(command, deadline).await.is_ok() {
                for (sessions, event) in [
                    (silent, "client is silent; keeping its locks until they are needed"),
                    (resumed, "silent client resumed its session"),
                ] {
                    for session in sessions {
                        monitoring::log_session(session, server.client_of(session), event);
                    }
                }
            }
            server.inner.lock().review.is_committing = false;
        });
    }
}
