//! Routes the clerk's batches to shards, and follows lock groups as they move.
//!
//! - A group's operations go to the shard in the clerk's shard map. The entry changes only when
//!   another shard reports the session's state of the group under a later move. The old shard's
//!   events for the group are ignored from then on.
//! - While a batch for the group is in flight to the old shard, its outcome is unknown. The clerk
//!   rejects the new shard's report and reopens that stream until the batch completes.
//! - Each batch states the move ID that the clerk knows for each of its groups, and a shard rejects
//!   an outdated one. No operation is therefore applied before the clerk has the new shard's
//!   report.
//! - A batch is rejected as a whole. Its operations return to the front of the queue, which
//!   preserves their order within each group.

use std::collections::{BTreeMap, BTreeSet};

use super::{Batch, Completion, Effect, MAX_BATCH_OPS, Machine, PendingAcquire};
use crate::{
    bug::Bug,
    clerk::held::HeldLocks,
    protocol::{
        group::{LockGroup, MoveId, Shard},
        message::{Acquire, Event, LockOp, Seq, ShardView, Ticket},
        name::{Grant, Held, Mode, Name, Span},
    },
};

/// The progress of batches to one shard.
#[derive(Default)]
pub(super) struct ShardProgress {
    pub(super) in_flight: Option<Batch>,
    sent: Seq,
    /// The last batch that is known to be applied.
    applied: Seq,
    /// The value of `applied` when the stream was opened. An older snapshot is stale.
    floor: Seq,
    /// Batches acknowledged since the stream was opened, which the snapshot may or may not include.
    /// `None` once a snapshot has been accepted.
    recent: Option<Vec<Batch>>,
}

/// The clerk's view of which shard serves each group. Groups not listed are on the home shard.
#[derive(Default)]
pub(super) struct ShardMap {
    shards: u32,
    views: BTreeMap<LockGroup, (MoveId, Shard)>,
    /// Groups in transit. Their operations are held back until the destination of this move, or of
    /// a later one, reports.
    blocked: BTreeMap<LockGroup, MoveId>,
}

impl ShardMap {
    fn view(&self, group: LockGroup) -> (MoveId, Shard) {
        self.views.get(&group).copied().unwrap_or_default()
    }

    /// Whether the clerk knows of only one shard.
    pub(super) fn is_unsharded(&self) -> bool {
        self.shards <= 1 && self.views.is_empty() && self.blocked.is_empty()
    }

    /// Whether `shard` serves `span` according to this map.
    pub(super) fn is_served_by(&self, shard: Shard, span: Span) -> bool {
        Bug::LoserBelieved.is_enabled() || self.view(LockGroup::of(span.start())).1 == shard
    }

    /// The shard for `group`, or `None` while the group is in transit.
    fn route(&self, group: LockGroup) -> Option<Shard> {
        (!self.blocked.contains_key(&group)).then(|| self.view(group).1)
    }

    /// The shard for all of `span`.
    fn route_span(&self, span: Span) -> Option<Shard> {
        match LockGroup::only(span) {
            Some(group) => self.route(group),
            // A span that crosses groups was granted by the home shard before there were others.
            None => Some(Shard::HOME),
        }
    }
}

/// The groups that a snapshot covers. `None` means all.
type Covered = Option<BTreeSet<LockGroup>>;

fn covers(covered: &Covered, span: Span) -> bool {
    covered.as_ref().is_none_or(|groups| LockGroup::touched(span).is_subset(groups))
}

/// A session's state as a shard reports it.
pub(super) struct ReportedState<'a> {
    pub(super) held: &'a [Held],
    pub(super) waiting: &'a [Ticket],
}

fn touches_group(op: &LockOp, group: LockGroup) -> bool {
    groups_of(op).contains(&group)
}

/// The groups that an operation touches.
fn groups_of(op: &LockOp) -> BTreeSet<LockGroup> {
    match op {
        LockOp::Acquire(acquire) => LockGroup::touched(acquire.need),
        LockOp::Release(held) | LockOp::Downgrade(held) => LockGroup::touched(held.span),
        LockOp::Hint { names, .. } => names.iter().map(|name| LockGroup::of(*name)).collect(),
        LockOp::Cancel(_)
        | LockOp::Able
        | LockOp::Claim { .. }
        | LockOp::Seen(_)
        | LockOp::At(..) => BTreeSet::new(),
    }
}

