//! The advisory locks of all sessions: holders, waiters and deadlock detection.
//!
//! As in Linux, a waiter is served as soon as no *held* lock conflicts, in arrival order. Deadlocks
//! are detected when a request starts waiting and whenever a lock changes owner. Also as in Linux,
//! a waiting owner counts as blocked even if another of its threads could proceed.

use std::collections::{BTreeMap, BTreeSet};

use super::Table;
use crate::protocol::{
    advisory::{
        AdvisoryLockRow, Conflict, FileLocks, LockOutcome, LockOwner, LockRequest, WaitMode,
    },
    message::{Event, Ticket},
    name::SessionId,
};

/// A lock owner, qualified by its session.
type OwnerId = (SessionId, LockOwner);

/// The holders of one file, and the queue positions of its waiters.
#[derive(Default)]
struct File {
    held: FileLocks<OwnerId>,
    waits: BTreeSet<u64>,
}

/// An advisory lock request, with its session and ticket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct AdvisoryRequest {
    pub(crate) session: SessionId,
    pub(crate) ticket: Ticket,
    pub(crate) claim: LockRequest,
}

impl AdvisoryRequest {
    fn owner_id(&self) -> OwnerId {
        (self.session, self.claim.by)
    }
}

/// Completed requests, in order of completion.
pub(crate) type Outcomes = Vec<(SessionId, Ticket, LockOutcome)>;

/// All advisory locks. Only the home shard has any.
#[derive(Default)]
pub(crate) struct Advisory {
    files: BTreeMap<u64, File>,
    /// The waiting requests by queue position.
    waits: BTreeMap<u64, AdvisoryRequest>,
    /// The queue positions of each owner.
    waiting: BTreeMap<OwnerId, BTreeSet<u64>>,
    /// The number of held ranges and waiters of each session, by file.
    usage: BTreeMap<SessionId, BTreeMap<u64, usize>>,
    next: u64,
}

impl Advisory {
    /// The maximum number of held ranges and waiters per session.
    pub(crate) const MAX_PER_SESSION: usize = 1 << 16;

    /// Applies a request. Appends its outcome, unless it waits, and those of the waiters that it
    /// unblocks.
    pub(crate) fn submit(
        &mut self,
        request: AdvisoryRequest,
        wait_mode: WaitMode,
        outcomes: &mut Outcomes,
    ) {
        let AdvisoryRequest { session, ticket, claim } = request;
        let full = self.count(session) >= Self::MAX_PER_SESSION;
        let file = self.files.entry(claim.file).or_default();
        let first_conflict = file.held.conflicts(request.owner_id(), &claim).next();
        let outcome = match first_conflict {
            None if wait_mode == WaitMode::Test => LockOutcome::Done,
            // Unlocking may split a range in two, and is allowed even at the limit.
            None if claim.mode.is_some() && full => LockOutcome::Full,
            None => {
                file.held.set(request.owner_id(), &claim);
                outcomes.push((session, ticket, LockOutcome::Done));
                self.recount(session, claim.file);
                // Needed even if nothing was released: a new holder can complete a deadlock cycle.
                self.serve(claim.file, outcomes);
                self.remove_if_unused(claim.file);
                return;
            }
            Some((holder, held)) if wait_mode != WaitMode::Wait => {
                let process = if holder.0 == session { held.process } else { 0 };
                LockOutcome::Busy(Conflict { process, ..held })
            }
            Some(_) if full => LockOutcome::Full,
            Some(_) if self.would_deadlock(&request) => LockOutcome::Deadlock,
            Some(_) => {
                let position = self.next;
                self.insert(position, request);
                self.next += 1;
                return;
            }
        };
        self.remove_if_unused(claim.file);
        outcomes.push((session, ticket, outcome));
    }

    /// Inserts a waiter at `position`.
    pub(crate) fn insert(&mut self, position: u64, request: AdvisoryRequest) {
        self.files.entry(request.claim.file).or_default().waits.insert(position);
        self.waiting.entry(request.owner_id()).or_default().insert(position);
        self.waits.insert(position, request);
        self.recount(request.session, request.claim.file);
    }

    fn remove(&mut self, position: u64) -> Option<AdvisoryRequest> {
        let request = self.waits.remove(&position)?;
        if let Some(file) = self.files.get_mut(&request.claim.file) {
            file.waits.remove(&position);
        }
        if let Some(positions) = self.waiting.get_mut(&request.owner_id()) {
            positions.remove(&position);
            if positions.is_empty() {
                self.waiting.remove(&request.owner_id());
            }
        }
        self.recount(request.session, request.claim.file);
        self.remove_if_unused(request.claim.file);
        Some(request)
    }

    /// Cancels a request if it is waiting.
    pub(crate) fn cancel(&mut self, session: SessionId, ticket: Ticket, outcomes: &mut Outcomes) {
        let position = self
            .of(session)
            .find(|(_, request)| request.ticket == ticket)
            .map(|(position, _)| position);
        if position.and_then(|position| self.remove(position)).is_some() {
            outcomes.push((session, ticket, LockOutcome::Cancelled));
        }
    }

