//! The transaction driver: runs an attempt, provides what it lacked, and retries.
//!
//! An attempt runs under the state mutex and never waits. An operation whose objects are cached and
//! locked therefore completes at its first poll, and a miss runs the same code with waits in
//! between. Every wait has a deadline.

mod loans;
mod quota;

use std::{collections::BTreeMap, future::Future};

use futures_util::future::BoxFuture;
use lockservice::{Mode, Name, Pin, Span};
use metrics::waits::Cause;
use world::Time;

use crate::{
    cache::load::CacheAs,
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    txn::{
        Access, Found, Need, RecalledUsage, Stop, Tx, cancel::check_cancelled, loans::Borrowing,
        wait::WriteBackPause,
    },
};

/// What a timeout error names as the cause of the wait.
const DISK: &str = "the virtual disk";
const LOCK_HOLDER: &str = "a lock holder";

/// After this many attempts, an operation pins every lock that it uses.
const PIN_ALL_AFTER: u32 = 2;

/// What an operation keeps between attempts.
#[derive(Default)]
struct RetryState<'a> {
    /// Set at the first wait.
    deadline: Option<Time>,
    attempts: u32,
    /// The locks that the last attempt asked for.
    used: Vec<(Name, Mode)>,
    /// The locks to pin.
    wanted: BTreeMap<Name, Mode>,
    /// A pinned lock is not revoked until the pin is dropped.
    pins: BTreeMap<Name, (Mode, Pin)>,
    /// The operation has prefetched locks. It does so at most once.
    has_prefetched: bool,
    /// The throttle has admitted this write.
    admitted: bool,
    /// The operation has waited for a read from the disk.
    is_cache_miss: bool,
    recalled: Option<Box<RecalledUsage>>,
    /// Set at the first [`Need::QuotaReclaim`].
    reclaim_deadline: Option<Time>,
    pause: Option<WriteBackPause<'a>>,
    loans: loans::LoanRetry<'a>,
}

impl Fs {
    /// Runs an operation to completion. `op` is called repeatedly, each time from the start, until
    /// it lacks nothing.
    pub(crate) async fn run<T: Send>(
        &self,
        mut op: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send,
    ) -> Result<T, Error> {
        self.drive(Access::Operation, false, &mut op).await
    }

    /// As [`Fs::run`], for reads and writes of files, which pass gates that are still open.
    pub(crate) async fn run_io<T: Send>(
        &self,
        mut op: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send,
    ) -> Result<T, Error> {
        self.drive(Access::Io, false, &mut op).await
    }

    /// As [`Fs::run`], for a transaction of any kind.
    pub(crate) async fn run_as<T: Send>(
        &self,
        access: Access,
        mut op: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send,
    ) -> Result<T, Error> {
        self.drive(access, false, &mut op).await
    }

