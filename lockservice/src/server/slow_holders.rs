//! Resends revocations to holders that do not release a lock, and then fences them.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use world::Time;

use super::{Inner, MAX_WAITERS_CHECKED, Server};
use crate::{
    protocol::{group::Shard, name::SessionId},
    table::Mark,
};

impl Server {
    /// Restarts the revocation timeout on all shards of this
    /// coordinator. Call this repeatedly while holders cannot write back: fencing one would lose its
    /// changes, and its recovery would wait for the same storage.
    pub fn report_storage_outage(&self) {
        let now = Some(self.world.clock.now());
        self.inner.lock().last_storage_outage = now;
        for shard in self.siblings.get().into_iter().flatten().filter_map(Weak::upgrade) {
            shard.inner.lock().last_storage_outage = now;
        }
    }

    /// The sessions that have blocked a waiter since `mark`, other than through a common outage.
    pub(super) fn slow_holders(&self, inner: &Inner, mark: Mark, now: Time) -> BTreeSet<SessionId> {
        let mut holders = self.look(|table| table.unresponsive_holders(mark, MAX_WAITERS_CHECKED));
        holders.retain(|holder| !self.shares_outage_with_waiters(inner, *holder, now));
        holders
    }

    /// Handles holders that have blocked a waiter for a whole lease. A holder that reports no
    /// revocation gets a new stream, which resends it, and is fenced a lease later if nothing
    /// changes. Any holder is fenced after [`super::Config::revocation_timeout`].
    pub(super) fn check_slow_holders(self: &Arc<Self>, inner: &mut Inner, now: Time) {
        let lease = self.config.lease;
        if inner
            .last_holder_check
            .is_some_and(|last_holder_check| now.since(last_holder_check) < lease / 10)
        {
            return;
        }
        inner.last_holder_check = Some(now);
        self.fence_slow_readers(inner, now);
        let since = |inner: &Inner, age: Duration| {
            Some(self.slow_holders(inner, inner.marks.at(now - age)?, now))
        };
        let slow = since(inner, lease).unwrap_or_default();
        inner.resent_at.retain(|session, _| slow.contains(session));
        if slow.is_empty() {
            return;
        }
        let timeout = self.config.revocation_timeout();
        let is_excused = inner.last_storage_outage.is_some_and(|last| now.since(last) < timeout);
        for session in since(inner, timeout).filter(|_| !is_excused).unwrap_or_default() {
            tracing::error!(session = session.0, "revocation timed out; fencing the client");
            self.fence(inner, session, true, now);
        }
        for session in slow {
            match inner.resent_at.get(&session).copied() {
                _ if self.shard == Shard::HOME
                    && !inner.leases.reports_no_revocation(session, now - lease / 2) =>
                {
                    inner.resent_at.remove(&session);
                }
                None => {
                    tracing::warn!(
                        session = session.0,
                        "client may have missed a revocation; resending it"
                    );
                    inner.resent_at.insert(session, now);
                    inner.streams.remove(&session);
                    self.look(|table| table.unlisten(session));
                }
                Some(resent_at) if now.since(resent_at) > lease => {
                    tracing::error!(
                        session = session.0,
                        "client did not acknowledge a revocation; fencing it"
                    );
                    self.fence(inner, session, false, now);
                }
                Some(_) => {}
            }
        }
    }
}