impl Machine {
    /// The shard for `op`, or `None` while its group is in transit.
    fn route(&self, op: &LockOp) -> Option<Shard> {
        if self.shard_map.is_unsharded() {
            return Some(Shard::HOME);
        }
        match op {
            LockOp::Acquire(acquire) => self.shard_map.route_span(acquire.need),
            LockOp::Release(held) | LockOp::Downgrade(held) => self.shard_map.route_span(held.span),
            LockOp::Hint { names, .. } => {
                names.first().and_then(|name| self.shard_map.route(LockGroup::of(*name)))
            }
            LockOp::Cancel(ticket) => {
                match self.pending_acquires.get(ticket).and_then(|q| q.need) {
                    Some(need) => self.shard_map.route_span(need),
                    None => Some(Shard::HOME),
                }
            }
            LockOp::Able | LockOp::Claim { .. } | LockOp::Seen(_) | LockOp::At(..) => {
                Some(Shard::HOME)
            }
        }
    }

    /// Partitions names by shard, omitting those whose group is in transit.
    pub(super) fn by_shard(&self, names: Vec<Name>) -> BTreeMap<Shard, Vec<Name>> {
        let mut by: BTreeMap<Shard, Vec<_>> = BTreeMap::new();
        for name in names {
            if let Some(shard) = self.shard_map.route(LockGroup::of(name)) {
                by.entry(shard).or_default().push(name);
            }
        }
        by
    }

    /// Returns the batch to send, or resend, to `shard`.
    pub fn batch(&mut self, shard: Shard) -> Option<Batch> {
        let free = self.batches.get(&shard).is_none_or(|progress| progress.in_flight.is_none());
        if free && !self.queue.is_empty() && self.end_reason.is_none() {
            let mut ops = self.take_ops(shard);
            if !ops.is_empty() {
                if !self.shard_map.is_unsharded() {
                    let groups: BTreeSet<LockGroup> = ops.iter().flat_map(groups_of).collect();
                    let at = groups.into_iter().map(|group| (group, self.shard_map.view(group).0));
                    let at = at.filter(|(_, by)| *by > MoveId(0));
                    let mut first = vec![LockOp::Seen(self.newest)];
                    first.extend(at.map(|(group, by)| LockOp::At(group, by)));
                    ops.splice(0..0, first);
                }
                let progress = self.batches.entry(shard).or_default();
                progress.sent.0 += 1;
                progress.in_flight = Some((progress.sent, ops.into()));
            }
        }
        self.batches.get(&shard).and_then(|progress| progress.in_flight.clone())
    }

    fn take_ops(&mut self, shard: Shard) -> Vec<LockOp> {
        if self.shard_map.is_unsharded() {
            let rest = self.queue.split_off(self.queue.len().min(MAX_BATCH_OPS));
            return std::mem::replace(&mut self.queue, rest);
        }
        let (mut ops, mut rest) = (Vec::new(), Vec::new());
        for op in std::mem::take(&mut self.queue) {
            if ops.len() < MAX_BATCH_OPS && self.route(&op) == Some(shard) {
                ops.push(op);
            } else {
                rest.push(op);
            }
        }
        self.queue = rest;
        ops
    }

    /// Records that `shard` applied batch `seq`.
    pub fn acked(&mut self, shard: Shard, seq: Seq) {
        let Some(progress) = self.batches.get_mut(&shard) else { return };
        if let Some(batch) = progress.in_flight.take_if(|(sent, _)| *sent == seq) {
            progress.applied = seq;
            if let Some(recent) = &mut progress.recent {
                recent.push(batch);
            }
        }
    }

    /// Requeues a batch that `shard` rejected because `group` left it in move `by`.
    pub(crate) fn batch_rejected(
        &mut self,
        shard: Shard,
        seq: Seq,
        (group, by): (LockGroup, MoveId),
    ) -> Vec<Effect> {
        let progress = self.batches.get_mut(&shard);
        let batch =
            progress.and_then(|progress| progress.in_flight.take_if(|(sent, _)| *sent == seq));
        let Some((_, ops)) = batch else { return Vec::new() };
        let ops = ops.iter().filter(|op| !matches!(op, LockOp::Seen(_) | LockOp::At(..))).cloned();
        self.queue.splice(0..0, ops.collect::<Vec<LockOp>>());
        if self.shard_map.view(group).0 < by {
            let blocked = self.shard_map.blocked.entry(group).or_default();
            *blocked = by.max(*blocked);
        }
        let mut effects = self.drop_hints(group);
        effects.push(Effect::Send);
        effects
    }

    /// Call before opening a stream. Its snapshot must include every batch acknowledged so far.
    pub(crate) fn begin_listen(&mut self, shard: Shard) {
        let progress = self.batches.entry(shard).or_default();
        progress.floor = progress.applied;
        progress.recent = Some(Vec::new());
    }

