//! Takes files away from a job whose chain does not answer, so that their syncs can use the journal.
//!
//! Such a job is *detached*. Its files are idle and dirty again, as after a failed write-back, and
//! its new extents are discarded in the end. Its writes may still arrive. Until they are *settled*,
//! nothing else is written to their addresses, and the files' locks stay with this mount.

use std::{
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
};

use blockstore::Offset;
use futures_util::future::{Either, select};

use crate::{
    context::Context,
    disk::flow::writes_stall,
    error::Error,
    layout::geometry::InodeNo,
    state::State,
    timing::STALL_TIMEOUT,
    writeback::{Writeback, plan::Plan},
};

/// How the writes of a job have ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Durable,
    /// The job has released its files, and their pages are still dirty.
    Detached,
}

/// Registers a sync that waits for a write-back job, until it is dropped.
pub(super) struct WaitingSync<'a> {
    ctx: &'a Context,
    ino: InodeNo,
}

impl Drop for WaitingSync<'_> {
    fn drop(&mut self) {
        self.ctx.state.lock().stalls.remove_sync(self.ino);
    }
}

impl Writeback {
    /// Lets a stalled job give up `ino` for the caller.
    pub(super) fn register_sync(&self, ino: InodeNo) -> WaitingSync<'_> {
        let is_busy = {
            let mut state = self.ctx.state.lock();
            state.stalls.add_sync(ino);
            state.cache.is_busy(ino)
        };
        if is_busy {
            self.ctx.signals.state_changed.notify_waiters();
        }
        WaitingSync { ctx: &self.ctx, ino }
    }

    /// Makes the data of `plans` durable, unless the job is detached first. In that case this
    /// releases `inos`, calls `on_detached`, and returns when the writes have settled.
    pub(super) async fn write_or_detach(
        &self,
        inos: &[InodeNo],
        plans: &[Plan],
        on_detached: impl FnOnce() + Send,
    ) -> Result<Outcome, Error> {
        let discards: Vec<(Offset, u64)> =
            plans.iter().flat_map(|plan| plan.discards.iter().copied()).collect();
        let runs = plans.iter().flat_map(|plan| &plan.runs).map(|run| (run.at, run.length()));
        let bytes = runs.clone().map(|(_, length)| length).sum();
        let ranges: Vec<(Offset, u64)> = runs.chain(discards.iter().copied()).collect();
        // Only this task uses the flags.
        let (has_begun, is_detached) = (AtomicBool::new(false), AtomicBool::new(false));
        let mut write = pin!(async {
            self.announce_writes(plans).await?;
            let begun = self.ctx.wait_until(|state| {
                if is_detached.load(Ordering::Relaxed) {
                    // The stall lasts as long as the writes that blocked this job.
                    return !state.journal.inline().is_being_written(&ranges);
                }
                has_begun.store(state.journal.begin_overwrite(&ranges), Ordering::Relaxed);
                has_begun.load(Ordering::Relaxed)
            });
            begun.await?;
            if !has_begun.load(Ordering::Relaxed) {
                return Ok(());
            }
            self.ctx.settling_writes(self.write_pages(plans, &discards)).await
        });
        let stalled = pin!(self.wait_for_stalled_sync(inos, bytes));
        let finished = match select(write.as_mut(), stalled).await {
            Either::Left((written, _)) => Some(written),
            Either::Right((Ok(()), _)) => None,
            // The mount has stopped, which also ends the writes.
            Either::Right((Err(_), write)) => Some(write.await),
        };
        let in_flight: &[(Offset, u64)] =
            if has_begun.load(Ordering::Relaxed) { &ranges } else { &[] };
        if let Some(written) = finished {
            self.ctx.state.lock().journal.end_overwrite(in_flight, written.is_ok());
            self.ctx.signals.state_changed.notify_waiters();
            return written.map(|()| Outcome::Durable);
        }

        tracing::debug!(?inos, "write-back has stalled; syncs continue through the journal");
        is_detached.store(true, Ordering::Relaxed);
        detach(&mut self.ctx.state.lock(), inos, in_flight);
        self.release_inodes(inos, None);
        on_detached();
        // The pages are written again, and an error recurs then.
        let _ = write.await;
        {
            let mut state = self.ctx.state.lock();
            state.journal.settle_overwrite(in_flight);
            state.stalls.remove_detached(inos);
            self.ctx.balance_memory(&mut state);
        }
        self.ctx.signals.state_changed.notify_waiters();
        Ok(Outcome::Detached)
    }

    /// Waits until a job of `bytes` is overdue, no write advances, and the job holds up a sync that the
    /// journal can serve.
    async fn wait_for_stalled_sync(&self, inos: &[InodeNo], bytes: u64) -> Result<(), Error> {
        let Context { world, disk, .. } = &*self.ctx;
        let (began, expected) =
            (world.clock.now(), self.ctx.state.lock().throttle.time_to_write(bytes));
        world.clock.sleep(STALL_TIMEOUT + 2 * expected).await;
        let is_needed = |state: &State| {
            let mut waiting = state.stalls.syncs().filter(|ino| inos.contains(ino));
            self.journal.may_outlast_a_stall()
                && waiting.any(|ino| self.fits_in_journal(state, ino))
        };
        loop {
            self.ctx.wait_until(|state| is_needed(state)).await?;
            writes_stall(world, &**disk, began, 2 * bytes).await;
            if is_needed(&self.ctx.state.lock()) {
                return Ok(());
            }
        }
    }
}

/// Records that the job of `inos` is detached while its writes to `in_flight` continue.
fn detach(state: &mut State, inos: &[InodeNo], in_flight: &[(Offset, u64)]) {
    state.stalls.add_detached(inos);
    state.journal.detach_overwrite(in_flight);
    for ino in inos.iter().filter(|_| !in_flight.is_empty()) {
        if let Some(cached) = state.cache.inode_mut(*ino) {
            // The writes may land past the journaled end of the file.
            cached.stale_past_eof |= cached.inode.extents().next().is_some();
        }
    }
}
