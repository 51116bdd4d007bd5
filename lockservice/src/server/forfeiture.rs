//! Decides which shared locks silent sessions forfeit, and lets those sessions resume.

use std::sync::Arc;

use world::Time;

use super::{Inner, MAX_WAITERS_CHECKED, Server, monitoring};
use crate::protocol::message::Command;
use crate::protocol::{
    error::Error,
    forfeiture::{Forfeited, Resume},
    message::Renewal,
    name::SessionId,
};
use crate::table::Table;

/// The reply to a call that is allowed only after a [`Resume`].
pub(super) fn not_resumed() -> Error {
    Error::Protocol("the session was silent, and must resume first".to_owned())
}

impl Server {
    /// See [`crate::Service::resume`].
    pub(super) async fn resume_session(
        &self,
        resume: Resume,
        deadline: Time,
    ) -> Result<Forfeited, Error> {
        self.engine.barrier(deadline).await?;
        let session = resume.session;
        let ends_silence = self.look(|table| {
            table.forfeiture(session).must_resume()
                && table.forfeiture(session).pending().is_none_or(|it| it.revision == resume.seen)
        });
        if ends_silence {
            // The next review would otherwise mark the session again before its client can renew.
            let (now, lease) = (self.world.clock.now(), self.config.lease);
            if !self.inner.lock().leases.renew(session, now, lease, Renewal::default()) {
                return Err(Error::Expired);
            }
            monitoring::log_session(
                session,
                self.client_of(session),
                "silent client resumed its session",
            );
        }
        self.commit_retention(Command::Resume(resume), deadline).await?;
        Ok(self.look(|table| table.forfeiture(session).pending().cloned().unwrap_or_default()))
    }

    /// Whether `session` must expire, because a replica of release 0.6.0 would ignore a further forfeiture.
    pub(super) fn is_at_old_limit(&self, session: SessionId) -> bool {
        let count =
            |table: &mut Table| table.forfeiture(session).pending().map_or(0, |it| it.spans.len());
        self.engine.version() < wire::Version(10) && self.look(count) >= 256
    }

    /// Makes the silent sessions forfeit what others wait for. This runs after each change of the table,
    /// so a waiter pays for one commit. After a failure, the next review tries again.
    pub(super) fn take_awaited_locks(self: &Arc<Self>, inner: &mut Inner, now: Time) {
        let silent = inner.review.kept.clone();
        for &session in silent.iter().filter(|it| !self.is_at_old_limit(**it)) {
            let counts =
                |waiter| !silent.contains(&waiter) && !self.was_cut_off(inner, waiter, now);
            let due =
                self.look(|table| table.forfeiture(session).due(&counts, MAX_WAITERS_CHECKED));
            let Some(locks) = due.filter(|_| inner.review.forfeiting.insert(session)) else {
                continue;
            };
            let (server, deadline) = (Arc::clone(self), now + self.config.lease);
            self.world.spawn("lock-forfeit", async move {
                tracing::debug!(
                    session = session.0,
                    ?locks,
                    "taking shared locks from a silent client"
                );
                let command = Command::Forfeit { session, locks };
                let committed = server.commit_retention(command, deadline).await;
                let mut inner = server.inner.lock();
                inner.review.forfeiting.remove(&session);
                server.flush_events(&mut inner);
                if committed.is_ok() {
                    server.take_awaited_locks(&mut inner, server.world.clock.now());
                }
            });
        }
    }
}
