//! The clerk's pure state machine: held locks, pending requests, revocations and pins.
//!
//! Calls and events go in, and effects come out. The caller handles I/O, time and the lease.
//!
//! Operations are sent in numbered batches, one at a time per shard. A release and a later acquire
//! therefore cannot be reordered, and the service can detect a retried batch.

mod advisory;
mod shards;
mod transfer;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use world::Time;

use super::held::HeldLocks;
use crate::{
    bug::Bug,
    protocol::{
        advisory::LockOutcome,
        error::Error,
        group::{self, LockGroup, Shard},
        message::{Acquire, Event, LockOp, Seq, Ticket},
        name::{Grant, Held, Mode, Name, SessionId, Span},
    },
};

use advisory::PendingRequests;
use shards::{ReportedState, ShardMap, ShardProgress};

/// Identifies a pin.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PinId(pub u64);

/// Identifies a revocation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RevocationId(pub u64);

/// An action for the machine's caller to execute.
#[derive(Debug, PartialEq)]
pub enum Effect {
    /// Complete an acquire or a hint.
    Answer(Ticket, Completion),
    /// There is a batch to send.
    Send,
    /// Wake blocked callers: the state has changed.
    Changed,
    /// Call the holder, then [`Machine::revoked`].
    Revoke(RevocationId, Span, Option<Mode>),
    /// Call the recoverer.
    Recover(SessionId, Vec<Held>),
    /// Renew the lease now.
    Renew,
    /// Complete an advisory lock request.
    Claimed(Ticket, Result<LockOutcome, Error>),
    /// Reopen the shard's event stream: it is stale, or cannot be interpreted until a batch
    /// completes.
    Stale(Shard),
    /// Connect to this many shards.
    Shards(u32),
    /// The session has ended.
    Over(Error),
}

/// The result of an acquire or a hint that was sent to the service.
#[derive(Clone, PartialEq, Debug)]
pub enum Completion {
    /// The lock is held, and pinned until [`Machine::unpin`].
    Granted(PinId, Held),
    /// The range is not free, or part of it was revoked while the rest was awaited. A waiting
    /// caller retries.
    Refused,
    /// The session has reached its limit of held or awaited locks.
    Full,
    /// The hint is complete, and its grants are recorded.
    Hinted,
    /// The session has ended.
    Over(Error),
}

/// The immediate result of [`Machine::acquire`].
#[derive(Debug, PartialEq)]
pub enum AcquireStatus {
    /// The lock is already held, and now pinned until [`Machine::unpin`].
    Have(PinId, Held),
    /// A request was queued for the service.
    Asked(Ticket),
    /// Retry after an overlapping revocation completes.
    Revoking,
    /// Retry after an overlapping request completes.
    Asking,
    /// The range crosses lock groups, and there are several shards.
    Straddles,
    /// The session has ended.
    Over(Error),
}

pub(crate) struct Revocation {
    pub(crate) span: Span,
    pub(crate) keep: Option<Mode>,
    /// The locks being flushed, once the holder has been called. Locks granted later are not
    /// released.
    running: Option<Vec<Held>>,
}

impl Revocation {
    /// Whether this revocation releases all of `parts` in `span`. A running one may predate some of
    /// them.
    fn includes(&self, span: Span, parts: &[Held]) -> bool {
        let called = |part: &Held| {
            self.running.as_ref().is_none_or(|begun| {
                let mut begun = begun.iter();
                begun.any(|b| {
                    b.span.covers(part.span) && (b.mode, b.grant) == (part.mode, part.grant)
                })
            })
        };
        self.span.covers(span) && parts.iter().all(called)
    }
}

/// An acquire or a hint that has no reply yet.
struct PendingAcquire {
    /// `None` for a hint.
    need: Option<Span>,
    /// For a hint: the shard that it was sent to.
    shard: Shard,
    /// For a hint: the requested names.
    names: Vec<Name>,
    mode: Mode,
    /// The caller has gone, but the reply is still due and may be a grant. Until it arrives, no
    /// other request may overlap these names, or a release could hit the wrong grant.
    cancelled: bool,
}

impl PendingAcquire {
    fn overlaps(&self, span: Span) -> bool {
        self.need.is_some_and(|need| need.overlaps(span))
            || self.names.iter().any(|name| span.contains(*name))
    }
}

