//! Takes shared locks from silent sessions that allow it, and lists them until their client has
//! dropped them.
//!
//! Such a session cannot renew while it is marked as silent, and the end of that mark changes its
//! revision. So a forfeiture that was decided before a renewal has no effect after it.

use std::collections::BTreeSet;

use super::{State, Table};
use crate::{
    bug::Bug,
    protocol::{
        forfeiture::{Forfeited, Resume},
        message::Reply,
        name::{Held, Mode, SessionId, Span},
    },
};

/// From this many forfeited spans on, a session forfeits all of each lock that is in a waiter's way.
/// That bounds its list, but can take the lock of an open file.
const MAX_EXACT_SPANS: usize = 4096;

impl Table {
    pub(super) fn resume(&mut self, Resume { session, forfeitable, seen }: Resume) -> Reply {
        let row = self.sessions.get_mut(&session).filter(|row| row.state == State::Live);
        let Some(row) = row else { return Reply::Expired };
        if row.forfeited.spans.is_empty() || row.forfeited.revision == seen {
            row.forfeitable = Some(forfeitable);
            row.forfeited.spans.clear();
            row.set_silent(false);
            self.assign_recoverers();
        }
        Reply::Done
    }

    pub(super) fn forfeit(&mut self, session: SessionId, locks: Forfeited) {
        let row = self.live(session).filter(|row| row.forfeited.revision == locks.revision);
        if !row.is_some_and(|row| row.retention.is_silent) {
            return;
        }
        let mut freed = Vec::new();
        for span in locks.spans {
            for held in self.forfeiture(session).parts_in(span) {
                self.pieces.release(&held, session);
                freed.push(held.span);
            }
        }
        if let Some(row) = self.sessions.get_mut(&session).filter(|_| !freed.is_empty()) {
            row.forfeited.spans.extend(&freed);
            row.forfeited.revision = locks.revision.wrapping_add(1);
            // The client must not take a later grant for a lock that it has held throughout.
            self.unlisten(session);
            self.grant_waiters(&freed);
        }
    }

    pub(crate) const fn forfeiture(&self, session: SessionId) -> Forfeiture<'_> {
        Forfeiture { table: self, session }
    }
}

/// What one session may forfeit, and has forfeited.
pub(crate) struct Forfeiture<'a> {
    table: &'a Table,
    session: SessionId,
}

impl<'a> Forfeiture<'a> {
    /// The locks of the session in `need`, if it may forfeit all of them. Only a single shard knows both
    /// the leases and all locks.
    pub(super) fn parts_in(&self, need: Span) -> Vec<Held> {
        let row = self.table.live(self.session);
        let is_allowed = row.is_some_and(|row| row.forfeitable.is_some_and(|it| it.covers(need)));
        if !is_allowed || self.table.view().is_some() {
            return Vec::new();
        }
        let parts = self.table.pieces.overlaps(need).filter_map(|(span, hold)| {
            let (mode, grant) = hold.of(self.session)?;
            Some((mode == Mode::Shared).then_some(Held {
                span: span.intersection(need)?,
                mode,
                grant,
            }))
        });
        parts.collect::<Option<_>>().unwrap_or_default()
    }

    /// What the silent session must forfeit to the waiters whose session `counts`. Examines at most
    /// `limit` waiters.
    pub(crate) fn due(
        &self,
        counts: &dyn Fn(SessionId) -> bool,
        limit: usize,
    ) -> Option<Forfeited> {
        let row = self.table.live(self.session).filter(|row| row.retention.is_silent)?;
        let waiters = self.table.queue.iter().map(|(_, waiter)| waiter);
        let spans: BTreeSet<Span> =
            waiters
                .filter(|waiter| counts(waiter.session))
                .take(limit)
                .filter(|waiter| waiter.request.mode == Mode::Exclusive)
                .map(|waiter| waiter.request.need)
                .filter(|need| !self.parts_in(*need).is_empty())
                .map(|need| {
                    if row.forfeited.spans.len() < MAX_EXACT_SPANS {
                        need
                    } else {
                        self.widen(need)
                    }
                })
                .collect();
        let revision = row.forfeited.revision;
        (!spans.is_empty()).then(|| Forfeited { revision, spans: Vec::from_iter(spans) })
    }

    /// `need` with the locks that it overlaps, as far as the session may forfeit them.
    fn widen(&self, need: Span) -> Span {
        let forfeitable = self.table.live(self.session).and_then(|row| row.forfeitable);
        let wide =
            forfeitable.and_then(|it| it.intersection(self.table.pieces.extend_over_pieces(need)));
        wide.unwrap_or(need)
    }

    /// The locks that the client of the session has yet to drop, if there are any.
    pub(crate) fn pending(&self) -> Option<&'a Forfeited> {
        self.table.live(self.session).map(|row| &row.forfeited).filter(|it| !it.spans.is_empty())
    }

    /// Whether the session may renew only after a [`Resume`].
    pub(crate) fn must_resume(&self) -> bool {
        let row = self.table.live(self.session).filter(|row| row.forfeitable.is_some());
        row.is_some_and(|row| row.retention.is_silent || !row.forfeited.spans.is_empty())
            && !Bug::RenewalHidesForfeiture.is_enabled()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{
        message::{Acquire, Client, Command, Kind, LockOp, Seq, Ticket},
        name::Name,
    };

    #[test]
    fn late_commands_neither_take_nor_hide_a_lock() {
        let mut table = Table::new();
        let client = Client {
            owner: "a".into(),
            host: String::new(),
            kind: Kind::Mount,
            nonce: 1,
            able: false,
        };
        let Reply::Opened(session) = table.handle(Command::Open { client, replace: false }) else {
            panic!("no session")
        };
        let [first, second, exclusive, outside] = [1, 3, 5, 20].map(|it| Span::one(Name(it)));
        let asks = [first, second, exclusive, outside].map(|need| {
            let mode = if need == exclusive { Mode::Exclusive } else { Mode::Shared };
            LockOp::Acquire(Acquire {
                ticket: Ticket(need.start().0),
                need,
                wish: need,
                mode,
                wait: true,
            })
        });
        table.handle(Command::Batch { session, seq: Seq(1), asks: asks.into() });
        let forfeitable = Span::new(Name(0), Name(10)).unwrap();
        let resume = |seen| Command::Resume(Resume { session, forfeitable, seen });
        let silence = || Command::Silence { silent: vec![session], resumed: Vec::new() };
        let forfeit = |revision, span| Command::Forfeit {
            session,
            locks: Forfeited { revision, spans: vec![span] },
        };
        // Each command, with the number of locks that it leaves, and whether renewals are refused.
        for (command, held, must_resume) in [
            (silence(), 4, false),
            (forfeit(0, first), 4, false),
            (resume(0), 4, false),
            (forfeit(1, first), 4, false),
            (silence(), 4, true),
            (resume(0), 4, false),
            (silence(), 4, true),
            (forfeit(2, first), 4, true),
            (forfeit(4, exclusive), 4, true),
            (forfeit(4, outside), 4, true),
            (forfeit(4, first), 3, true),
            (forfeit(5, second), 2, true),
            (resume(5), 2, true),
            (resume(6), 2, false),
        ] {
            table.handle(Command::decode(&command.encode()).unwrap());
            table = Table::load(&table.save()).unwrap();
            let found = (table.held_by(session).len(), table.forfeiture(session).must_resume());
            assert_eq!(found, (held, must_resume), "{command:?}");
        }
    }
}
