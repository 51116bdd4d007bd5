//! The borrower's side: requests loans, and ends them at a recall or before their term is over.

use std::time::Duration;

use futures_util::future::{join, join_all, try_join_all};
use lockservice::{Mode, SessionId, Span, relay::Recipient};
use prost::Message as _;

use crate::{
    bug::Bug,
    context::Context,
    error::Error,
    handover::state::Phase as HandoverPhase,
    layout::geometry::InodeNo,
    sharing::{
        Sharing,
        message::{
            Body, Urgency,
            loan::{Borrow, Loans},
        },
        state::loans::{
            GRACE, TERM, Want,
            borrowed::{Phase, RequestId},
            hints::Hint,
        },
    },
    state::gates::{GateId, Stage},
};

/// How long to wait for a loan before the lock is requested instead.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);

/// A reader asks this often, with this pause, for an inode that a writer is about to change. Taking
/// the lock instead would make it move back and forth with every write.
const MAX_ATTEMPTS: u32 = 6;
const RETRY_PAUSE: Duration = Duration::from_micros(500);

/// The result of a request for a loan.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    Lent,
    /// A writer is about to get the lock, or to change the inode.
    NotYet,
    Refused,
    /// No mount holds the lock exclusively, or that mount has not replied.
    NoHolder,
}

/// Keeps a request registered until it is dropped.
struct InFlight<'a>(&'a Context, RequestId);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.state.lock().borrowed.end_request(self.1);
    }
}

impl Sharing {
    /// Asks the holder of an inode for a loan. Returns `None` if this mount has asked too often.
    pub(crate) async fn borrow(&self, ino: InodeNo, want: Want) -> Option<Answer> {
        for _ in 0..MAX_ATTEMPTS {
            match self.request_loan(ino, want).await? {
                Answer::NotYet => self.ctx.world.clock.sleep(RETRY_PAUSE).await,
                answer => return Some(answer),
            }
        }
        Some(Answer::NotYet)
    }

    #[world::compile_once]
    async fn request_loan(&self, ino: InodeNo, want: Want) -> Option<Answer> {
        let asked = self.ctx.world.clock.now();
        let (request, batch) = {
            let mut state = self.ctx.state.lock();
            if state.handover != HandoverPhase::Serving {
                return None;
            }
            state.borrowed.begin_request(asked)?
        };
        let _in_flight = InFlight(&self.ctx, request);
        let want = match want {
            Want::Entries { from, count, inodes: inodes @ 1.. } => {
                Want::Entries { from, count: count.max(batch), inodes: inodes.max(batch) }
            }
            _ => want,
        };
        let body = Body::Borrow(Borrow::new(ino, want)).encode_request();
        let reply =
            self.ctx.locks.call_peer(Recipient::Holder(ino.lock()), body, asked + REQUEST_TIMEOUT);
        let reply = reply.await.ok().and_then(|(from, it)| Some((from, Loans::decode(it).ok()?)));
        let Some((lender, Loans { term_micros, inodes, is_changing, is_in_use })) = reply else {
            let hint = self.ctx.state.lock().loan_hints.get(ino, self.ctx.world.clock.now());
            return Some(if hint == Some(Hint::WriterComing) {
                Answer::NotYet
            } else {
                Answer::NoHolder
            });
        };
        if is_in_use {
            self.ctx.state.lock().loan_hints.set(ino, Hint::InUse, self.ctx.world.clock.now());
            return Some(Answer::Refused);
        }
        if is_changing {
            return Some(Answer::NotYet);
        }
        self.ctx.world.fault_point("loan: reply received").await;
        let term = Duration::from_micros(term_micros).min(TERM);
        let until = asked + if Bug::LoanOutlivesTerm.is_enabled() { TERM * 8 } else { term };
        let loans = Vec::from_iter(inodes.into_iter().filter_map(|it| it.into_loan(lender, until)));
        let is_lent = loans.first().is_some_and(|(first, _)| *first == ino);
        let mut begun = Vec::new();
        {
            let mut state = self.ctx.state.lock();
            for (ino, loan) in loans {
                let is_locked = self.ctx.locks.granted(ino.lock(), Mode::Shared).is_some();
                if !is_locked && state.borrowed.insert(request, ino, loan) {
                    begun.push(ino);
                }
            }
        }
        if !begun.is_empty() {
            let weak = self.weak_self.clone();
            let expiry =
                self.ctx.world.clock.sleep(until.since(self.ctx.world.clock.now() + GRACE));
            self.ctx.world.spawn("loan term", async move {
                expiry.await;
                let Some(this) = weak.upgrade() else { return };
                {
                    let state = this.ctx.state.lock();
                    begun
                        .retain(|ino| state.borrowed.get(*ino).is_some_and(|it| it.until == until));
                }
                this.start_ending_loans(&begun);
            });
        }
        Some(if is_lent { Answer::Lent } else { Answer::Refused })
    }

