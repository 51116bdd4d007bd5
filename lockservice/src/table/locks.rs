//! The grant policy: acquires, hints, releases, downgrades and waiters.
//!
//! Waiters are served in arrival order: an earlier waiter blocks a later, conflicting one. The
//! exception is a session that holds what the earlier waiter needs. That session overtakes, because
//! it may need more locks before it can release.
//!
//! No operation scans all waiters or pieces. A change identifies the affected wait lists, and each
//! list is processed only up to its first blocked waiter.

use std::collections::BTreeSet;

use super::{
    Table,
    advisory::AdvisoryRequest,
    hold::Hold,
    queue::{WaitList, Waiter},
};
use crate::{
    bug::Bug,
    protocol::{
        message::{Acquire, Event, LockOp, Owner, Seq, Ticket},
        name::{Grant, Held, Mode, Name, SessionId, Span},
    },
};

fn conflict(one: Mode, other: Mode) -> bool {
    one == Mode::Exclusive || other == Mode::Exclusive
}

/// The modes that conflict with `mode`.
fn conflicting_modes(mode: Mode) -> &'static [Mode] {
    match mode {
        Mode::Shared => &[Mode::Exclusive],
        Mode::Exclusive => &[Mode::Exclusive, Mode::Shared],
    }
}

/// The mode that a holder may keep when another session requests `mode`.
fn keep(mode: Mode) -> Option<Mode> {
    match mode {
        Mode::Shared => Some(Mode::Shared),
        Mode::Exclusive => None,
    }
}

impl Table {
    /// The session that holds `name` exclusively, live or dead.
    pub(crate) fn exclusive_holder(&self, name: Name) -> Option<SessionId> {
        match self.pieces.overlaps(Span::one(name)).next()? {
            (_, Hold::Exclusive(holder, _)) => Some(*holder),
            (_, Hold::Shared(_)) => None,
        }
    }

    /// The revocations of exclusive locks that a batch will cause once it is applied. A repeated
    /// batch causes none.
    pub(crate) fn expected_revocations(
        &self,
        (session, seq): (SessionId, Seq),
        ops: &[LockOp],
    ) -> Vec<(SessionId, Event)> {
        let is_new = self.sessions.get(&session).is_some_and(|row| row.seq < seq);
        let mut revocations = Vec::new();
        for op in ops.iter().filter(|_| is_new && self.is_live(session)) {
            let LockOp::Acquire(Acquire { need, mode, wait: true, .. }) = op else { continue };
            for (span, hold) in self.pieces.overlaps(*need) {
                if let Hold::Exclusive(holder, _) = hold
                    && *holder != session
                {
                    revocations.push((*holder, Event::Revoke { span, keep: keep(*mode) }));
                }
            }
        }
        revocations
    }

    /// Applies one operation. Appends released spans to `freed`, for a later
    /// [`Table::grant_waiters`].
    pub(super) fn apply_op(&mut self, session: SessionId, op: LockOp, freed: &mut Vec<Span>) {
        match op {
            LockOp::Acquire(acquire) => self.acquire(session, acquire),
            LockOp::Hint { ticket, names, mode } => self.hint(session, ticket, names, mode),
            LockOp::Cancel(ticket) => {
                // A waiter in a frozen group is cancelled on the destination shard instead.
                let served = |position: &u64| {
                    self.queue.get(*position).is_some_and(|w| self.slots.serves(w.request.need))
                };
                let position = self.queue.find(session, ticket).filter(served);
                if let Some(waiter) = position.and_then(|position| self.queue.remove(position)) {
                    self.notify(session, || Event::Refused(ticket));
                    freed.push(waiter.request.need);
                } else {
                    self.cancel_advisory(session, ticket);
                }
            }
            LockOp::Release(held) => {
                if self.pieces.release(&held, session) {
                    freed.push(held.span);
                }
            }
            LockOp::Downgrade(held) => {
                if self.pieces.downgrade(&held, session) {
                    freed.push(held.span);
                }
            }
            LockOp::Able => self.able(session),
            LockOp::At(..) => {}
            LockOp::Seen(grant) => {
                if !Bug::SeenIgnored.is_enabled() {
                    self.raise_grant_number(grant);
                }
            }
            LockOp::Claim { ticket, claim, patience: wait_mode } => {
                self.request_advisory(AdvisoryRequest { session, ticket, claim }, wait_mode);
            }
        }
    }