    /// Whether `event` follows a rejected snapshot. Such events are dropped; the next stream
    /// repeats them.
    pub(super) fn follows_stale_snapshot(&self, shard: Shard, event: &Event) -> bool {
        let begun = matches!(event, Event::Snapshot { .. } | Event::Ended);
        !begun && self.batches.get(&shard).is_some_and(|progress| progress.recent.is_some())
    }

    /// Records the number of shards, if it has grown.
    pub(super) fn set_shard_count(&mut self, shards: u32) -> Vec<Effect> {
        if shards <= self.shard_map.shards.max(1) || shards > Shard::MAX_COUNT {
            return Vec::new();
        }
        self.shard_map.shards = shards;
        vec![Effect::Shards(shards)]
    }

    /// Completes the queued hints for a moving group without sending them, because hints never
    /// wait.
    fn drop_hints(&mut self, group: LockGroup) -> Vec<Effect> {
        let mut effects = Vec::new();
        let mut dropped = Vec::new();
        self.queue.retain(|op| match op {
            LockOp::Hint { ticket, .. } if touches_group(op, group) => {
                dropped.push(*ticket);
                false
            }
            _ => true,
        });
        for ticket in dropped {
            if let Some(pending_acquire) = self.pending_acquires.remove(&ticket) {
                effects.extend(self.complete(ticket, &pending_acquire));
            }
        }
        effects
    }

    fn is_in_flight(&self, group: LockGroup) -> bool {
        let mut ops = self.batches.values().filter_map(|progress| progress.in_flight.as_ref());
        ops.any(|(_, ops)| ops.iter().any(|op| touches_group(op, group)))
    }

    /// Records that `shard` now serves `group`.
    fn switch(&mut self, group: LockGroup, by: MoveId, shard: Shard) -> Vec<Effect> {
        self.shard_map.views.insert(group, (by, shard));
        self.shard_map.blocked.retain(|blocked, until| *blocked != group || *until > by);
        let mut effects = self.drop_hints(group);
        effects.push(Effect::Send);
        effects
    }

    /// Reconciles local state with a shard's snapshot and the operations that it does not yet
    /// include.
    pub(super) fn snapshot(
        &mut self,
        shard: Shard,
        (seq, newest): (Seq, Grant),
        view: Option<ShardView>,
        reported: &ReportedState<'_>,
    ) -> Vec<Effect> {
        let progress = self.batches.entry(shard).or_default();
        if seq < progress.floor {
            return vec![Effect::Stale(shard)];
        }
        let mut effects = Vec::new();
        let covered = match view {
            None => None,
            Some(view) => {
                let newer_moves =
                    view.here.iter().filter(|(group, by)| *by > self.shard_map.view(*group).0);
                let newer_moves: Vec<(LockGroup, MoveId)> = newer_moves.copied().collect();
                if newer_moves.iter().any(|(group, _)| self.is_in_flight(*group)) {
                    return vec![Effect::Stale(shard)];
                }
                effects.extend(self.set_shard_count(view.shards));
                for (group, by) in newer_moves {
                    effects.extend(self.switch(group, by, shard));
                }
                let current = view
                    .here
                    .into_iter()
                    .filter(|(group, by)| self.shard_map.view(*group) == (*by, shard));
                Some(current.map(|(group, _)| group).collect())
            }
        };
        self.newest = self.newest.max(newest);
        let progress = self.batches.entry(shard).or_default();
        let unseen = progress.recent.take().into_iter().flatten().chain(progress.in_flight.clone());
        let mut pending: Vec<LockOp> =
            unseen.filter(|(sent, _)| *sent > seq).flat_map(|(_, ops)| ops.to_vec()).collect();
        pending.extend(self.queue.iter().cloned());
        effects.extend(self.reconcile((shard, covered), &pending, reported, true));
        effects
    }

    /// Handles the event that `shard` now serves `group`.
    pub(super) fn adopted(
        &mut self,
        shard: Shard,
        (group, by): (LockGroup, MoveId),
        reported: &ReportedState<'_>,
    ) -> Vec<Effect> {
        if by <= self.shard_map.view(group).0 {
            return Vec::new();
        }
        if self.is_in_flight(group) {
            return vec![Effect::Stale(shard)];
        }
        let mut effects = self.switch(group, by, shard);
        let pending = self.queue.clone();
        let covered = Some(BTreeSet::from([group]));
        effects.extend(self.reconcile((shard, covered), &pending, reported, false));
        effects
    }

