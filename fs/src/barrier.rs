//! A mount's side of snapshots and reverts; `freeze` is the other side.
//!
//! A mount holds [`LOCK_BARRIER`] shared while it changes the volume. When a snapshot revokes it, the
//! mount flushes everything but keeps all other locks and its cache. Its next change takes the lock
//! again, and so waits for the end of the snapshot. To keep that pause short, the snapshot first
//! revokes [`LOCK_BEFORE_BARRIER`] from all mounts.

pub mod freeze;
mod idle;
pub(crate) mod state;

use std::{pin::pin, sync::Arc, time::Duration};

use lockservice::{Mode, Name, Span};
use tokio::sync::Mutex;

use crate::{
    barrier::state::BarrierHold,
    bug::Bug,
    context::Context,
    error::Error,
    handover::state::Phase,
    journal::{JournalWriter, Trim},
    layout::geometry::{InodeNo, LOCK_BARRIER, LOCK_BEFORE_BARRIER, LOCK_SPACE, LOCK_UNCHANGED},
    state::State,
    timing::RETRY_INTERVAL,
    writeback::{Writeback, state::throttle::Throttle},
};

/// All locks.
const EVERYTHING: Span = Span::new(Name(0), Name(u64::MAX)).expect("the span is not empty");

/// No further round of write-back starts after this time of preparing for a snapshot.
const MAX_PREPARATION: Duration = Duration::from_secs(5);
/// The dirty limit recovers after this time if the snapshot does not follow.
const MAX_SHRINKING: Duration = Duration::from_secs(15);
/// The writers resume if the flush at the barrier makes no progress for this time.
const STALL_TIMEOUT: Duration = Duration::from_millis(500);

/// A mount's hold on the snapshot barrier.
pub(crate) struct Barrier {
    ctx: Arc<Context>,
    journal: Arc<JournalWriter>,
    writeback: Arc<Writeback>,
    /// Held while the barrier is acquired.
    barrier_mutex: Mutex<()>,
}

impl Barrier {
    pub(crate) fn new(
        ctx: &Arc<Context>,
        journal: &Arc<JournalWriter>,
        writeback: &Arc<Writeback>,
    ) -> Arc<Self> {
        Arc::new(Self {
            ctx: Arc::clone(ctx),
            journal: Arc::clone(journal),
            writeback: Arc::clone(writeback),
            barrier_mutex: Mutex::default(),
        })
    }

    /// Waits until the mount holds the barrier.
    pub(crate) async fn acquire(&self) -> Result<(), Error> {
        let _guard = self.barrier_mutex.lock().await;
        let mut is_held = false;
        self.ctx
            .wait_until(|state| {
                is_held = state.barrier.hold == BarrierHold::Held;
                state.barrier.hold != BarrierHold::Draining
            })
            .await?;
        if is_held {
            return Ok(());
        }
        let span = Span::one(LOCK_BARRIER);
        let _pin = self.ctx.locks.acquire(span, span, Mode::Shared).await?;
        // Without this lock the next pause is longer, and nothing else changes.
        let notice = self.ctx.locks.try_acquire(Span::one(LOCK_BEFORE_BARRIER), Mode::Shared);
        let (_, (), has_snapshots) = futures_util::future::join3(
            notice,
            self.announce_change(),
            self.ctx.disk.has_snapshots(),
        )
        .await;
        // Without an answer, overwrites are charged as if there were snapshots.
        let has_snapshots = has_snapshots.unwrap_or(true);
        self.ctx
            .wait_until(|state| {
                let may_change = state.handover != Phase::Frozen;
                if may_change {
                    state.credit.set_has_snapshots(has_snapshots);
                    state.credit.copies.forget_known();
                    state.barrier.hold = BarrierHold::Held;
                    state.barrier.acquired = self.ctx.world.clock.now();
                }
                may_change
            })
            .await
    }