    fn acquire(&mut self, session: SessionId, request: Acquire) {
        let full = self.pieces.count(session).0 >= Self::MAX_SPANS_PER_SESSION
            || (request.wait && self.queue.count(session) >= Self::MAX_WAITERS_PER_SESSION);
        if full {
            self.notify(session, || Event::Full(request.ticket));
        } else if self.is_grantable(u64::MAX, &Waiter { session, request }) {
            self.grant(session, &request);
        } else if request.wait {
            self.queue.push(Waiter { session, request });
            for (holder, span, keep) in
                self.conflicting_holders(session, request.need, request.mode)
            {
                self.notify(holder, || Event::Revoke { span, keep });
            }
        } else {
            self.notify(session, || Event::Refused(request.ticket));
        }
    }

    fn hint(&mut self, session: SessionId, ticket: Ticket, mut names: Vec<Name>, mode: Mode) {
        names.retain(|name| name.0 < u64::MAX);
        names.sort_unstable();
        names.dedup();
        let mut number = None;
        let mut new_locks: Vec<Held> = Vec::new();
        if self.queue.len() == 0 && self.has_capacity(session, names.len()) {
            // Fast path: with no waiters, grant all unheld names at once.
            let (free, others) = self.pieces.partition_free(&names);
            names = others;
            if !free.is_empty() {
                let grant = *number.insert(self.grant_number(session, mode));
                self.pieces.grant_free(&free, Owner { session, mode, grant });
                new_locks.extend(free.into_iter().map(|span| Held { span, mode, grant }));
            }
        }
        for name in names {
            let span = Span::one(name);
            if !self.has_capacity(session, 1)
                || !self.pieces.is_available(span, mode, session)
                || self.blocking_waiter(u64::MAX, session, span, mode).is_some()
            {
                continue;
            }
            let grant = *number.get_or_insert_with(|| self.grant_number(session, mode));
            new_locks.extend(self.pieces.grant(span, Owner { session, mode, grant }));
        }
        new_locks.sort_unstable_by_key(|held| held.span.start());
        new_locks.dedup_by(|next, last| {
            let joined = Span::new(last.span.start(), next.span.end());
            let adjacent = last.span.end() == next.span.start();
            if let Some(joined) = joined.filter(|_| adjacent) {
                last.span = joined;
            }
            adjacent
        });
        self.notify_granted(session, ticket, new_locks);
    }

    /// Whether `session` may hold `more` additional spans.
    fn has_capacity(&self, session: SessionId, more: usize) -> bool {
        self.pieces.count(session).0 + more as u64 <= Self::MAX_SPANS_PER_SESSION
    }

    fn grant(&mut self, session: SessionId, request: &Acquire) {
        assert!(self.is_live(session), "a lock was granted to the dead {session:?}");
        let wish = self.slots.clip(request.need, request.wish);
        let span = self.clip(request, self.pieces.extend_over_gaps(request.need, wish));
        assert!(span.covers(request.need), "a grant lacks a part of its request");
        let owner =
            Owner { session, mode: request.mode, grant: self.grant_number(session, request.mode) };
        let held = self.pieces.grant(span, owner);
        self.notify_granted(session, request.ticket, held);
    }

    /// Shrinks `available` around the required range to exclude what any waiter needs.
    fn clip(&self, request: &Acquire, available: Span) -> Span {
        let (mut start, mut end) = (available.start(), available.end());
        if available != request.need {
            for (other, _) in self.queue.wait_lists(available) {
                if other.start() < request.need.start() {
                    start = start.max(other.end()).min(request.need.start());
                }
                if other.end() > request.need.end() {
                    end = end.min(other.start()).max(request.need.end());
                }
            }
        }
        Span::new(start, end).unwrap_or(request.need)
    }

    /// Returns the number for a new grant. Only an exclusive grant advances the counter.
    pub(super) fn grant_number(&mut self, session: SessionId, mode: Mode) -> Grant {
        if mode == Mode::Exclusive {
            self.newest.0 += 1;
            if let Some(row) = self.sessions.get_mut(&session) {
                row.newest = self.newest;
            }
        }
        self.newest
    }

    /// Notifies the new holder, and immediately revokes the parts that have waiters.
    pub(super) fn notify_granted(&mut self, session: SessionId, ticket: Ticket, held: Vec<Held>) {
        if !self.listeners.contains(&session) {
            return;
        }
        let mut revokes = self.revocations_for(session, &held);
        if Bug::RevokeForgotten.is_enabled() {
            revokes.clear();
        }
        self.notify(session, || Event::Granted { ticket, held });
        for revoke in revokes {
            self.notify(session, || revoke);
        }
    }