    /// Ends the loans in both directions, after a handover has ruled out new ones. Afterwards no
    /// other mount relies on this session, and no sync depends on another one.
    pub(crate) async fn end_all_loans(&self) -> Result<(), Error> {
        // Recalls that wait for a silent borrower are urgent now.
        self.ctx.signals.state_changed.notify_waiters();
        drop(self.page_drops.write().await);
        let lent = self.ctx.state.lock().lent.inodes_in(..);
        self.recall(&lent).await?;
        while self.ctx.state.lock().borrowed.has_requests() {
            self.ctx.world.clock.sleep(RETRY_PAUSE).await;
        }
        let borrowed = self.ctx.state.lock().borrowed.inodes();
        self.end_loans(&borrowed).await?;
        self.commit_lenders().await?;
        self.ctx.wait_until(|state| !state.lent.has_unanswered()).await
    }

    /// Waits until the current loans of `inodes` have ended.
    pub(in crate::sharing) async fn end_loans(&self, inodes: &[InodeNo]) -> Result<(), Error> {
        self.start_ending_loans(inodes);
        self.ctx
            .wait_until(|state| {
                let is_ending =
                    |ino| state.borrowed.get(ino).is_some_and(|it| it.phase != Phase::Active);
                !inodes.iter().copied().any(is_ending)
            })
            .await
    }

    fn start_ending_loans(&self, inodes: &[InodeNo]) {
        let mut open = Vec::new();
        let mut closed = Vec::new();
        {
            let mut state = self.ctx.state.lock();
            for &ino in inodes {
                if state.borrowed.get(ino).is_none_or(|loan| loan.phase != Phase::Active) {
                    continue;
                }
                let is_open = state.open_files.is_open(ino);
                let gate = is_open.then(|| state.gates.open(Span::one(ino.lock()), None));
                state.borrowed.begin_end(ino, gate);
                match gate {
                    Some(gate) => open.push((ino, gate)),
                    None => closed.push(ino),
                }
            }
        }
        if let Some(this) = self.weak_self.upgrade().filter(|_| open.len() + closed.len() > 0) {
            self.ctx.world.spawn("end loans", async move {
                let mut ending = Vec::new();
                for (ino, gate) in open {
                    ending.push(this.end_loan_of_open_file(ino, gate));
                }
                join(join_all(ending), this.end_loans_of_closed_files(closed)).await;
            });
        }
    }

    async fn end_loans_of_closed_files(&self, inodes: Vec<InodeNo>) {
        let kernel =
            self.ctx.kernel.read().clone().filter(|_| !self.ctx.state.lock().status.is_closing());
        if let Some(kernel) = kernel {
            let referenced = {
                let state = self.ctx.state.lock();
                let is_referenced = |ino: &InodeNo| state.open_files.is_referenced(*ino);
                inodes.iter().copied().filter(is_referenced).collect()
            };
            self.invalidator.invalidate_inodes(&*kernel, referenced).await;
        }
        let mut state = self.ctx.state.lock();
        inodes.into_iter().for_each(|ino| state.borrowed.remove(ino));
        self.ctx.signals.state_changed.notify_waiters();
    }

    /// Follows the steps of a revocation: the lender may free the file once the loan has ended.
    async fn end_loan_of_open_file(&self, ino: InodeNo, gate: GateId) {
        let span = Span::one(ino.lock());
        let invalidate = async {
            if !self.ctx.state.lock().status.is_closing() {
                self.invalidator.invalidate_and_close_gate(span, gate, false).await;
            }
            self.ctx.state.lock().gates.advance(gate, Stage::Closed);
        };
        join(invalidate, self.open_locks.acquire(span)).await;
        {
            let mut state = self.ctx.state.lock();
            state.gates.remove(gate);
            state.borrowed.remove(ino);
        }
        self.ctx.signals.state_changed.notify_waiters();
        // The last close may have come before the lock.
        self.open_locks.give_up(ino, false);
    }

    /// Makes the names durable that this mount has seen through loans. The path of a synced file
    /// may depend on another mount's rename.
    pub(crate) async fn commit_lenders(&self) -> Result<(), Error> {
        let lenders = self.ctx.state.lock().borrowed.uncommitted_lenders();
        let commit = |(lender, sequence)| self.commit_lender(lender, sequence, Urgency::Awaited);
        try_join_all(lenders.into_iter().map(commit)).await.map(drop)
    }

    /// Makes former lenders commit in the background. A later sync then does not depend on them.
    pub(crate) fn commit_former_lenders(&self) {
        let due = self.ctx.state.lock().borrowed.tick();
        for (lender, sequence) in due {
            let Some(this) = self.weak_self.upgrade() else { return };
            // This fails only if the mount has stopped.
            self.ctx.world.spawn("commit lender", async move {
                drop(this.commit_lender(lender, sequence, Urgency::Background).await);
            });
        }
    }

    async fn commit_lender(
        &self,
        lender: SessionId,
        sequence: u64,
        urgency: Urgency,
    ) -> Result<(), Error> {
        if !Bug::LenderNotCommitted.is_enabled()
            && self
                .call_until_answered(lender, Body::Commit(()), urgency, || Ok(()))
                .await?
                .is_none()
        {
            // The lender is dead, and what it lost must not be visible after the sync.
            let lost = self.ctx.state.lock().borrowed.on_lender_ended(lender);
            self.end_loans(&lost).await?;
        }
        self.ctx.state.lock().borrowed.on_committed(lender, sequence);
        Ok(())
    }
}
