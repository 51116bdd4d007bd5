//! Journal commit: appends all uncommitted changes as one record and makes the record durable.

use std::sync::{Arc, atomic::Ordering};

use blockstore::Offset;
use lockservice::Mode;
use tokio::sync::MutexGuard;

use crate::{
    barrier::state::BarrierHold,
    error::Error,
    journal::{
        CHECKPOINT_THRESHOLD, JournalWriter, Prerequisites, Trim,
        ring::{AppendError, Journal, Purpose},
        state::{JournalState, record::Grants},
    },
    layout::record::{Lsn, MAX_RECORD, Record},
    state::State,
    timing::{MAX_PACING_DELAY, PACING_HORIZON, RETRY_INTERVAL},
};

/// Beyond this many bytes in use, the checkpoint is overdue and syncs are paced.
const PACING_THRESHOLD: u64 = CHECKPOINT_THRESHOLD + MAX_RECORD as u64;

/// Where a commit goes first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    /// The ring, where a checkpoint needs the records anyway.
    Chain,
    Quorum,
}

/// A record that is appended and not durable yet.
struct Appended {
    /// The changes up to this sequence number are durable once the record is.
    last_change: u64,
    /// The position after the record.
    end: Lsn,
}

/// The outcome of an attempt to append a record.
enum Append {
    Done(Appended),
    NothingToDo,
    /// A checkpoint must trim the journal first.
    JournalFull,
    /// The lease is close to expiry. It will be renewed, or the mount will fail.
    LeaseExpiring,
    /// Files that were renamed while dirty must be written back first.
    RenamesPending,
    /// A snapshot may be in progress, which must find the journal empty.
    BarrierReleased,
}

impl JournalWriter {
    /// Waits until all changes made before the call are durable in the journal.
    ///
    /// Returns [`Error::NoSpace`] while the disk is full. The commit is then still retried.
    pub(crate) async fn commit(&self) -> Result<(), Error> {
        self.commit_by(Route::Chain).await
    }

    /// As [`Self::commit`], for a caller that needs no checkpoint afterwards.
    pub(crate) async fn commit_for_sync(&self) -> Result<(), Error> {
        self.commit_by(Route::Quorum).await
    }

    async fn commit_by(&self, route: Route) -> Result<(), Error> {
        let target = {
            let state = self.ctx.state.lock();
            let target = state.journal.last_change();
            if state.journal.has_committed(target) {
                return state.status.check();
            }
            target
        };
        if route == Route::Quorum {
            self.sync_target.fetch_max(target, Ordering::Relaxed);
            self.sync_arrived.notify_one();
        }
        self.ctx.signals.commit.notify_one();
        let mut is_committed = false;
        self.ctx
            .wait_until(|state| {
                is_committed = state.journal.has_committed(target);
                is_committed || state.journal.is_disk_full()
            })
            .await?;
        if is_committed { Ok(()) } else { Err(Error::NoSpace) }
    }

    /// Commits the changes made so far. Only the commit task calls this.
    #[world::compile_once]
    pub(crate) async fn run_commit(&self) -> Result<(), Error> {
        let Some(journal) = self.ring.get() else { return Ok(()) };
        let (guard, appended) = self.append_when_ready(|| self.append_changes(journal)).await?;
        let Some(Appended { last_change, end }) = appended else {
            self.ctx.signals.state_changed.notify_waiters();
            return Ok(());
        };
        if journal.used() > PACING_THRESHOLD && journal.has_quorum() && self.is_sync_waiting() {
            self.pace(journal, end.0.saturating_sub(journal.committed().0)).await;
        }
        self.commit_with_retries(journal, end).await?;
        {
            let mut state = self.ctx.state.lock();
            state.journal.mark_committed(last_change);
            state.written.on_commit(last_change);
            self.ctx.balance_memory(&mut state);
        }
        drop(guard);
        self.ctx.signals.state_changed.notify_waiters();
        if journal.used() > CHECKPOINT_THRESHOLD {
            self.ctx.signals.checkpoint.notify_one();
        }
        Ok(())
    }

    fn is_sync_waiting(&self) -> bool {
        !self.ctx.state.lock().journal.has_committed(self.sync_target.load(Ordering::Relaxed))
    }