    /// Removes all locks and waiters of `session`.
    pub(crate) fn end(&mut self, session: SessionId, outcomes: &mut Outcomes) {
        let positions: Vec<u64> = self.of(session).map(|(position, _)| position).collect();
        for position in positions {
            self.remove(position);
        }
        let Some(files) = self.usage.remove(&session) else { return };
        for file_id in files.into_keys() {
            if let Some(file) = self.files.get_mut(&file_id) {
                file.held.retain(|(holder, _)| holder != session);
            }
            self.serve(file_id, outcomes);
            self.remove_if_unused(file_id);
        }
    }

    /// Gives the held locks of `from` to the same owners in the session `to`.
    fn transfer(&mut self, from: SessionId, to: SessionId, outcomes: &mut Outcomes) {
        let files: Vec<u64> =
            self.usage.get(&from).into_iter().flat_map(BTreeMap::keys).copied().collect();
        for &file_id in &files {
            let Some(file) = self.files.get_mut(&file_id) else { continue };
            let locks: Vec<_> = file.held.iter().filter(|((it, _), _)| *it == from).collect();
            file.held.retain(|(holder, _)| holder != from);
            for ((_, by), Conflict { stretch, mode, process }) in locks {
                let claim = LockRequest { file: file_id, by, process, stretch, mode: Some(mode) };
                file.held.set((to, by), &claim);
            }
            self.recount(from, file_id);
            self.recount(to, file_id);
        }
        for file_id in files {
            self.serve(file_id, outcomes);
        }
    }

    /// Grants the file's waiters that no longer conflict, then fails those that are deadlocked.
    fn serve(&mut self, file_id: u64, outcomes: &mut Outcomes) {
        let mut again = true;
        while std::mem::take(&mut again) {
            let positions: Vec<u64> = self
                .files
                .get(&file_id)
                .map(|f| f.waits.iter().copied().collect())
                .unwrap_or_default();
            for position in positions {
                let Some(request) = self.waits.get(&position).copied() else { continue };
                let Some(file) = self.files.get_mut(&file_id) else { return };
                if file.held.conflicts(request.owner_id(), &request.claim).next().is_none() {
                    again |= file.held.set(request.owner_id(), &request.claim);
                    self.remove(position);
                    self.recount(request.session, file_id);
                    outcomes.push((request.session, request.ticket, LockOutcome::Done));
                }
            }
        }
        let positions: Vec<u64> =
            self.files.get(&file_id).map(|f| f.waits.iter().copied().collect()).unwrap_or_default();
        for position in positions {
            if let Some(request) = self.waits.get(&position).copied()
                && self.would_deadlock(&request)
            {
                self.remove(position);
                outcomes.push((request.session, request.ticket, LockOutcome::Deadlock));
            }
        }
    }

    /// Whether `request` closes a cycle in the wait-for graph.
    fn would_deadlock(&self, request: &AdvisoryRequest) -> bool {
        let blockers = |request: &AdvisoryRequest| -> Vec<OwnerId> {
            let file = self.files.get(&request.claim.file);
            file.into_iter()
                .flat_map(|file| file.held.conflicts(request.owner_id(), &request.claim))
                .map(|(owner_id, _)| owner_id)
                .collect()
        };
        let mut seen: BTreeSet<OwnerId> = BTreeSet::new();
        let mut open = blockers(request);
        while let Some(owner_id) = open.pop() {
            if owner_id == request.owner_id() {
                return true;
            }
            if !seen.insert(owner_id) {
                continue;
            }
            for position in self.waiting.get(&owner_id).into_iter().flatten() {
                if let Some(next) = self.waits.get(position) {
                    open.extend(blockers(next));
                }
            }
        }
        false
    }

    /// The other sessions whose locks conflict with a request of `session`.
    pub(crate) fn blockers(&self, session: SessionId, claim: &LockRequest) -> Vec<SessionId> {
        let Some(file) = self.files.get(&claim.file) else { return Vec::new() };
        let holders = file.held.conflicts((session, claim.by), claim);
        holders.map(|((holder, _), _)| holder).filter(|holder| *holder != session).collect()
    }

    /// Iterates over the waiting requests of `session`.
    pub(crate) fn of(&self, session: SessionId) -> impl Iterator<Item = (u64, &AdvisoryRequest)> {
        let (from, to) = ((session, LockOwner(0)), (session, LockOwner(u64::MAX)));
        let positions = self.waiting.range(from..=to).flat_map(|(_, positions)| positions);
        positions
            .filter_map(|position| self.waits.get(position).map(|request| (*position, request)))
    }

    fn count(&self, session: SessionId) -> usize {
        self.usage.get(&session).map_or(0, |files| files.values().sum())
    }