    /// Takes [`LOCK_UNCHANGED`] from the publisher, if there is one, without waiting for it.
    async fn announce_change(&self) {
        let span = Span::one(LOCK_UNCHANGED);
        if !matches!(self.ctx.locks.try_acquire(span, Mode::Shared).await, Ok(Some(_))) {
            let locks = Arc::clone(&self.ctx.locks);
            // After an error the publisher notices the change only when it publishes unconditionally.
            let request = async move { drop(locks.acquire(span, span, Mode::Shared).await) };
            self.ctx.world.spawn("announce a change", request);
        }
    }

    /// Flushes most changes while the writers continue at a reduced speed.
    pub(crate) async fn prepare(&self) -> Result<(), Error> {
        let started = self.ctx.world.clock.now();
        {
            let mut state = self.ctx.state.lock();
            if state.barrier.hold != BarrierHold::Held || state.status.is_closing() {
                return Ok(());
            }
            state.throttle.start_shrinking(started + MAX_SHRINKING);
        }
        loop {
            self.flush_once().await?;
            let is_late = self.ctx.world.clock.now() >= started + MAX_PREPARATION;
            let state = self.ctx.state.lock();
            if is_late
                || !Throttle::can_shrink(state.dirty_cost())
                || state.writable_files().is_empty()
            {
                return Ok(());
            }
        }
    }

    /// As [`Self::prepare`], but also waits while the disk has no space for the metadata. A drain
    /// could not end then.
    pub(crate) async fn prepare_for_snapshot(&self) {
        // The drain repeats what fails here.
        let _ = self.prepare().await;
        while self.is_held() && self.lacks_space() {
            self.ctx.world.clock.sleep(RETRY_INTERVAL).await;
            if self.journal.commit().await.is_ok() {
                let _ = self.prepare().await;
            }
        }
    }

    /// Whether a commit or a checkpoint waits for space on the disk.
    fn lacks_space(&self) -> bool {
        let state = self.ctx.state.lock();
        state.journal.is_disk_full()
            && (!state.journal.is_committed() || state.needs_checkpoint(EVERYTHING))
    }

    fn is_held(&self) -> bool {
        let state = self.ctx.state.lock();
        state.barrier.hold == BarrierHold::Held
            && !state.status.is_closing()
            && !state.status.is_stopped()
    }

    /// Writes back, commits and checkpoints the changes so far, while the writers continue.
    async fn flush_once(&self) -> Result<(), Error> {
        self.writeback.write_dirty_files().await?;
        self.journal.commit().await?;
        self.journal.checkpoint(Trim::Now).await
    }

    /// Stops all changes, and flushes those that were made. If the disk stalls, the writers resume
    /// until it has recovered. Unless it is full, that happens only once, so that a slow disk cannot
    /// prevent a snapshot.
    pub(crate) async fn release(&self) {
        let mut result = self.drain_unless_stalled(|| true).await;
        while result.is_none() {
            self.resume_writers();
            self.prepare_for_snapshot().await;
            result = self.drain_unless_stalled(|| self.lacks_space()).await;
        }
        if let Some(Err(error)) = result {
            self.ctx.fail(error);
        }
        self.ctx.signals.state_changed.notify_waiters();
    }

    /// Runs a drain. Returns `None` if it stalls while `gives_up` is true.
    async fn drain_unless_stalled(&self, gives_up: impl Fn() -> bool) -> Option<Result<(), Error>> {
        let mut drain = pin!(self.drain());
        loop {
            let (now, mut result) = (self.ctx.world.clock.now(), None);
            let work = async {
                result = Some(drain.as_mut().await);
                Ok(())
            };
            let _ = self.ctx.until_stalled(now, STALL_TIMEOUT, "the virtual disk", work).await;
            if matches!(result, None | Some(Err(Error::Late(_)))) && gives_up() {
                return None;
            }
            if result.is_some() {
                return result;
            }
        }
    }