    /// Returns once a sync waits for a commit. The caller holds the commit mutex.
    async fn wait_for_sync(&self) {
        while !self.is_sync_waiting() {
            self.sync_arrived.notified().await;
        }
    }

    /// Delays a commit of `bytes` by its share of the journal's free space, or until a trim.
    async fn pace(&self, journal: &Journal, bytes: u64) {
        let share = (bytes as f64 / self.free_bytes().max(1) as f64).min(1.0);
        let delay = PACING_HORIZON.mul_f64(share).min(MAX_PACING_DELAY);
        let used = journal.used();
        let trimmed = self.ctx.wait_until(|_| journal.used() < used);
        // If the mount has stopped, the commit fails too.
        let _ = self.ctx.world.until(self.ctx.world.clock.now() + delay, trimmed).await;
    }

    /// Calls `append` under the commit mutex, and removes what blocks it, until it succeeds. The
    /// caller must keep the guard until the record is durable, so that no checkpoint writes the
    /// record's blocks before that.
    async fn append_when_ready(
        &self,
        append: impl Fn() -> Result<Append, Error> + Send,
    ) -> Result<(MutexGuard<'_, ()>, Option<Appended>), Error> {
        let mut round = 0;
        loop {
            let guard = self.commit_mutex.lock().await;
            match append()? {
                Append::Done(appended) => return Ok((guard, Some(appended))),
                Append::NothingToDo => return Ok((guard, None)),
                Append::JournalFull => {
                    drop(guard);
                    self.run_checkpoint(Trim::Now).await?;
                    // Pages that are held back keep their records. They wait only for the disk.
                    let may_continue = self.ctx.wait_until(|state| {
                        self.free_bytes() > 0 || !state.journal.inline().has_held_back()
                    });
                    may_continue.await?;
                }
                Append::RenamesPending => {
                    drop(guard);
                    self.prerequisites()?.write_back_renamed(round).await?;
                    round += 1;
                }
                Append::BarrierReleased => {
                    drop(guard);
                    self.wait_for_snapshot().await?;
                }
                Append::LeaseExpiring => {
                    drop(guard);
                    self.ctx.world.clock.sleep(RETRY_INTERVAL).await;
                    self.ctx.state.lock().status.check()?;
                }
            }
        }
    }

    /// Commits extent bitmaps that were never journaled, before data is written to their extents.
    /// Cleanup after a crash of this mount must see that they were in use.
    ///
    /// The bitmaps get their own record, because the record with all other changes may be waiting
    /// for the write-back that calls this. That is safe because they are still blank.
    pub(crate) async fn commit_new_bitmaps(&self, bitmaps: &[Offset]) -> Result<(), Error> {
        let Some(journal) = self.ring.get() else { return Ok(()) };
        let (guard, appended) =
            self.append_when_ready(|| self.append_new_bitmaps(journal, bitmaps)).await?;
        // With nothing to append, another task has appended them, but its commit may have failed.
        let end = appended.map_or_else(|| journal.end(), |appended| appended.end);
        self.commit_with_retries(journal, end).await?;
        drop(guard);
        Ok(())
    }

    /// Whether the block at `at` is in a record that is appended but not durable yet.
    pub(crate) fn is_being_committed(&self, state: &State, at: Offset) -> bool {
        let Some(journal) = self.ring.get() else { return false };
        state.journal.first_record_of(at).is_some_and(|lsn| lsn >= journal.committed())
    }

    fn append_new_bitmaps(&self, journal: &Journal, bitmaps: &[Offset]) -> Result<Append, Error> {
        let state = &mut *self.ctx.state.lock();
        let bitmaps = JournalState::new_bitmaps(&state.cache, bitmaps);
        if bitmaps.is_empty() {
            return Ok(Append::NothingToDo);
        }
        if journal.available(Purpose::Operation) < MAX_RECORD as u64 {
            return Ok(Append::JournalFull);
        }
        let Some(grants) = self.grants(state) else { return Ok(Append::LeaseExpiring) };
        let record =
            state.journal.take_bitmap_record(&mut state.cache, bitmaps, journal.end(), &grants);
        // Other changes are still uncommitted, so this record completes no sequence number.
        Ok(Append::Done(Appended { last_change: 0, end: append(journal, &record)? }))
    }