    /// Replaces the held locks in the covered groups with the reported ones, minus pending
    /// releases. Completes the requests that the shard has applied and no longer lists as waiting.
    fn reconcile(
        &mut self,
        (shard, covered): (Shard, Covered),
        pending: &[LockOp],
        reported: &ReportedState<'_>,
        is_snapshot: bool,
    ) -> Vec<Effect> {
        let mut reconciled = HeldLocks::default();
        for held in reported.held.iter().filter(|held| covers(&covered, held.span)) {
            reconciled.set(*held, self.now);
            if held.mode == Mode::Exclusive {
                // The grant may come from a previous shard whose event never arrived.
                self.newest = self.newest.max(held.grant);
            }
        }
        let (mut unapplied, mut cancelled) = (Vec::new(), Vec::new());
        for op in pending {
            match op {
                LockOp::Release(dropped) => reconciled.change(dropped, None, self.now),
                LockOp::Downgrade(downgraded) => {
                    reconciled.change(downgraded, Some(Mode::Shared), self.now);
                }
                LockOp::Acquire(Acquire { ticket, .. })
                | LockOp::Hint { ticket, .. }
                | LockOp::Claim { ticket, .. } => unapplied.push(*ticket),
                LockOp::Cancel(ticket) => cancelled.push(*ticket),
                LockOp::Able | LockOp::Seen(_) | LockOp::At(..) => {}
            }
        }
        let known: Vec<Held> =
            self.held.all().into_iter().filter(|old| covers(&covered, old.span)).collect();
        let lost = known.iter().find(|old| reconciled.covers(old.span, old.mode).is_none());
        if let Some(lost) = lost {
            tracing::error!(
                ?lost,
                "the lock service has no record of a held lock; ending the session"
            );
            return self.end(crate::protocol::error::Error::Expired);
        }
        if covered.is_none() {
            self.held = reconciled;
        } else {
            known.iter().for_each(|old| self.held.remove(old.span));
            reconciled.all().into_iter().for_each(|held| self.held.set(held, self.now));
        }
        let settled: Vec<Ticket> = self
            .pending_acquires
            .iter()
            .filter(|(_, pending_acquire)| match pending_acquire.need {
                Some(need) => covers(&covered, need),
                None => is_snapshot && pending_acquire.shard == shard,
            })
            .map(|(ticket, _)| *ticket)
            .filter(|ticket| !unapplied.contains(ticket) && !reported.waiting.contains(ticket))
            .collect();
        let mut effects = vec![Effect::Changed];
        if is_snapshot && shard == Shard::HOME {
            effects.extend(self.resend_advisory(&unapplied, reported.waiting));
        }
        if covered.is_some() {
            effects.extend(self.resend_cancels(&cancelled, reported.waiting));
        }
        for ticket in settled {
            if let Some(pending_acquire) = self.pending_acquires.remove(&ticket) {
                effects.extend(self.complete(ticket, &pending_acquire));
            }
        }
        effects
    }

    /// Resends cancellations: one that reached a shard after the group had left had no effect.
    fn resend_cancels(&mut self, cancelled: &[Ticket], waiting: &[Ticket]) -> Vec<Effect> {
        let open = |ticket: &&Ticket| {
            !cancelled.contains(ticket)
                && self.pending_acquires.get(ticket).is_some_and(|q| q.cancelled)
        };
        let again: Vec<LockOp> = waiting.iter().filter(open).map(|t| LockOp::Cancel(*t)).collect();
        let sends = if again.is_empty() { Vec::new() } else { vec![Effect::Send] };
        self.queue.extend(again);
        sends
    }

    /// Completes a request from the held locks. Pinning here, before any later revocation is
    /// processed, guarantees that the caller gets to use a new grant.
    pub(super) fn complete(
        &mut self,
        ticket: Ticket,
        pending_acquire: &PendingAcquire,
    ) -> Vec<Effect> {
        if pending_acquire.cancelled {
            return vec![Effect::Changed];
        }
        let completion = match pending_acquire.need {
            None => Completion::Hinted,
            // A previously held part may already be flushing, and then cannot be pinned.
            Some(need) => match self.held.covers(need, pending_acquire.mode) {
                Some(held) if !self.is_flushing(need) => Completion::Granted(self.pin(need), held),
                Some(_) | None => Completion::Refused,
            },
        };
        vec![Effect::Answer(ticket, completion), Effect::Changed]
    }

    /// Discards all queued and in-flight operations.
    pub(super) fn discard_batches(&mut self) {
        self.queue.clear();
        for progress in self.batches.values_mut() {
            progress.in_flight = None;
        }
    }

    /// The number of shards that the clerk knows.
    #[must_use]
    pub fn shards(&self) -> u32 {
        self.shard_map.shards.max(1)
    }
}