    /// As [`Fs::run_as`], for an operation that changes nothing and may therefore use loans. The
    /// operation must not assume that an inode which it has read is in the cache.
    pub(crate) async fn run_reading<T: Send>(
        &self,
        access: Access,
        mut op: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send,
    ) -> Result<T, Error> {
        self.drive(access, self.uses_loans(), &mut op).await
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
        let mut retry =
            RetryState { loans: loans::LoanRetry::new(may_borrow), ..Default::default() };
        loop {
            retry.attempts += u32::from(!matches!(need, Need::Loan(..) | Need::LoanEnded(_)));
            let (cause, file) = cause_of(&need);
            retry.is_cache_miss |= cause == Cause::Read;
            let timer = self.time_wait(cause, file);
            self.provide(need, access, &mut retry).await?;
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
        if matches!(access, Access::Operation | Access::Io) {
            check_cancelled()?;
        }
        let mut guard = self.state.lock();
        let state = &mut *guard;
        state.status.check()?;
        if state.status.is_closing() && matches!(access, Access::Operation | Access::Io) {
            return Err(Error::Closed);
        }
        // Waiting writers go first when there is room again.
        self.admit_writers(state);
        let mut tx = Tx::new(self, state, access);
        tx.borrowing = borrowing;
        tx.admitted = retry.as_ref().is_some_and(|retry| retry.admitted);
        tx.recalled = retry.as_ref().and_then(|retry| retry.recalled.clone());
        match op(&mut tx).and_then(|result| tx.charge_space().map(|()| result)) {
            Ok(result) => {
                tx.apply();
                state.counters.operations += 1;
                state.counters.cache_misses += u64::from(retry.is_some_and(|it| it.is_cache_miss));
                state.evict(self.config.cache_bytes);
                self.signal_due_work(state);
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

    /// Waits until `need` is met, or the operation's deadline has passed.
    async fn provide<'a>(
        &'a self,
        need: Need,
        access: Access,
        retry: &mut RetryState<'a>,
    ) -> Result<(), Error> {
        let deadline = *retry.deadline.get_or_insert_with(|| self.new_deadline());
        match need {
            Need::Lock(name, mode) => {
                self.prefetch_open_file_locks((name, mode), access, retry, deadline).await;
                self.with_deadline(deadline, LOCK_HOLDER, self.lock(retry, name, mode)).await
            }
            Need::Entry(found, mode) => self.lock_entry((found, mode), retry, deadline).await,
            Need::Loan(ino, want, entry) => self.provide_loan((ino, want, entry), retry).await,
            Need::LoanEnded(ino) => self.provide_loan_end(ino, retry, deadline).await,
            Need::Recall(ino) => self.provide_recall(ino, retry, deadline).await,
            Need::IoResumed(name) => {
                let resumed = self.wait_until(move |state| !state.gates.is_io_paused(name));
                self.with_deadline(deadline, "the kernel", resumed).await
            }
            Need::Inode(ino) => {
                self.with_deadline(deadline, DISK, self.load_inode_with_prefetch(ino, access)).await
            }
            Need::Page(at, lock, kind) => {
                let load = self.load_page_with_prefetch(at, lock, kind, access);
                self.with_deadline(deadline, DISK, load).await
            }
            Need::Data(ino, first, count) => {
                self.prefetch_small_files(ino);
                let load = self.load_data(ino, first..first + count, CacheAs::Pages);
                self.with_deadline(deadline, DISK, load).await
            }
            Need::Idle(ino) => self.await_idle(ino, retry).await,
            Need::WrittenBack(ino) => {
                self.await_write_back(retry, "a write-back", self.write_for_commit_boxed(ino)).await
            }
            Need::Admission => {
                // A revocation need not wait for the throttle: the admission outlasts the lock.
                retry.pins.clear();
                retry.admitted = true;
                self.await_write_back(retry, "a write-back", self.wait_for_admission()).await
            }
            Need::MetadataMemory => {
                // The commit may wait for write-backs, and those may wait for pinned locks.
                retry.pins.clear();
                self.await_write_back(retry, "the journal", self.reduce_dirty_metadata()).await
            }
            Need::DataCredit(bytes) => {
                self.with_deadline(deadline, DISK, self.obtain_data_credit(bytes)).await
            }
            Need::MetadataCredit(bytes) => {
                self.with_deadline(deadline, DISK, self.obtain_metadata_credit(bytes)).await
            }
            Need::Commit => {
                self.await_write_back(retry, "the journal", self.commit_journal()).await
            }
            Need::Journal => {
                self.with_deadline(deadline, "a journal", self.upgrade_to_writable()).await
            }
            Need::Barrier => {
                // The flush of another mount may wait for a pinned lock.
                retry.pins.clear();
                self.await_write_back(retry, "a snapshot", self.acquire_barrier()).await
            }
            Need::InodeSegment => {
                // To find out whether a segment is free, the clerk releases its shared locks there.
                // That waits for pins, including those of this operation.
                retry.pins.clear();
                self.with_deadline(deadline, "the lock service", self.take_inode_segment()).await
            }
            Need::SpaceSegment => {
                retry.pins.clear();
                self.with_deadline(deadline, "the lock service", self.take_space_segment()).await
            }
            Need::QuotaUsage(quota) => self.recall_usage(quota, retry, deadline).await,
            Need::QuotaReclaim => self.pause_for_reclaim(retry).await,
        }
    }

    /// Locks an entry. Once per operation, also takes the locks of the entries that the program will
    /// use next.
    async fn lock_entry(
        &self,
        (found, mode): (Found, Mode),
        retry: &mut RetryState<'_>,
        deadline: Time,
    ) -> Result<(), Error> {
        if !std::mem::replace(&mut retry.has_prefetched, true) {
            // Waiting for many locks while holding some could deadlock.
            retry.pins.clear();
            let _ = self.world.until(deadline, self.prefetch_entry_locks(found, mode)).await;
        }
        self.with_deadline(deadline, LOCK_HOLDER, self.lock(retry, found.ino.lock(), mode)).await
    }

    /// Once per operation, takes the locks of the open files that the program will use next.
    async fn prefetch_open_file_locks(
        &self,
        (name, mode): (Name, Mode),
        access: Access,
        retry: &mut RetryState<'_>,
        deadline: Time,
    ) {
        if !retry.has_prefetched
            && let Some(files) = self.open_files_to_lock(name, mode, access)
        {
            retry.has_prefetched = true;
            // Waiting for many locks while holding some could deadlock.
            retry.pins.clear();
            let _ = self.world.until(deadline, self.lock_together(&files, mode)).await;
        }
    }

    /// Boxed, because [`Fs::write_for_commit`] runs a transaction of its own.
    fn write_for_commit_boxed(&self, ino: InodeNo) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.write_for_commit(ino))
    }

    /// Waits until `ino` is not busy. No background job for it starts before the operation ends.
    async fn await_idle<'a>(
        &'a self,
        ino: InodeNo,
        retry: &mut RetryState<'a>,
    ) -> Result<(), Error> {
        retry.pause = Some(self.pause_write_back(&[ino]));
        let idle = self.wait_until(|state| !state.cache.is_busy(ino));
        self.await_write_back(retry, "a write-back", idle).await
    }