    fn append_changes(&self, journal: &Journal) -> Result<Append, Error> {
        let state = &mut *self.ctx.state.lock();
        if !state.journal.renamed().is_empty() {
            return Ok(Append::RenamesPending);
        }
        state.journal.set_renames_must_wait(false);
        state.update_deleted_usage();
        let last_change = state.journal.last_change();
        if state.journal.uncommitted_bytes() == 0 {
            state.journal.mark_committed(last_change);
            state.written.on_commit(last_change);
            return Ok(Append::NothingToDo);
        }
        if state.barrier.hold == BarrierHold::Released {
            return Ok(Append::BarrierReleased);
        }
        if journal.available(Purpose::Operation) < MAX_RECORD as u64 {
            return Ok(Append::JournalFull);
        }
        let Some(grants) = self.grants(state) else { return Ok(Append::LeaseExpiring) };
        let record = state.journal.take_record(&mut state.cache, journal.end(), &grants);
        // A closing mount drops inodes without updating the ledger.
        if !state.status.is_closing() && !state.status.is_stopped() {
            state.journal.audit(&state.cache);
        }
        let end = append(journal, &record)?;
        state.counters.commits += 1;
        Ok(Append::Done(Appended { last_change, end }))
    }

    /// The grants for all uncommitted changes, or `None` if the clerk denies holding one of the
    /// locks, as it does while the lease is close to expiry. They are collected in advance because
    /// a record must be complete.
    fn grants(&self, state: &State) -> Option<Grants> {
        let grant = |lock| Some((lock, self.ctx.locks.held(lock, Mode::Exclusive)?.grant));
        let by_lock =
            state.journal.changed_locks(&state.cache).map(grant).collect::<Option<_>>()?;
        Some(Grants { by_lock, newest: self.ctx.locks.newest() })
    }

    /// Makes the journal durable up to `end`, retrying while the disk is unavailable or full.
    async fn commit_with_retries(&self, journal: &Arc<Journal>, end: Lsn) -> Result<(), Error> {
        let started = self.ctx.world.clock.now();
        self.retry_journal(|| journal.commit_by(&self.ctx.world, end, self.wait_for_sync()))
            .await?;
        self.ctx.latencies.commits.record(self.ctx.world.clock.now().since(started));
        self.ctx.state.lock().journal.set_disk_full(false);
        Ok(())
    }

    /// Repeats a write of the journal while the disk is unavailable or full.
    pub(super) async fn retry_journal<F>(&self, write: impl Fn() -> F + Send) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>> + Send,
    {
        let mut was_full = false;
        loop {
            match write().await {
                Ok(()) => {
                    if was_full {
                        self.ctx.state.lock().journal.set_disk_full(false);
                    }
                    return Ok(());
                }
                Err(Error::Disk(blockstore::Error::NoSpace)) => {
                    was_full = true;
                    self.ctx.note_disk_full();
                }
                Err(Error::Disk(blockstore::Error::Fenced(_))) => return Err(Error::Expired),
                Err(error) if error.is_transient() => {
                    tracing::warn!(%error, "virtual disk is not responding; retrying the commit");
                }
                Err(error) => return Err(error),
            }
            self.ctx.state.lock().status.check()?;
            self.ctx.world.clock.sleep(RETRY_INTERVAL).await;
        }
    }

    fn prerequisites(&self) -> Result<Arc<dyn Prerequisites>, Error> {
        self.prerequisites.upgrade().ok_or(Error::Closed)
    }

    /// Lets a write-back or commit proceed. Only a retry after a failure finds the barrier released.
    pub(crate) async fn wait_for_snapshot(&self) -> Result<(), Error> {
        let is_released = self.ctx.state.lock().barrier.hold == BarrierHold::Released;
        if is_released { self.prerequisites()?.acquire_barrier().await } else { Ok(()) }
    }
}

fn append(journal: &Journal, record: &Record) -> Result<Lsn, Error> {
    journal.append(record, Purpose::WriteOut).map_err(|error| match error {
        AppendError::Full => Error::Damaged("the journal is full".into()),
        AppendError::Failed(error) => error,
    })
}
