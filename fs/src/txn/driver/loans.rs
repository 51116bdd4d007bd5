//! The waits of an operation for loans and recalls.

use world::Time;

use super::{LOCK_HOLDER, RetryState};
use crate::{
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    state::loans::Want,
    txn::{Found, loans::Borrowing},
};

/// After this many requests, an operation takes locks instead. Those can be pinned, whereas a loan
/// may be recalled before the next attempt.
const MAX_REQUESTS: u32 = 4;

/// What an operation keeps about loans between attempts.
#[derive(Default)]
pub(super) struct LoanRetry<'a> {
    /// `None` if the operation needs locks.
    pub borrowing: Option<Borrowing>,
    requests: u32,
    /// The operation has asked the lender of a directory for an inode in it.
    has_asked_directory: bool,
    recalled: Vec<NoLoans<'a>>,
}

impl LoanRetry<'_> {
    pub(super) fn new(may_borrow: bool) -> Self {
        Self { borrowing: may_borrow.then(Borrowing::default), ..Self::default() }
    }
}

/// Keeps an inode from being lent again until the operation that recalled it has ended.
struct NoLoans<'a>(&'a Fs, InodeNo);

impl Drop for NoLoans<'_> {
    fn drop(&mut self) {
        self.0.state.lock().lent.remove_writer(self.1);
    }
}

impl Fs {
    /// Asks for a loan of `ino`. If there is none, the next attempt waits for the lock.
    pub(super) async fn provide_loan(
        &self,
        (ino, want, entry): (InodeNo, Want, Option<Found>),
        retry: &mut RetryState<'_>,
    ) -> Result<(), Error> {
        let retry = &mut retry.loans;
        retry.requests += 1;
        // The lender of the directory can send the entries that follow as well.
        let request = match entry.filter(|_| !retry.has_asked_directory) {
            Some(found) => (found.dir, Want::Entries { from: found.hash, count: 1, inodes: 1 }),
            None => (ino, want),
        };
        retry.has_asked_directory |= matches!(request.1, Want::Entries { inodes: 1.., .. });
        let is_lent = if retry.requests > MAX_REQUESTS { None } else { self.borrow(request).await };
        match (is_lent, &mut retry.borrowing) {
            (None, borrowing) => *borrowing = None,
            (Some(false), Some(borrowing)) if request.0 == ino => borrowing.refused.push(ino),
            (Some(_), _) => {}
        }
        Ok(())
    }

    /// Waits until this mount has no loan of `ino`.
    pub(super) async fn provide_loan_end(
        &self,
        ino: InodeNo,
        retry: &mut RetryState<'_>,
        deadline: Time,
    ) -> Result<(), Error> {
        // The end of a loan may wait for the recovery of its lender.
        retry.pins.clear();
        self.with_deadline(deadline, LOCK_HOLDER, self.end_loans(&[ino])).await
    }

    /// Waits until `ino` is not lent.
    pub(super) async fn provide_recall<'a>(
        &'a self,
        ino: InodeNo,
        retry: &mut RetryState<'a>,
        deadline: Time,
    ) -> Result<(), Error> {
        self.state.lock().lent.add_writer(ino);
        retry.loans.recalled.push(NoLoans(self, ino));
        self.with_deadline(deadline, LOCK_HOLDER, self.recall(&[ino])).await
    }
}