    /// Ends a drain early. The mount still holds the barrier, because the revocation has not returned.
    pub(crate) fn resume_writers(&self) {
        let mut state = self.ctx.state.lock();
        if state.barrier.hold == BarrierHold::Draining {
            state.barrier.hold = BarrierHold::Held;
        }
        self.ctx.signals.state_changed.notify_waiters();
    }

    /// Stops all changes, and flushes those that were made.
    pub(crate) async fn drain(&self) -> Result<(), Error> {
        {
            let mut state = self.ctx.state.lock();
            if state.barrier.hold == BarrierHold::Released || state.status.is_stopped() {
                return Ok(());
            }
            state.barrier.hold = BarrierHold::Draining;
            state.throttle.stop_shrinking();
        }
        // The disk may have space again.
        let failed = failed_files(&self.ctx.state.lock());
        if !failed.is_empty() && !Bug::SnapshotSkipsFailedFiles.is_enabled() {
            self.writeback.write_back(failed).await?;
        }
        loop {
            if !Bug::SnapshotUnwritten.is_enabled() {
                self.writeback.write_dirty_files().await?;
            }
            self.ctx.wait_until(|state| state.is_idle(EVERYTHING)).await?;
            match self.journal.commit().await {
                Ok(()) | Err(Error::NoSpace) => {}
                Err(error) => return Err(error),
            }
            if !Bug::SnapshotUnflushed.is_enabled() {
                self.journal.checkpoint(Trim::Now).await?;
            }
            {
                let state = &mut *self.ctx.state.lock();
                if self.is_drained(state) {
                    state.writeback.require_new_versions(&mut state.cache);
                    state.barrier.hold = BarrierHold::Released;
                    return Ok(());
                }
                // A snapshot and a handover can drain at once, and the other one may have given up.
                if state.barrier.hold == BarrierHold::Held {
                    state.barrier.hold = BarrierHold::Draining;
                }
            }
            self.ctx.world.clock.sleep(RETRY_INTERVAL / 20).await;
        }
    }

    fn is_drained(&self, state: &State) -> bool {
        let is_written = state.writable_files().is_empty() || Bug::SnapshotUnwritten.is_enabled();
        let is_checkpointed = !state.needs_checkpoint(EVERYTHING)
            && self.journal.ring().is_none_or(|journal| journal.is_empty());
        is_written
            && state.is_idle(EVERYTHING)
            && state.journal.is_committed()
            && (is_checkpointed || Bug::SnapshotUnflushed.is_enabled())
    }

    /// Stops the file system as a lost lease would, because the volume is about to be reverted or
    /// deleted, and closes the session. A mount or a worker then reconnects.
    pub(crate) async fn leave_for_revert(&self) {
        {
            let state = self.ctx.state.lock();
            if state.status.is_closing() || state.status.is_stopped() {
                return;
            }
        }
        tracing::warn!(
            "the volume is being reverted, repaired or deleted; dropping all cached state"
        );
        self.release().await;
        let is_checkpointed = self.ctx.state.lock().status.check().is_ok();
        self.ctx.fail(Error::Expired);
        // Recovering this session would write to these segments, possibly during the revert.
        let held = self.ctx.locks.all_held().into_iter().map(|held| held.span);
        for span in held.filter(|span| span.start().kind() == LOCK_SPACE) {
            if self.ctx.locks.give_up(span).await.is_err() {
                return self.ctx.locks.abandon();
            }
        }
        if is_checkpointed {
            // Closing waits for this revocation. If it fails, the session expires with its lease.
            let locks = Arc::clone(&self.ctx.locks);
            self.ctx.world.spawn("close after eviction", async move { drop(locks.close().await) });
        }
    }
}

/// The dirty files whose write-back has failed. A drain retries them once. If that fails too, the
/// snapshot has the content that is on the disk, because waiting would also stop the deletions that
/// free space.
fn failed_files(state: &State) -> Vec<InodeNo> {
    state.writeback.files().filter(|ino| state.has_failed_write_back(*ino)).collect()
}
