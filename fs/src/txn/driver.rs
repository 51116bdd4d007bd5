//! The transaction driver: runs an attempt, provides what it lacked, and retries.
//!
//! An attempt runs under the state mutex and never waits. An operation whose objects are cached and
//! locked therefore completes at its first poll, and a miss runs the same code with waits in
//! between. Every wait has a deadline.

use std::sync::{Arc, Weak};

use lockservice::Mode;
use metrics::waits::Cause;

use crate::{
    context::Context,
    error::Error,
    layout::geometry::InodeNo,
    txn::{
        Access, Need, Stop, Tx,
        cancel::check_cancelled,
        loans::{Borrowing, LoanPolicy},
        retry::{LoanRetry, Provider, RetryState},
    },
};

/// Runs the transactions of a mount.
pub(crate) struct Driver {
    ctx: Arc<Context>,
    provider: Weak<dyn Provider>,
    loan_policy: Arc<dyn LoanPolicy>,
}

impl Driver {
    pub(crate) fn new(
        ctx: &Arc<Context>,
        provider: Weak<dyn Provider>,
        loan_policy: Arc<dyn LoanPolicy>,
    ) -> Arc<Self> {
        Arc::new(Self { ctx: Arc::clone(ctx), provider, loan_policy })
    }

    /// Runs an operation to completion. `op` is called repeatedly, each time from the start, until
    /// it lacks nothing.
    pub(crate) async fn run<T: Send>(
        &self,
        mut op: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send,
    ) -> Result<T, Error> {
        self.drive(Access::Operation, false, &mut op).await
    }

    /// As [`Self::run`], for reads and writes of files, which pass gates that are still open.
    pub(crate) async fn run_io<T: Send>(
        &self,
        mut op: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send,
    ) -> Result<T, Error> {
        self.drive(Access::Io, false, &mut op).await
    }

    /// As [`Self::run`], for a transaction of any kind.
    pub(crate) async fn run_as<T: Send>(
        &self,
        access: Access,
        mut op: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send,
    ) -> Result<T, Error> {
        self.drive(access, false, &mut op).await
    }

    /// As [`Self::run_as`], for an operation that changes nothing and may therefore use loans. The
    /// operation must not assume that an inode which it has read is in the cache.
    pub(crate) async fn run_reading<T: Send>(
        &self,
        access: Access,
        mut op: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send,
    ) -> Result<T, Error> {
        self.drive(access, self.loan_policy.uses_loans(), &mut op).await
    }

    async fn drive<T: Send>(
        &self,
        access: Access,
        may_borrow: bool,
        op: &mut (impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send),
    ) -> Result<T, Error> {
        match self.attempt(access, may_borrow.then(Borrowing::default), op, None)? {
            Ok(result) => Ok(result),
            // Boxed, so that the future of a cache hit does not carry the state that a miss needs.
            Err(need) => Box::pin(self.retry_until_done(access, may_borrow, op, need)).await,
        }
    }

    async fn retry_until_done<T: Send>(
        &self,
        access: Access,
        may_borrow: bool,
        op: &mut (impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send),
        mut need: Need,
    ) -> Result<T, Error> {
        let provider = self.provider.upgrade().ok_or(Error::Closed)?;
        let mut retry = RetryState { loans: LoanRetry::new(may_borrow), ..Default::default() };
        loop {
            retry.attempts += u32::from(!matches!(need, Need::Loan(..) | Need::LoanEnded(_)));
            let (cause, file) = cause_of(&need);
            retry.is_cache_miss |= cause == Cause::Read;
            let timer = self.ctx.time_wait(cause, file);
            provider.provide(need, access, &mut retry).await?;
            drop(timer);
            match self.attempt(access, retry.loans.borrowing.clone(), op, Some(&mut retry))? {
                Ok(result) => return Ok(result),
                Err(missing) => need = missing,
            }
        }
    }

    fn attempt<T>(
        &self,
        access: Access,
        borrowing: Option<Borrowing>,
        op: &mut impl FnMut(&mut Tx<'_>) -> Result<T, Stop>,
        retry: Option<&mut RetryState<'_>>,
    ) -> Result<Result<T, Need>, Error> {
        let is_call = matches!(access, Access::Operation | Access::Io);
        if is_call {
            check_cancelled()?;
        }
        let mut guard = self.ctx.state.lock();
        let state = &mut *guard;
        state.status.check()?;
        if state.status.is_closing() && is_call {
            return Err(Error::Closed);
        }
        // Waiting writers go first when there is room again.
        self.ctx.admit_writers(state);
        let earlier_change = state.journal.last_change();
        let mut tx = Tx::new(&self.ctx, state, access);
        if is_call {
            tx.expected = super::guard::expected(&self.ctx);
        }
        tx.borrowing = borrowing;
        tx.loan_policy = Some(&*self.loan_policy);
        tx.admitted = retry.as_ref().is_some_and(|retry| retry.admitted);
        tx.recalled = retry.as_ref().and_then(|retry| retry.recalled.clone());
        match op(&mut tx).and_then(|result| tx.charge_space().map(|()| result)) {
            Ok(result) => {
                tx.apply();
                if is_call && state.journal.last_change() != earlier_change {
                    state.last_change = self.ctx.world.clock.now();
                }
                state.counters.operations += 1;
                state.counters.cache_misses += u64::from(retry.is_some_and(|it| it.is_cache_miss));
                state.evict(self.ctx.cache_capacity());
                self.ctx.signal_due_work(state);
                Ok(Ok(result))
            }
            Err(Stop::Fail(error)) => Err(error),
            Err(Stop::Need(need)) => {
                if let Some(retry) = retry {
                    retry.used = std::mem::take(&mut tx.used_locks);
                }
                state.counters.waits += 1;
                Ok(Err(need))
            }
        }
    }

    /// Acquires the shared lock of `ino`, which makes any other mount flush its changes to the
    /// inode.
    pub(crate) async fn acquire_shared(&self, ino: InodeNo) -> Result<(), Error> {
        self.run_io(|tx| tx.hold(ino.lock(), Mode::Shared)).await
    }
}

/// How the wait for `need` is reported, and the file whose lock it awaits.
fn cause_of(need: &Need) -> (Cause, Option<InodeNo>) {
    match need {
        Need::Lock(name, _) => (Cause::Lock, InodeNo::of_lock(*name)),
        Need::Entry(found, _) => (Cause::Lock, Some(found.ino)),
        Need::Loan(ino, ..) | Need::LoanEnded(ino) | Need::Recall(ino) => (Cause::Lock, Some(*ino)),
        Need::Barrier => (Cause::Lock, None),
        Need::IoResumed(_) => (Cause::Kernel, None),
        Need::Inode(_) | Need::Page(..) | Need::Path(..) | Need::Data(..) => (Cause::Read, None),
        Need::Idle(_) | Need::WrittenBack(_) | Need::ClosedFilesWrittenBack | Need::Admission => {
            (Cause::WriteBack, None)
        }
        Need::MetadataMemory | Need::Commit | Need::Journal => (Cause::Journal, None),
        Need::QuotaUsage(_) | Need::QuotaReclaim | Need::CopyCredit(_) => (Cause::Space, None),
        Need::DataCredit(_)
        | Need::OverwriteCredit(..)
        | Need::MetadataCredit(_)
        | Need::InodeSegment
        | Need::SpaceSegment => (Cause::Space, None),
    }
}
