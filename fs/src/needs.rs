//! Provides what an attempt of a transaction lacked. Every wait has a deadline.

pub(crate) mod journal_slot;

use std::{future::Future, sync::Arc};

use futures_util::FutureExt as _;
use lockservice::{Mode, Name, Span};
use world::Time;

use crate::{
    barrier::Barrier,
    cache::load::Loader,
    context::{Context, outage::LOCK_HOLDER},
    error::Error,
    journal::JournalWriter,
    layout::geometry::InodeNo,
    needs::journal_slot::JournalSlot,
    prefetch::{Prefetcher, may_prefetch_locks},
    quota::Quotas,
    sharing::Sharing,
    space::alloc::SegmentAllocator,
    space_grant::SpaceGrant,
    txn::{Access, Found, Need, retry::RetryState},
    writeback::Writeback,
};

/// What a timeout error names as the cause of the wait.
const DISK: &str = "the virtual disk";
const LOCK_SERVICE: &str = "the lock service";
const JOURNAL: &str = "the journal";
const WRITE_BACK: &str = "a write-back";
/// After this many attempts, an operation pins every lock that it uses.
const PIN_ALL_AFTER: u32 = 2;

/// Asks the responsible owner for what a transaction lacks.
pub(crate) struct NeedProvider {
    pub ctx: Arc<Context>,
    pub segments: Arc<SegmentAllocator>,
    pub loader: Arc<Loader>,
    pub prefetcher: Arc<Prefetcher>,
    pub journal: Arc<JournalWriter>,
    pub writeback: Arc<Writeback>,
    pub barrier: Arc<Barrier>,
    pub space_grant: Arc<SpaceGrant>,
    pub quotas: Arc<Quotas>,
    pub sharing: Arc<Sharing>,
    pub journal_slot: Arc<JournalSlot>,
}