    /// Recounts the ranges and waiters that `session` has on one file.
    fn recount(&mut self, session: SessionId, file_id: u64) {
        let Some(file) = self.files.get(&file_id) else { return };
        let waits = self.of(session).filter(|(_, request)| request.claim.file == file_id).count();
        let count = file.held.iter().filter(|((holder, _), _)| *holder == session).count() + waits;
        let counts = self.usage.entry(session).or_default();
        if count == 0 {
            counts.remove(&file_id);
        } else {
            counts.insert(file_id, count);
        }
        if counts.is_empty() {
            self.usage.remove(&session);
        }
    }

    fn remove_if_unused(&mut self, file_id: u64) {
        if self.files.get(&file_id).is_some_and(|f| f.held.is_empty() && f.waits.is_empty()) {
            self.files.remove(&file_id);
        }
    }

    /// Iterates over all held locks, by file and owner.
    pub(crate) fn held(&self) -> impl Iterator<Item = (SessionId, LockRequest)> {
        self.files.iter().flat_map(|(&file_id, file)| {
            file.held.iter().map(move |((session, by), held)| {
                let Conflict { stretch, mode, process } = held;
                (session, LockRequest { file: file_id, by, process, stretch, mode: Some(mode) })
            })
        })
    }

    /// Iterates over all waiters in arrival order.
    pub(crate) fn waits(&self) -> impl Iterator<Item = (u64, &AdvisoryRequest)> {
        self.waits.iter().map(|(&position, request)| (position, request))
    }

    /// The position of the next waiter.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Restores a held lock from a checkpoint. Returns false if it is invalid or conflicts.
    pub(crate) fn restore(&mut self, session: SessionId, claim: LockRequest) -> bool {
        let file = self.files.entry(claim.file).or_default();
        let fits = claim.mode.is_some()
            && file.held.conflicts((session, claim.by), &claim).next().is_none();
        if fits {
            file.held.set((session, claim.by), &claim);
            self.recount(session, claim.file);
        }
        fits
    }

    /// Restores the next position from a checkpoint.
    pub(crate) fn set_next(&mut self, next: u64) {
        self.next = next;
    }

    /// Lists held and waiting locks for `plumeria locks`.
    pub(crate) fn list(&self) -> impl Iterator<Item = AdvisoryLockRow> {
        let held =
            self.held().map(|(session, claim)| AdvisoryLockRow { session, claim, waits: false });
        let waits = self.waits.values().map(|request| AdvisoryLockRow {
            session: request.session,
            claim: request.claim,
            waits: true,
        });
        held.chain(waits)
    }

    /// Checks that no locks conflict, every waiter is blocked but not deadlocked, and all sessions
    /// are live.
    pub(crate) fn check(&self, is_live: impl Fn(SessionId) -> bool) -> Result<(), String> {
        for (session, claim) in self.held() {
            if !is_live(session) {
                return Err(format!("{claim:?} is held by {session:?}, which is not live"));
            }
            let conflict = self.files.get(&claim.file);
            let conflict =
                conflict.and_then(|file| file.held.conflicts((session, claim.by), &claim).next());
            if let Some(conflict) = conflict {
                return Err(format!("{claim:?} of {session:?} conflicts with {conflict:?}"));
            }
        }
        for request in self.waits.values() {
            let file = self.files.get(&request.claim.file);
            let waits = file.is_some_and(|f| {
                f.held.conflicts(request.owner_id(), &request.claim).next().is_some()
            });
            if !is_live(request.session) || !waits || self.would_deadlock(request) {
                return Err(format!("{request:?} is unblocked, deadlocked or dead"));
            }
        }
        Ok(())
    }
}

impl Table {
    pub(super) fn request_advisory(&mut self, request: AdvisoryRequest, wait_mode: WaitMode) {
        let mut outcomes = Outcomes::new();
        self.advisory.submit(request, wait_mode, &mut outcomes);
        self.notify_outcomes(outcomes);
    }

    pub(super) fn cancel_advisory(&mut self, session: SessionId, ticket: Ticket) {
        let mut outcomes = Outcomes::new();
        self.advisory.cancel(session, ticket, &mut outcomes);
        self.notify_outcomes(outcomes);
    }

    /// Advisory locks protect no cached state, so they are released without waiting for recovery.
    pub(super) fn release_advisory_locks(&mut self, session: SessionId) {
        let mut outcomes = Outcomes::new();
        self.advisory.end(session, &mut outcomes);
        self.notify_outcomes(outcomes);
    }

    pub(super) fn transfer_advisory_locks(&mut self, from: SessionId, to: SessionId) {
        let mut outcomes = Outcomes::new();
        self.advisory.transfer(from, to, &mut outcomes);
        self.notify_outcomes(outcomes);
    }

    fn notify_outcomes(&mut self, outcomes: Outcomes) {
        for (session, ticket, claimed) in outcomes {
            self.notify(session, || Event::Claimed(ticket, claimed));
        }
    }
}