/// The state of one clerk.
#[derive(Default)]
pub struct Machine {
    pub(crate) held: HeldLocks,
    /// The highest exclusive grant number received.
    pub(crate) newest: Grant,
    /// Why the session ended, once it has.
    pub(crate) end_reason: Option<Error>,
    /// The session is closing and refuses new acquires.
    closing: bool,
    /// The kinds of locks whose revocations wait, because they pass to or from another session.
    paused_kinds: Vec<u8>,
    /// The locks belong to a successor, even while the service still lists them for this session.
    has_handed_off: bool,
    /// The time last set by the caller. Used only to find idle locks.
    pub(crate) now: Time,
    pins: BTreeMap<PinId, Span>,
    pub(crate) revocations: BTreeMap<RevocationId, Revocation>,
    pending_acquires: BTreeMap<Ticket, PendingAcquire>,
    advisory: PendingRequests,
    /// Operations that are not yet in a batch.
    queue: Vec<LockOp>,
    batches: BTreeMap<Shard, ShardProgress>,
    shard_map: ShardMap,
    /// The last ID issued. Tickets, pins and revocations share this counter.
    next: u64,
}

/// A numbered batch of operations.
pub type Batch = (Seq, Arc<[LockOp]>);

/// The maximum number of operations in a batch.
const MAX_BATCH_OPS: usize = 4096;

fn exceeds(part: &Held, keep: Option<Mode>) -> bool {
    keep.is_none_or(|keep| part.mode > keep)
}

impl Machine {
    fn next_id(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Returns the lock that covers `name`.
    #[must_use]
    pub fn holds(&self, name: Name) -> Option<Held> {
        self.held.get(name)
    }

    /// Whether the session has ended.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.end_reason.is_some()
    }

    /// Starts acquiring `(need, wish, mode)`. See [`Locks::acquire`](crate::Locks::acquire).
    pub fn acquire(&mut self, op: (Span, Span, Mode), wait: bool) -> (AcquireStatus, Vec<Effect>) {
        let (need, wish, mode) = op;
        if let Some(error) = &self.end_reason {
            return (AcquireStatus::Over(error.clone()), Vec::new());
        }
        if self.closing {
            return (AcquireStatus::Over(Error::Closed), Vec::new());
        }
        if !self.shard_map.is_unsharded() && LockGroup::only(need).is_none() {
            return (AcquireStatus::Straddles, Vec::new());
        }
        if self.revoking(need) {
            return (AcquireStatus::Revoking, Vec::new());
        }
        if let Some(held) = self.held.covers(need, mode) {
            self.held.touch(need.start(), self.now);
            return (AcquireStatus::Have(self.pin(need), held), Vec::new());
        }
        if self.pending_acquires.values().any(|pending_acquire| pending_acquire.overlaps(need)) {
            return (AcquireStatus::Asking, Vec::new());
        }
        let ticket = Ticket(self.next_id());
        self.pending_acquires.insert(
            ticket,
            PendingAcquire {
                need: Some(need),
                shard: Shard::HOME,
                names: Vec::new(),
                mode,
                cancelled: false,
            },
        );
        let wish = if self.shard_map.is_unsharded() { wish } else { group::clip(need, wish) };
        self.queue.push(LockOp::Acquire(Acquire { ticket, need, wish, mode, wait }));
        (AcquireStatus::Asked(ticket), vec![Effect::Send])
    }

    /// Requests those of `names` that are free. Returns one ticket per shard involved.
    pub fn hint(&mut self, names: &[Name], mode: Mode) -> Vec<Ticket> {
        let mut wanted: Vec<Name> =
            names.iter().copied().filter(|name| name.0 < u64::MAX).collect();
        wanted.sort_unstable();
        wanted.dedup();
        let mut wanted = self.held.missing(wanted, mode);
        wanted.retain(|name| {
            let one = Span::one(*name);
            !self.revoking(one)
                && !self
                    .pending_acquires
                    .values()
                    .any(|pending_acquire| pending_acquire.overlaps(one))
        });
        if wanted.is_empty() || self.closing || self.end_reason.is_some() {
            return Vec::new();
        }
        let parts = if self.shard_map.is_unsharded() {
            BTreeMap::from([(Shard::HOME, wanted)])
        } else {
            self.by_shard(wanted)
        };
        let mut tickets = Vec::new();
        for (shard, names) in parts {
            let ticket = Ticket(self.next_id());
            self.queue.push(LockOp::Hint { ticket, names: names.clone(), mode });
            let pending_acquire =
                PendingAcquire { need: None, shard, names, mode, cancelled: false };
            self.pending_acquires.insert(ticket, pending_acquire);
            tickets.push(ticket);
        }
        tickets
    }