    /// Returns the revocations that waiters cause for `held`: one per wait list and mode, in
    /// arrival order.
    pub(super) fn revocations_for(&self, session: SessionId, held: &[Held]) -> Vec<Event> {
        let mut wanted = Vec::new();
        for held in held {
            for (need, list) in self.queue.wait_lists(held.span) {
                let Some(span) = need.intersection(held.span) else { continue };
                for &mode in conflicting_modes(held.mode) {
                    if let Some(position) = self.first_other_waiter(list, mode, session, u64::MAX) {
                        wanted.push((position, Event::Revoke { span, keep: keep(mode) }));
                    }
                }
            }
        }
        wanted.sort_by_key(|(position, _)| *position);
        wanted.into_iter().map(|(_, revoke)| revoke).collect()
    }

    /// The first waiter in `list` before `position` that wants `mode` and belongs to another
    /// session.
    fn first_other_waiter(
        &self,
        list: &WaitList,
        mode: Mode,
        session: SessionId,
        position: u64,
    ) -> Option<u64> {
        let other =
            |position: &&u64| self.queue.get(**position).is_some_and(|w| w.session != session);
        list.of(mode).range(..position).find(other).copied()
    }

    /// Finds a waiter before `position` that must be served first.
    pub(super) fn blocking_waiter(
        &self,
        position: u64,
        session: SessionId,
        need: Span,
        mode: Mode,
    ) -> Option<u64> {
        self.queue.wait_lists(need).find_map(|(other, list)| {
            conflicting_modes(mode)
                .iter()
                .filter_map(|&theirs| {
                    self.first_other_waiter(list, theirs, session, position)
                        .filter(|_| !self.waits_for(other, theirs, session))
                })
                .min()
        })
    }

    /// Whether `holder` blocks a request for `need` in `mode`.
    fn waits_for(&self, need: Span, mode: Mode, holder: SessionId) -> bool {
        self.pieces
            .overlaps(need)
            .any(|(_, hold)| hold.of(holder).is_some_and(|(held, _)| conflict(held, mode)))
    }

    /// Returns each conflicting holder, the conflicting span, and the mode that the holder may
    /// keep.
    fn conflicting_holders(
        &self,
        session: SessionId,
        need: Span,
        mode: Mode,
    ) -> Vec<(SessionId, Span, Option<Mode>)> {
        let mut found: Vec<(SessionId, Span, Option<Mode>)> = Vec::new();
        for (span, hold) in self.pieces.overlaps(need) {
            if !hold.conflicts(session, mode) {
                continue;
            }
            match hold {
                Hold::Exclusive(holder, _) => found.push((*holder, span, keep(mode))),
                Hold::Shared(owners) => found.extend(
                    owners
                        .keys()
                        .filter(|holder| **holder != session)
                        .map(|holder| (*holder, span, keep(mode))),
                ),
            }
        }
        found
    }

    /// Serves the waiters that releases or cancellations in `freed` have unblocked.
    pub(super) fn grant_waiters(&mut self, freed: &[Span]) {
        let mut wait_lists: BTreeSet<Span> = BTreeSet::new();
        for &span in freed {
            wait_lists.extend(self.queue.wait_lists(span).map(|(need, _)| need));
        }
        // Process the lists in the arrival order of their first waiters.
        let mut order: Vec<(u64, Span)> = wait_lists
            .into_iter()
            .filter_map(|need| {
                self.queue.next_in_list(need, 0).map(|(position, _)| (position, need))
            })
            .collect();
        order.sort_unstable();
        for (_, need) in order {
            self.serve_wait_list(need);
        }
    }

    /// Serves the wait list of `need` up to the first blocked waiter, then those that may overtake
    /// it.
    fn serve_wait_list(&mut self, need: Span) {
        let mut from = 0;
        while let Some((position, waiter)) = self.queue.next_in_list(need, from) {
            let waiter = *waiter;
            if !self.serve(position, waiter) {
                self.serve_overtakers(need, position, waiter);
                return;
            }
            from = position + 1;
        }
    }

    /// Grants a waiter's request if nothing blocks it.
    fn serve(&mut self, position: u64, waiter: Waiter) -> bool {
        let grantable =
            self.slots.serves(waiter.request.need) && self.is_grantable(position, &waiter);
        if grantable {
            self.queue.remove(position);
            // Advance the counter so that this shared grant is distinguishable from older ones.
            self.newest.0 += u64::from(waiter.request.mode == Mode::Shared);
            self.grant(waiter.session, &waiter.request);
            self.retry_session_waiters(waiter.session, waiter.request.need);
        }
        grantable
    }