    /// Waits for `work` under the operation's deadline, which the progress of write-back extends.
    async fn await_write_back(
        &self,
        retry: &mut RetryState<'_>,
        waiting_for: &'static str,
        work: impl Future<Output = Result<(), Error>> + Send,
    ) -> Result<(), Error> {
        let deadline = retry.deadline.get_or_insert_with(|| self.new_deadline());
        self.while_progressing(deadline, waiting_for, work).await
    }

    /// Pins `name`, and the other locks that the operation is known to need, in name order.
    async fn lock(&self, retry: &mut RetryState<'_>, name: Name, mode: Mode) -> Result<(), Error> {
        if retry.attempts > PIN_ALL_AFTER {
            for (used, held_mode) in std::mem::take(&mut retry.used) {
                let wanted = retry.wanted.entry(used).or_insert(held_mode);
                *wanted = held_mode.max(*wanted);
            }
        }
        let wanted = retry.wanted.entry(name).or_insert(mode);
        *wanted = mode.max(*wanted);
        let needs_upgrade = retry.pins.iter().any(|(pinned, (held_mode, _))| {
            retry.wanted.get(pinned).is_some_and(|wanted| wanted > held_mode)
        });
        let first_missing =
            retry.wanted.keys().find(|wanted| !retry.pins.contains_key(wanted)).copied();
        let is_out_of_order = retry.pins.keys().next_back() > first_missing.as_ref();
        if needs_upgrade || is_out_of_order {
            // To avoid deadlock, a waiter holds only locks that sort before the one it waits for.
            retry.pins.clear();
        }
        let missing: Vec<(Name, Mode)> = retry
            .wanted
            .iter()
            .filter(|(name, _)| !retry.pins.contains_key(name))
            .map(|(name, mode)| (*name, *mode))
            .collect();
        for (name, mode) in missing {
            let pin = self.acquire(Span::one(name), mode).await?;
            retry.pins.insert(name, (mode, pin));
        }
        Ok(())
    }

    /// Waits until all of `span` is held in `mode`, then lifts the gates that finished revocations
    /// left there. Gates outside `span` stay, even under the same grant: those locks may still be
    /// in the process of being released, and two mounts could then change one object.
    pub(crate) async fn acquire(&self, span: Span, mode: Mode) -> Result<Pin, Error> {
        let pin = self.locks.acquire(span, span, mode).await?;
        self.state.lock().gates.lift(span, pin.held.mode);
        Ok(pin)
    }

    /// As [`Fs::acquire`] in exclusive mode, but returns `None` instead of waiting for other
    /// holders.
    pub(crate) async fn try_acquire(&self, span: Span) -> Result<Option<Pin>, Error> {
        let pin = self.locks.try_acquire(span, Mode::Exclusive).await?;
        if let Some(pin) = &pin {
            self.state.lock().gates.lift(span, pin.held.mode);
        }
        Ok(pin)
    }

    /// The time until which a reply that was computed under the current locks may be cached.
    pub(crate) fn valid_until(&self) -> Time {
        self.locks.valid_until().min(self.world.clock.now() + self.config.keep_at_most)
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
        Need::Inode(_) | Need::Page(..) | Need::Data(..) => (Cause::Read, None),
        Need::Idle(_) | Need::WrittenBack(_) | Need::Admission => (Cause::WriteBack, None),
        Need::MetadataMemory | Need::Commit | Need::Journal => (Cause::Journal, None),
        Need::QuotaUsage(_) | Need::QuotaReclaim => (Cause::Space, None),
        Need::DataCredit(_) | Need::MetadataCredit(_) | Need::InodeSegment | Need::SpaceSegment => {
            (Cause::Space, None)
        }
    }
}