    /// Cancels an acquire or a hint.
    pub fn cancel(&mut self, ticket: Ticket) -> Vec<Effect> {
        let Some(pending_acquire) = self.pending_acquires.get_mut(&ticket) else {
            return Vec::new();
        };
        pending_acquire.cancelled = true;
        let hint = pending_acquire.need.is_none();
        let before = self.queue.len();
        self.queue.retain(|op| match op {
            LockOp::Acquire(Acquire { ticket: tickets, .. })
            | LockOp::Hint { ticket: tickets, .. } => *tickets != ticket,
            LockOp::Cancel(_)
            | LockOp::Release(_)
            | LockOp::Downgrade(_)
            | LockOp::Able
            | LockOp::Seen(_)
            | LockOp::At(..)
            | LockOp::Claim { .. } => true,
        });
        if self.queue.len() < before {
            self.pending_acquires.remove(&ticket);
        } else if !hint {
            self.queue.push(LockOp::Cancel(ticket));
        }
        vec![Effect::Send, Effect::Changed]
    }

    fn pin(&mut self, span: Span) -> PinId {
        assert!(!self.is_flushing(span), "L2: {span:?} is pinned while its revocation runs");
        let pin = PinId(self.next_id());
        self.pins.insert(pin, span);
        pin
    }

    /// Removes a pin and starts the revocations that it was blocking.
    pub fn unpin(&mut self, pin: PinId) -> Vec<Effect> {
        self.pins.remove(&pin);
        let mut effects = self.start_revocations();
        // A revocation that still waits for other pins no longer blocks this pin's names. Wake
        // their waiters, which would otherwise sleep until their deadline.
        if self.revocations.values().any(|revocation| revocation.running.is_none()) {
            effects.push(Effect::Changed);
        }
        effects
    }

    /// Whether an acquire of `need` must wait for a revocation. A revocation that is blocked only
    /// by pins outside `need` does not count, because the caller may own such a pin.
    fn revoking(&self, need: Span) -> bool {
        self.revocations.values().any(|revocation| {
            revocation.span.overlaps(need) && (revocation.running.is_some() || self.pinned(need))
        })
    }

    /// Whether the holder is flushing any part of `need`.
    fn is_flushing(&self, need: Span) -> bool {
        let mut running = self.revocations.values().flat_map(|r| r.running.iter().flatten());
        running.any(|part| part.span.overlaps(need)) && !Bug::GoingIsPinned.is_enabled()
    }

    fn pinned(&self, span: Span) -> bool {
        if Bug::PinIgnored.is_enabled() {
            return false;
        }
        self.pins.values().any(|pinned| pinned.overlaps(span))
    }

    /// Starts releasing `span`, or downgrading it to `keep`.
    pub fn revoke(&mut self, span: Span, keep: Option<Mode>) -> Vec<Effect> {
        let parts: Vec<Held> = self.held.parts(span).filter(|part| exceeds(part, keep)).collect();
        let needless = parts.is_empty()
            || self.revocations.values().any(|r| r.keep <= keep && r.includes(span, &parts));
        if needless || self.end_reason.is_some() {
            return Vec::new();
        }
        let id = RevocationId(self.next_id());
        self.revocations.insert(id, Revocation { span, keep, running: None });
        self.start_revocations()
    }

    /// Releases locks in `within` that have been unused for `idle`. Above 90% of `limit` spans,
    /// also releases the least recently used ones, down to 80%.
    pub(crate) fn release_idle(
        &mut self,
        within: Span,
        idle: Duration,
        limit: usize,
    ) -> Vec<Effect> {
        let mut old = self.held.unused(within, self.now - idle, self.held.len());
        if self.held.len() > limit / 10 * 9 {
            old.extend(self.held.unused(within, self.now, self.held.len() - limit / 10 * 8));
        }
        let mut effects = Vec::new();
        for span in old {
            if !self.pinned(span) {
                effects.extend(self.revoke(span, None));
            }
        }
        effects
    }

    /// The number of revocations that are waiting or running.
    pub(crate) fn pending_revocations(&self) -> usize {
        self.revocations.len()
    }

