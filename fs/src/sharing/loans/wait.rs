//! The waits of an operation for loans and recalls.

use world::Time;

use crate::{
    context::outage::LOCK_HOLDER,
    error::Error,
    layout::geometry::InodeNo,
    sharing::{Sharing, loans::borrow::Answer, policy::Policy, state::loans::Want},
    txn::{
        Found,
        retry::{NoLoans, RetryState},
    },
};

impl Sharing {
    /// Asks for a loan of `ino`. If there is none, the next attempt waits for the lock.
    pub(crate) async fn provide_loan(
        &self,
        ino: InodeNo,
        want: Want,
        entry: Option<Found>,
        retry: &mut RetryState<'_>,
    ) -> Result<(), Error> {
        let retry = &mut retry.loans;
        retry.requests += 1;
        // The lender of the directory can send the entries that follow as well.
        let (target, want) = match entry.filter(|_| !retry.has_asked_directory) {
            Some(found) => (found.dir, Want::Entries { from: found.hash, count: 1, inodes: 1 }),
            None => (ino, want),
        };
        retry.has_asked_directory |= matches!(want, Want::Entries { inodes: 1.., .. });
        let may_ask = Policy::may_request_loan(retry.requests);
        let answer = if may_ask { self.borrow(target, want).await } else { None };
        match (answer, &mut retry.borrowing) {
            (None, borrowing) => *borrowing = None,
            (Some(answer), Some(borrowing)) if answer != Answer::Lent && target == ino => {
                borrowing.refused.push(ino);
            }
            (Some(_), _) => {}
        }
        Ok(())
    }

    /// Waits until this mount has no loan of `ino`.
    pub(crate) async fn provide_loan_end(
        &self,
        ino: InodeNo,
        retry: &mut RetryState<'_>,
        deadline: Time,
    ) -> Result<(), Error> {
        // The end of a loan may wait for the recovery of its lender.
        retry.pins.clear();
        self.ctx.with_deadline(deadline, LOCK_HOLDER, self.end_loans(&[ino])).await
    }

    /// Waits until `ino` is not lent.
    pub(crate) async fn provide_recall<'a>(
        &'a self,
        ino: InodeNo,
        retry: &mut RetryState<'a>,
        deadline: Time,
    ) -> Result<(), Error> {
        retry.loans.recalled.push(NoLoans::new(&self.ctx, ino));
        self.ctx.with_deadline(deadline, LOCK_HOLDER, self.recall(&[ino])).await
    }
}
