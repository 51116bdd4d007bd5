//! Ends the sessions whose leases have run out, except those that `retention` keeps.
//!
//! A recovery that is assigned to a dead session must wait for that session's own recovery. Sessions
//! that fail together expire within a third of a lease, so the leader tells the table which ones are
//! overdue. All of them are then recovered in parallel.

use std::{collections::BTreeSet, sync::Arc};

use world::Time;

use super::{Inner, Server, monitoring};
use crate::{
    protocol::{message::Command, name::SessionId},
    table::Table,
};

/// Removes from `due` the sessions to expire now, and returns them with the overdue recoverers.
///
/// A session stays in `due` while only overdue sessions could recover it. That delays nothing: each of
/// those soon renews, expires, or is marked as silent.
fn plan(
    table: &Table,
    due: &mut BTreeSet<SessionId>,
    is_overdue: impl Fn(SessionId) -> bool,
) -> (Vec<SessionId>, Vec<SessionId>) {
    let others = table.recoverers().filter(|(session, _)| !due.contains(session));
    let (overdue, on_time): (Vec<_>, Vec<_>) = others.partition(|(it, _)| is_overdue(*it));
    let mut waiting: BTreeSet<_> = overdue.iter().map(|(_, namespace)| *namespace).collect();
    for (_, namespace) in on_time {
        waiting.remove(&namespace);
    }
    let is_ready = |it: &SessionId| table.namespace_of(*it).is_none_or(|it| !waiting.contains(&it));
    (due.extract_if(.., is_ready).collect(), overdue.into_iter().map(|(it, _)| it).collect())
}

impl Server {
    /// Checks the leases of the `live` sessions.
    pub(super) fn expire_sessions(
        self: &Arc<Self>,
        inner: &mut Inner,
        now: Time,
        live: &[SessionId],
    ) {
        let kept = self.review_retained_sessions(inner, now);
        let (Inner { leases, postponed, .. }, lease) = (inner, self.config.lease);
        postponed.extend(leases.sweep_except(now, lease, live, &kept));
        if postponed.is_empty() {
            return;
        }
        let (sessions, overdue) = self.look(|table| {
            postponed.retain(|session| table.is_live(*session));
            plan(table, postponed, |session| leases.is_overdue(session, now, lease))
        });
        if let ([session], []) = (&sessions[..], &overdue[..]) {
            self.spawn_expiry(vec![*session], Command::Expire(*session));
        } else if !sessions.is_empty() {
            self.spawn_expiry(sessions.clone(), Command::ExpireMany { sessions, overdue });
        }
    }

    /// Commits `command`, which ends `sessions`. After a failure a later sweep retries, here or on the
    /// next leader.
    fn spawn_expiry(self: &Arc<Self>, sessions: Vec<SessionId>, command: Command) {
        let server = Arc::clone(self);
        self.world.spawn("lock-expire", async move {
            let clients: Vec<_> = sessions.iter().map(|it| server.client_of(*it)).collect();
            for (session, client) in sessions.iter().zip(&clients) {
                let client = client.as_ref().map(monitoring::describe);
                tracing::warn!(session = session.0, client, "lease expired; ending the session");
            }
            let deadline = server.world.clock.now() + server.config.lease;
            if server.propose(command, deadline).await.is_ok() {
                server.expirations.add(sessions.len() as u64);
                for client in &clients {
                    monitoring::note_lost_session(client.as_ref(), "its lease has expired");
                }
                let mut relays = server.relays.lock();
                for session in sessions {
                    relays.on_lease_expired(session);
                }
            }
        });
    }
}