    /// Whether a waiting or running revocation overlaps `span`.
    pub(crate) fn is_revoking(&self, span: Span) -> bool {
        self.revocations.values().any(|r| r.span.overlaps(span))
    }

    /// Whether any acquire or hint awaits its reply.
    #[cfg(test)]
    pub(crate) fn has_pending_acquires(&self) -> bool {
        !self.pending_acquires.is_empty()
    }

    /// Tells the service that this session can recover others.
    pub(crate) fn enable_recovery(&mut self) -> Vec<Effect> {
        self.queue.push(LockOp::Able);
        vec![Effect::Send]
    }

    /// Refuses new acquires and fails the pending ones. The caller must release the locks that are
    /// held or still arrive.
    pub fn close(&mut self) -> Vec<Effect> {
        self.closing = true;
        let tickets: Vec<Ticket> =
            self.pending_acquires.iter().filter(|(_, q)| !q.cancelled).map(|(t, _)| *t).collect();
        let mut effects = Vec::new();
        for ticket in tickets {
            effects.extend(self.cancel(ticket));
            effects.push(Effect::Answer(ticket, Completion::Over(Error::Closed)));
        }
        effects.extend(self.fail_advisory_requests(&Error::Closed));
        effects
    }

    /// Whether nothing is held and no grant can still arrive.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.held.len() == 0 && self.pending_acquires.is_empty()
    }

    /// Starts every revocation that is not blocked by a pin or a running revocation.
    fn start_revocations(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        let waiting: Vec<RevocationId> = self
            .revocations
            .iter()
            .filter(|(_, r)| r.running.is_none() && !self.is_paused(r.span))
            .map(|(id, _)| *id)
            .collect();
        for id in waiting {
            let Some(Revocation { span, keep, .. }) = self.revocations.get(&id) else { continue };
            let (span, keep) = (*span, *keep);
            let mut others = self.revocations.values();
            let busy = others.any(|r| r.running.is_some() && r.span.overlaps(span));
            if busy || self.pinned(span) {
                continue;
            }
            let parts: Vec<Held> =
                self.held.parts(span).filter(|part| exceeds(part, keep)).collect();
            if parts.is_empty() {
                self.revocations.remove(&id);
                effects.push(Effect::Changed);
            } else if let Some(revocation) = self.revocations.get_mut(&id) {
                assert!(self.end_reason.is_none(), "an ended session holds {parts:?}");
                revocation.running = Some(parts);
                effects.push(Effect::Revoke(id, span, keep));
            }
        }
        effects
    }

    /// Completes a revocation after the holder has flushed, and queues the releases.
    pub fn revoked(&mut self, id: RevocationId) -> Vec<Effect> {
        let Some(Revocation { keep, running, .. }) = self.revocations.remove(&id) else {
            return Vec::new();
        };
        for part in running.into_iter().flatten() {
            let is_in_use = self.pinned(part.span) && !Bug::GoingIsPinned.is_enabled();
            assert!(!is_in_use, "L3: {part:?} is released while it is pinned");
            self.held.change(&part, keep, self.now);
            self.queue.push(match keep {
                None => LockOp::Release(part),
                Some(_) => LockOp::Downgrade(part),
            });
        }
        let mut effects = vec![Effect::Send, Effect::Changed];
        effects.extend(self.start_revocations());
        effects
    }

    /// Forgets locks that the service has taken. Returns `false` during a transfer, which relies on
    /// every lock.
    pub(crate) fn forfeit(&mut self, spans: &[Span]) -> bool {
        for span in spans {
            self.held.remove(*span);
        }
        self.paused_kinds.is_empty()
    }

    /// Handles an event from `shard`.
    pub fn event(&mut self, shard: Shard, event: Event) -> Vec<Effect> {
        if self.end_reason.is_some() || self.follows_stale_snapshot(shard, &event) {
            return Vec::new();
        }
        let effects = match event {
            Event::Snapshot { seq, newest, view, held, waiting } => {
                let reported = ReportedState { held: &held, waiting: &waiting };
                self.snapshot(shard, (seq, newest), view, &reported)
            }
            Event::Adopted { group, by, held, waiting } => {
                self.adopted(shard, (group, by), &ReportedState { held: &held, waiting: &waiting })
            }
            Event::Shards(shards) => self.set_shard_count(shards),
            Event::Granted { ticket, held } => self.granted(shard, ticket, &held),
            Event::Refused(ticket) => self.refused(ticket, Completion::Refused),
            Event::Full(ticket) => self.refused(ticket, Completion::Full),
            Event::Revoke { span, .. } if !self.shard_map.is_served_by(shard, span) => Vec::new(),
            Event::Revoke { span, keep } => self.revoke(span, keep),
            Event::Recover { dead, held } => vec![Effect::Recover(dead, held)],
            Event::Claimed(ticket, complete_advisory) => {
                self.complete_advisory(ticket, complete_advisory)
            }
            Event::Report => vec![Effect::Renew],
            Event::Ended => self.end(Error::Expired),
        };
        if self.has_handed_off {
            self.held = HeldLocks::default();
        }
        effects
    }

    fn refused(&mut self, ticket: Ticket, completion: Completion) -> Vec<Effect> {
        let pending_acquire = self.pending_acquires.remove(&ticket);
        match pending_acquire.filter(|pending_acquire| !pending_acquire.cancelled) {
            Some(_) => vec![Effect::Answer(ticket, completion), Effect::Changed],
            None => vec![Effect::Changed],
        }
    }

    fn granted(&mut self, shard: Shard, ticket: Ticket, held: &[Held]) -> Vec<Effect> {
        let needed =
            self.pending_acquires.get(&ticket).and_then(|pending_acquire| pending_acquire.need);
        if needed.is_some_and(|need| !self.shard_map.is_served_by(shard, need)) {
            // The group has moved. Its new shard reports the outcome.
            return Vec::new();
        }
        for held in held.iter().filter(|held| self.shard_map.is_served_by(shard, held.span)) {
            self.held.set(*held, self.now);
            if held.mode == Mode::Exclusive {
                self.newest = self.newest.max(held.grant);
            }
        }
        match self.pending_acquires.remove(&ticket) {
            Some(pending_acquire) => self.complete(ticket, &pending_acquire),
            None => vec![Effect::Changed],
        }
    }

    /// Ends the session and fails all pending requests.
    pub fn end(&mut self, error: Error) -> Vec<Effect> {
        if self.end_reason.is_some() {
            return Vec::new();
        }
        // A closing session has already flushed, so its expiry loses nothing.
        let error = if self.closing { Error::Closed } else { error };
        self.end_reason = Some(error.clone());
        self.held = HeldLocks::default();
        self.discard_batches();
        self.revocations.clear();
        let mut effects: Vec<Effect> = std::mem::take(&mut self.pending_acquires)
            .into_iter()
            .filter(|(_, pending_acquire)| !pending_acquire.cancelled)
            .map(|(ticket, _)| Effect::Answer(ticket, Completion::Over(error.clone())))
            .collect();
        effects.extend(self.fail_advisory_requests(&error));
        effects.push(Effect::Changed);
        effects.push(Effect::Over(error));
        effects
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use world::World;

    use crate::{Locks as _, Mode, Name, Span, clerk::NoopHolder, testing::LocalLocks};

    #[tokio::test]
    async fn tickets_continue_from_their_ten_year_value() {
        /// Ten years at 100 million a second.
        const TEN_YEARS: u64 = 32_000_000_000_000_000;
        let locks = LocalLocks::new(World::real());
        let clerks = [locks.open("a").await.unwrap(), locks.open("b").await.unwrap()];
        clerks.iter().for_each(|clerk| clerk.attach(Arc::new(NoopHolder), None));
        let names: Vec<Name> = (0..8).map(|index| Name::new(1, 0, 2 * index)).collect();
        for last in [(1 << 32) - 4, TEN_YEARS] {
            // Each clerk takes the locks from the other, which numbers its revocations likewise.
            for (taker, other) in [(&clerks[0], &clerks[1]), (&clerks[1], &clerks[0])] {
                taker.shared.state.lock().machine.next = last;
                let spans = names.iter().map(|name| Span::one(*name));
                let acquires = spans.map(|span| taker.acquire(span, span, Mode::Exclusive));
                drop(futures_util::future::try_join_all(acquires).await.unwrap());
                assert!(names.iter().all(|name| taker.held(*name, Mode::Exclusive).is_some()));
                assert!(names.iter().all(|name| other.held(*name, Mode::Shared).is_none()));
                assert!(taker.shared.state.lock().machine.next >= last + 8);
            }
        }
        locks.check().unwrap();
    }
}
