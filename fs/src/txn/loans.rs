//! How a transaction uses loans. Only an operation that changes nothing may read from them.

use blockstore::Offset;
use bytes::Bytes;
use lockservice::{Mode, Name};
use world::Time;

use crate::{
    bug::Bug,
    cache::state::entry::Content,
    layout::geometry::InodeNo,
    sharing::state::loans::{
        Want,
        borrowed::{Loan, Phase},
    },
    state::State,
    txn::{Access, Need, Stop, Tx},
};

/// Decides when a transaction asks for a loan instead of a lock.
pub(crate) trait LoanPolicy: Send + Sync {
    /// Whether the mount gives and takes loans at all.
    fn uses_loans(&self) -> bool;

    /// Whether a reader that cannot use the shared lock of `ino` now should ask for a loan.
    fn should_borrow(&self, state: &State, ino: InodeNo) -> bool;
}

/// The use of loans by one attempt.
#[derive(Clone, Default)]
pub(crate) struct Borrowing {
    /// The inodes for which the operation needs the lock, because a request for a loan failed.
    pub refused: Vec<InodeNo>,
    /// What the attempt is about to read.
    want: Option<(InodeNo, Want)>,
    /// The earliest end of the loans that the attempt has used.
    until: Option<Time>,
}

impl Tx<'_> {
    /// Announces what the attempt reads of `ino` next, so that one request can bring all of it.
    pub(crate) const fn will_read(&mut self, ino: InodeNo, want: Want) {
        if let Some(borrowing) = &mut self.borrowing {
            borrowing.want = Some((ino, want));
        }
    }

    /// Limits the lifetime of a reply to that of the loans behind it.
    pub(crate) fn limit_to_loans(&self, valid_until: Time) -> Time {
        let until = self.borrowing.as_ref().and_then(|borrowing| borrowing.until);
        until.map_or(valid_until, |until| until.min(valid_until))
    }

    /// The loan of `ino`. Valid once [`Tx::hold`] has succeeded.
    pub(crate) fn loan(&self, ino: InodeNo) -> Option<&Loan> {
        self.state.borrowed.get(ino)
    }

    /// Whether a loan keeps the attempt from using the lock `name` in `mode`. Write-back passes a
    /// lent inode, because it changes nothing that a borrower shows.
    pub(super) fn is_blocked_by_loan(&self, name: Name, mode: Mode) -> bool {
        InodeNo::of_lock(name).is_some_and(|ino| {
            self.loan(ino).is_some()
                || (mode == Mode::Exclusive
                    && matches!(self.access, Access::Operation | Access::Io)
                    && self.state.lent.contains(ino)
                    && !Bug::ChangeWhileLent.is_enabled())
        })
    }

    /// Handles a use of `name` that its lock does not allow now. Succeeds if a loan allows the use,
    /// and returns `None` if the attempt must wait for the lock.
    pub(super) fn hold_by_loan(&mut self, name: Name, mode: Mode) -> Option<Result<(), Need>> {
        let ino = InodeNo::of_lock(name)?;
        let may_borrow = mode == Mode::Shared
            && self.borrowing.as_ref().is_some_and(|it| !it.refused.contains(&ino));
        let Some(loan) = self.loan(ino) else {
            if mode == Mode::Exclusive && self.state.lent.contains(ino) {
                return Some(Err(Need::Recall(ino)));
            }
            let is_likely = || self.loan_policy.is_some_and(|it| it.should_borrow(self.state, ino));
            return (may_borrow && is_likely()).then(|| Err(self.need_loan(ino)));
        };
        if self.borrowing.is_none() && Bug::ChangeUnderLoan.is_enabled() {
            return Some(Ok(()));
        }
        let is_open = match loan.phase {
            Phase::Active => true,
            Phase::Ending(gate) => {
                self.access == Access::Io && gate.is_some_and(|it| self.state.gates.is_open(it))
            }
        };
        let until = loan.until.min(self.ctx.locks.valid_until());
        if !may_borrow || !is_open || self.ctx.world.clock.now() >= until {
            return Some(Err(Need::LoanEnded(ino)));
        }
        let earliest = &mut self.borrowing.as_mut()?.until;
        *earliest = Some(earliest.map_or(until, |earliest| earliest.min(until)));
        Some(Ok(()))
    }

    /// The request that brings what the attempt lacks of `ino`.
    fn need_loan(&self, ino: InodeNo) -> Need {
        let want = self.borrowing.as_ref().and_then(|borrowing| borrowing.want);
        let want = want.filter(|(of, _)| *of == ino).map_or(Want::Inode, |(_, want)| want);
        let entry = self.last_found.filter(|it| it.ino == ino && self.loan(it.dir).is_some());
        Need::Loan(ino, want, entry)
    }

    /// The page at `at` in the loan of `ino`.
    pub(super) fn borrowed_page(&self, ino: InodeNo, at: Offset) -> Result<&Content, Stop> {
        let page = self.loan(ino).and_then(|loan| loan.pages.get(&at));
        page.ok_or_else(|| self.need_loan(ino).into())
    }

    /// Reads from the loan of `ino`.
    pub(crate) fn borrowed_data(&self, ino: InodeNo, at: u64, length: u64) -> Result<Bytes, Stop> {
        let bytes = self.loan(ino).and_then(|loan| loan.read(at, length));
        bytes.ok_or_else(|| self.need_loan(ino).into())
    }
}
