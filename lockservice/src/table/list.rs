//! Listings of sessions and locks for operators.

use super::{State, Table, hold::Hold};
use crate::protocol::{
    message::{Client, LockRow, LockRows, SessionRow, WaiterRow},
    name::{Grant, SessionId},
};
use std::time::Duration;

impl Table {
    /// The maximum number of rows of each kind that [`Table::list_locks`] returns.
    pub(crate) const MAX_LISTED_ROWS: usize = 10_000;

    /// The client that opened `session`.
    pub(crate) fn client(&self, session: SessionId) -> Option<&Client> {
        self.sessions.get(&session).map(|row| &row.client)
    }

    /// The sessions that may hold locks, each with whether it is live.
    pub(crate) fn holding_sessions(&self) -> impl Iterator<Item = (SessionId, bool)> {
        let holding = self.sessions.iter().filter(|(_, row)| row.state != State::Ended);
        holding.map(|(session, row)| (*session, row.state == State::Live))
    }

    /// Lists live and dead sessions. The lease and stats fields are left for the leader to fill in.
    #[must_use]
    pub fn list_sessions(&self) -> Vec<SessionRow> {
        self.sessions
            .iter()
            .filter(|(_, row)| row.state != State::Ended)
            .map(|(&session, row)| {
                let (spans, names) = self.pieces.count(session);
                SessionRow {
                    session,
                    client: row.client.clone(),
                    live: row.state == State::Live,
                    recoverer: match row.state {
                        State::Live | State::Ended => None,
                        State::Dead { recoverer } => recoverer,
                    },
                    lease_left: Duration::ZERO,
                    report: String::new(),
                    report_version: 0,
                    spans,
                    names,
                    waiting: self.queue.count(session) as u64,
                    flushing: 0,
                }
            })
            .collect()
    }

    /// Lists holders and waiters. `waited` gives the age of a queue position, and `held` that of a
    /// grant.
    #[must_use]
    pub fn list_locks(
        &self,
        waited: &dyn Fn(u64) -> Duration,
        held: &dyn Fn(Grant) -> Duration,
    ) -> LockRows {
        let mut rows = LockRows::default();
        for (span, hold) in self.pieces.iter() {
            if rows.locks.len() == Self::MAX_LISTED_ROWS {
                rows.cut = true;
                break;
            }
            rows.locks.push(LockRow {
                span,
                owners: hold.owners(),
                held: match hold {
                    Hold::Exclusive(_, grant) => Some(held(*grant)),
                    Hold::Shared(_) => None,
                },
            });
        }
        for (position, waiter) in self.queue.iter() {
            if rows.waiters.len() == Self::MAX_LISTED_ROWS {
                rows.cut = true;
                break;
            }
            rows.waiters.push(WaiterRow {
                session: waiter.session,
                need: waiter.request.need,
                mode: waiter.request.mode,
                on: self.blockers_of(waiter),
                waited: waited(position),
            });
        }
        let limit = Self::MAX_LISTED_ROWS;
        rows.claims = self.advisory.list().take(limit + 1).collect();
        rows.cut |= rows.claims.len() > limit;
        rows.claims.truncate(limit);
        rows
    }
}