    /// Called after `session` is granted `need`. The session's other requests may now overtake the
    /// waiters for that range.
    fn retry_session_waiters(&mut self, session: SessionId, need: Span) {
        if self.queue.count(session) == 0 {
            return;
        }
        let wanted: Vec<Span> = self.queue.wait_lists(need).map(|(other, _)| other).collect();
        if wanted.is_empty() {
            return;
        }
        let positions: Vec<(u64, Waiter)> = self
            .queue
            .of(session)
            .filter(|(_, own)| wanted.iter().any(|other| other.overlaps(own.request.need)))
            .map(|(position, own)| (position, *own))
            .collect();
        for (position, own) in positions {
            if self.queue.get(position).is_some() {
                self.serve(position, own);
            }
        }
    }

    /// Serves the waiters that may overtake `blocked`: those of its own session, of the sessions
    /// that it waits for, and likewise for the earlier waiter that blocks it.
    fn serve_overtakers(&mut self, need: Span, position: u64, blocked: Waiter) {
        if self.queue.next_in_list(need, position + 1).is_none() {
            return;
        }
        let mut candidates: BTreeSet<SessionId> = BTreeSet::from([blocked.session]);
        candidates.extend(
            self.pieces.overlaps(need).flat_map(|(_, hold)| hold.owners()).map(|o| o.session),
        );
        let blocker = self.blocking_waiter(position, blocked.session, need, blocked.request.mode);
        if let Some(earlier) = blocker.and_then(|position| self.queue.get(position)).copied() {
            candidates.insert(earlier.session);
            let holders = self.pieces.overlaps(earlier.request.need);
            candidates
                .extend(holders.flat_map(|(_, hold)| hold.owners()).map(|owner| owner.session));
        }
        for session in candidates {
            let own: Vec<(u64, Waiter)> = self
                .queue
                .of(session)
                .filter(|(at, own)| *at > position && own.request.need == need)
                .map(|(at, own)| (at, *own))
                .collect();
            for (at, waiter) in own {
                if self.queue.get(at).is_some() {
                    self.serve(at, waiter);
                }
            }
        }
    }

    /// Recomputes all outstanding revocations of `session`.
    pub(super) fn revocations_of(&self, session: SessionId) -> Vec<Event> {
        if self.queue.len() == 0 {
            return Vec::new();
        }
        self.revocations_for(session, &self.pieces.held_by(session))
    }

    /// Whether one of `holders` would make a request of `session` wait.
    pub(crate) fn is_blocked_by(
        &self,
        holders: &BTreeSet<SessionId>,
        session: SessionId,
        need: Span,
        mode: Mode,
    ) -> bool {
        self.conflicting_holders(session, need, mode).iter().any(|(it, ..)| holders.contains(it))
    }

    /// The holders that block `waiter`.
    pub(super) fn blockers_of(&self, waiter: &Waiter) -> Vec<SessionId> {
        let mut blockers: Vec<SessionId> = self
            .conflicting_holders(waiter.session, waiter.request.need, waiter.request.mode)
            .into_iter()
            .map(|(holder, ..)| holder)
            .collect();
        blockers.sort_unstable();
        blockers.dedup();
        blockers
    }

    /// Returns the live sessions that have blocked a waiter since `mark`: both the grant and the
    /// waiter predate the mark. Examines at most `limit` waiters.
    #[must_use]
    pub(crate) fn unresponsive_holders(&self, mark: Mark, limit: usize) -> BTreeSet<SessionId> {
        let mut found = BTreeSet::new();
        for waiter in self.queue.before(mark.waiter).take(limit) {
            // A holder cannot release locks of a group in transit.
            if !self.slots.serves(waiter.request.need) {
                continue;
            }
            for (_, hold) in self.pieces.overlaps(waiter.request.need) {
                if !hold.conflicts(waiter.session, waiter.request.mode) {
                    continue;
                }
                let old =
                    |owner: &Owner| owner.session != waiter.session && owner.grant <= mark.newest;
                let owners = hold.owners().into_iter().filter(old).map(|owner| owner.session);
                found.extend(owners.filter(|session| self.is_live(*session)));
            }
        }
        found
    }

    /// Samples the table's counters.
    #[must_use]
    pub fn mark(&self) -> Mark {
        Mark { waiter: self.queue.next(), newest: self.newest }
    }

    /// Whether nothing blocks `waiter`. Between commands this is false for every queued waiter.
    pub(super) fn is_grantable(&self, position: u64, waiter: &Waiter) -> bool {
        let (session, request) = (waiter.session, &waiter.request);
        self.pieces.is_available(request.need, request.mode, session)
            && self.blocking_waiter(position, session, request.need, request.mode).is_none()
    }
}

/// A sample of the table's counters, which orders waiters and grants relative to a point in time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Mark {
    /// The queue position of the next waiter.
    pub waiter: u64,
    /// The highest grant number.
    pub newest: Grant,
}