impl NeedProvider {
    /// Waits until `need` is met, or the operation's deadline has passed.
    pub(crate) async fn provide<'a>(
        &'a self,
        need: Need,
        access: Access,
        retry: &mut RetryState<'a>,
    ) -> Result<(), Error> {
        let ctx = &self.ctx;
        let deadline = *retry.deadline.get_or_insert_with(|| match access {
            Access::Operation | Access::Io => ctx.new_deadline(),
            Access::Plan | Access::Finish => ctx.new_write_back_deadline(),
        });
        if ctx.wait_for_lease(deadline).await? {
            // The attempt saw no lock as held, so it may have lacked nothing else.
            return Ok(());
        }
        if matches!(need, Need::Lock(..) | Need::Entry(..) | Need::Loan(..) | Need::LoanEnded(_)) {
            // The other mount may be waiting for a lock that a guess holds.
            ctx.signals.lock_needed.notify_waiters();
        }
        let may_guess = access == Access::Operation && may_prefetch_locks();
        if may_guess && self.lock_for_change(&need, retry, deadline).await? {
            return Ok(());
        }
        match need {
            Need::Lock(name, mode) => {
                self.prefetch_open_file_locks(name, mode, access, retry, deadline).await;
                self.prefetch_upgrades(name, mode, access, retry, deadline).await;
                ctx.with_deadline(deadline, LOCK_HOLDER, self.lock(retry, name, mode)).await
            }
            Need::Entry(found, mode) => self.lock_entry(found, mode, retry, deadline).await,
            Need::Loan(ino, want, entry) => {
                self.sharing.provide_loan(ino, want, entry, retry).await
            }
            Need::LoanEnded(ino) => self.sharing.provide_loan_end(ino, retry, deadline).await,
            Need::Recall(ino) => self.sharing.provide_recall(ino, retry, deadline).await,
            Need::IoResumed(name) => self.await_io_resumed(name, deadline).await,
            Need::Inode(ino) => {
                let load = self.prefetcher.load_inode_with_prefetch(ino, access);
                ctx.with_deadline(deadline, DISK, load).await
            }
            Need::Page(at, lock, kind) => {
                let load = self.prefetcher.load_page_with_prefetch(at, lock, kind, access);
                ctx.with_deadline(deadline, DISK, load).await
            }
            Need::Path(pages, lock) => {
                ctx.with_deadline(deadline, DISK, self.loader.load_path(&pages, lock, access)).await
            }
            Need::Data(ino, first, count) => {
                let load = self.prefetcher.load_data_with_prefetch(ino, first..first + count);
                ctx.with_deadline(deadline, DISK, load).await
            }
            Need::Idle(ino) => self.await_idle(ino, retry).await,
            Need::WrittenBack(ino) => {
                self.await_write_back(retry, WRITE_BACK, self.writeback.write_for_commit(ino)).await
            }
            Need::ClosedFilesWrittenBack => {
                // These write-backs may wait for a commit, and that for pinned locks.
                retry.pins.clear();
                self.await_write_back(retry, WRITE_BACK, self.writeback.write_closed_files()).await
            }
            Need::Admission => self.await_admission(retry).await,
            Need::MetadataMemory => {
                // The commit may wait for write-backs, and those may wait for pinned locks.
                retry.pins.clear();
                self.await_write_back(retry, JOURNAL, self.journal.reduce_dirty_metadata()).await
            }
            Need::DataCredit(bytes) => {
                let deadline = retry.deadline.insert(deadline);
                let obtain = self.space_grant.obtain_data_credit(bytes, || retry.pins.clear());
                ctx.while_progressing(deadline, DISK, obtain).await
            }
            Need::OverwriteCredit(bytes, at) => {
                let deadline = retry.deadline.insert(deadline);
                let unpin = || retry.pins.clear();
                let obtain = self.space_grant.obtain_overwrite_credit(bytes, at, unpin);
                ctx.while_progressing(deadline, DISK, obtain).await
            }
            Need::MetadataCredit(bytes) => {
                ctx.with_deadline(deadline, DISK, self.space_grant.obtain_metadata_credit(bytes))
                    .await
            }
            Need::CopyCredit(at) => {
                ctx.with_deadline(deadline, DISK, self.space_grant.obtain_copy_credit(at)).await
            }
            Need::Commit => self.await_write_back(retry, JOURNAL, self.journal.commit()).await,
            Need::Journal => {
                ctx.with_deadline(deadline, "a journal", self.journal_slot.upgrade_to_writable())
                    .await
            }
            Need::Barrier => {
                // The flush of another mount may wait for a pinned lock.
                retry.pins.clear();
                self.await_write_back(retry, "a snapshot", self.barrier.acquire()).await
            }
            Need::InodeSegment => {
                // To find out whether a segment is free, the clerk releases its shared locks there.
                // That waits for pins, including those of this operation.
                retry.pins.clear();
                ctx.with_deadline(deadline, LOCK_SERVICE, self.segments.take_inode_segment()).await
            }
            Need::SpaceSegment => {
                retry.pins.clear();
                ctx.with_deadline(deadline, LOCK_SERVICE, self.segments.take_space_segment()).await
            }
            Need::QuotaUsage(quota) => {
                let lock = self.lock(retry, quota.lock(), Mode::Exclusive);
                ctx.with_deadline(deadline, LOCK_HOLDER, lock).await?;
                self.quotas.recall_usage(quota, retry, deadline).await
            }
            Need::QuotaReclaim => self.quotas.pause_for_reclaim(retry).await,
        }
    }

    /// If `need` is that of a reader of a directory, and a change will probably follow, takes the
    /// directory's exclusive lock. Returns whether it did.
    async fn lock_for_change(
        &self,
        need: &Need,
        retry: &mut RetryState<'_>,
        deadline: Time,
    ) -> Result<bool, Error> {
        let missing = match *need {
            Need::Lock(name, Mode::Shared) => InodeNo::of_lock(name),
            Need::Entry(Found { ino, .. }, Mode::Shared) | Need::Loan(ino, ..) => Some(ino),
            _ => None,
        };
        let Some(ino) = missing.filter(|ino| retry.missed.replace(*ino) != Some(*ino)) else {
            return Ok(false);
        };
        let Some(changed) = self.sharing.guess_change(ino) else { return Ok(false) };
        // Waiting for a lock while holding others could deadlock.
        retry.pins.clear();
        let acquire = self.ctx.acquire(Span::one(ino.lock()), Mode::Exclusive);
        let pin = self.ctx.with_deadline(deadline, LOCK_HOLDER, acquire).await?;
        retry.guess = Some(self.sharing.hold_for_change(ino, pin, changed));
        Ok(true)
    }

    /// Once per operation, upgrades the locks of the files that a walk will change next.
    async fn prefetch_upgrades(
        &self,
        name: Name,
        mode: Mode,
        access: Access,
        retry: &mut RetryState<'_>,
        deadline: Time,
    ) {
        // Reads and writes do not wait for a batch, because the kernel has locked their pages.
        if (mode, access) == (Mode::Exclusive, Access::Operation)
            && !retry.has_prefetched
            && let Some(files) = self.prefetcher.files_to_upgrade(name)
        {
            retry.has_prefetched = true;
            // Waiting for many locks while holding some could deadlock.
            retry.pins.clear();
            let prefetch = self.prefetcher.upgrade_together(&files);
            let _ = self.ctx.with_deadline(deadline, LOCK_HOLDER, prefetch).await;
        }
    }

    /// Locks an entry. Once per operation, also takes the locks of the entries that the program will
    /// use next.
    async fn lock_entry(
        &self,
        found: Found,
        mode: Mode,
        retry: &mut RetryState<'_>,
        deadline: Time,
    ) -> Result<(), Error> {
        if !std::mem::replace(&mut retry.has_prefetched, true) {
            // Waiting for many locks while holding some could deadlock.
            retry.pins.clear();
            let prefetch = self.prefetcher.prefetch_entry_locks(found, mode).map(Ok);
            let _ = self.ctx.with_deadline(deadline, LOCK_HOLDER, prefetch).await;
        }
        self.ctx
            .with_deadline(deadline, LOCK_HOLDER, self.lock(retry, found.ino.lock(), mode))
            .await
    }

    /// Once per operation, takes the locks of the open files that the program will use next.
    async fn prefetch_open_file_locks(
        &self,
        name: Name,
        mode: Mode,
        access: Access,
        retry: &mut RetryState<'_>,
        deadline: Time,
    ) {
        if !retry.has_prefetched
            && let Some(files) = self.prefetcher.open_files_to_lock(name, mode, access)
        {
            retry.has_prefetched = true;
            // Waiting for many locks while holding some could deadlock.
            retry.pins.clear();
            let prefetch = self.prefetcher.lock_together(&files, mode).map(Ok);
            let _ = self.ctx.with_deadline(deadline, LOCK_HOLDER, prefetch).await;
        }
    }

    async fn await_io_resumed(&self, name: Name, deadline: Time) -> Result<(), Error> {
        let resumed = self.ctx.wait_until(move |state| !state.gates.is_io_paused(name));
        self.ctx.with_deadline(deadline, "the kernel", resumed).await
    }

    async fn await_admission(&self, retry: &mut RetryState<'_>) -> Result<(), Error> {
        // A revocation need not wait for the throttle: the admission outlasts the lock.
        retry.pins.clear();
        retry.admitted = true;
        self.await_write_back(retry, WRITE_BACK, self.writeback.wait_for_admission()).await
    }

    /// Waits until `ino` is not busy. No background job for it starts before the operation ends.
    async fn await_idle<'a>(
        &'a self,
        ino: InodeNo,
        retry: &mut RetryState<'a>,
    ) -> Result<(), Error> {
        retry.pause = Some(self.ctx.pause_write_back(&[ino]));
        let idle = self.ctx.wait_until(|state| !state.cache.is_busy(ino));
        self.await_write_back(retry, WRITE_BACK, idle).await
    }

    /// Waits for `work` under the operation's deadline, which the progress of write-back extends.
    async fn await_write_back(
        &self,
        retry: &mut RetryState<'_>,
        waiting_for: &'static str,
        work: impl Future<Output = Result<(), Error>> + Send,
    ) -> Result<(), Error> {
        let deadline = retry.deadline.get_or_insert_with(|| self.ctx.new_deadline());
        self.ctx.while_progressing(deadline, waiting_for, work).await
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
            // Behind a revocation, this request would wait for the guess, and the guess for this change.
            if let Some(ino) = InodeNo::of_lock(name).filter(|_| mode == Mode::Exclusive) {
                self.ctx.state.lock().changed_directories.confirm_guess(ino);
            }
            let pin = self.ctx.acquire(Span::one(name), mode).await?;
            retry.pins.insert(name, (mode, pin));
        }
        Ok(())
    }
}
