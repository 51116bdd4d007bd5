//! Checkpoint: writes committed blocks and inline pages to their final addresses, flushes them, and
//! trims the journal.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
};

use blockstore::{Durability, Offset};
use bytes::Bytes;
use futures_util::{
    TryStreamExt,
    future::{select, try_join},
    stream,
};
use tokio::sync::oneshot;

use crate::{
    bug::Bug,
    disk::{
        MAX_CONCURRENT_WRITES, WhenFull,
        coalesce::{DiskWrite, coalesce_blocks, coalesce_runs},
    },
    error::Error,
    journal::{
        CHECKPOINT_THRESHOLD, JournalWriter, Trim,
        ring::{Journal, RING_BYTES},
        state::{CheckpointBatch, CheckpointTick},
        truncations,
    },
    timing::RETRY_INTERVAL,
};

/// The ticks that committed quota usage waits for a checkpoint, after which other mounts see it.
const MAX_LEDGER_TICKS: u64 = 3;
/// The most writes of a checkpoint that are made durable one by one instead of by a flush.
const MAX_DURABLE_WRITES: usize = 8;
/// With [`Trim::IfWorthwhile`], a journal with fewer bytes in use is not trimmed.
const MIN_TRIM_BYTES: u64 = RING_BYTES / 16;

impl JournalWriter {
    /// Waits until everything that was committed before the call is checkpointed.
    #[world::compile_once]
    pub(crate) async fn checkpoint(&self, trim: Trim) -> Result<(), Error> {
        let this = self.weak_self.upgrade().ok_or(Error::Closed)?;
        // A task that holds back inline pages waits only for the disk, so this cannot deadlock.
        self.ctx.wait_until(|state| !state.journal.inline().has_held_back()).await?;
        let (sender, receiver) = oneshot::channel();
        self.ctx.world.spawn("checkpoint", async move {
            let _ = sender.send(this.run_checkpoint(trim).await);
        });
        receiver.await.unwrap_or(Err(Error::Closed))
    }

    /// Commits and checkpoints all metadata. Returns as soon as metadata fits its memory limit.
    pub(crate) async fn reduce_dirty_metadata(&self) -> Result<(), Error> {
        let flushed = pin!(async {
            self.commit().await?;
            self.checkpoint(Trim::IfWorthwhile).await
        });
        let fits = pin!(
            self.ctx.wait_until(|state| !state.exceeds_metadata_limit(self.ctx.config.cache_bytes))
        );
        select(fits, flushed).await.factor_first().0
    }

    /// Runs one checkpoint in the calling task, which must not be cancelled.
    pub(super) async fn run_checkpoint(&self, trim: Trim) -> Result<(), Error> {
        let Some(journal) = self.ring.get() else { return Ok(()) };
        let _guard = self.checkpoint_mutex.lock().await;
        let batch = {
            let _no_commit = self.commit_mutex.lock().await;
            self.ctx.state.lock().journal.begin_checkpoint()
        };
        // Only the journal on disk has the blocks of an unfinished batch, so no trim may follow.
        let has_batch = batch.is_some();
        let written = self.write_checkpoint(journal, batch).await;
        if has_batch && let Err(error) = &written {
            self.ctx.fail(error.clone());
        }
        written?;
        // Trim even if there was nothing to write, because the last trim may have failed.
        match trim {
            Trim::IfWorthwhile if has_batch && journal.used() < MIN_TRIM_BYTES => Ok(()),
            Trim::Required => self.trim(journal).await,
            Trim::Now | Trim::IfWorthwhile => match self.trim(journal).await {
                Err(error) if error.is_transient() => Ok(()),
                trimmed => trimmed,
            },
        }
    }

    async fn write_checkpoint(
        &self,
        journal: &Journal,
        batch: Option<CheckpointBatch>,
    ) -> Result<(), Error> {
        // Blocks never get ahead of the ring, so the volume stays consistent if a quorum is lost.
        let committed = journal.committed();
        self.retry_journal(|| journal.commit(committed)).await?;
        let Some(CheckpointBatch { blocks, pages }) = batch else { return Ok(()) };
        // Collected first, so that the inodes are not decoded under the state mutex.
        let inodes = blocks.iter().filter_map(|(at, image)| truncations::in_block(*at, image));
        let inodes = Vec::from_iter(inodes);
        self.ctx.state.lock().reclaim.update_unlisted(inodes);
        let writes = coalesce_blocks(blocks);
        // Durable writes save the flush request, but each is a separate sync on every server.
        // Several are worthwhile only when a flush would also wait for file data.
        let limit = if self.ctx.state.lock().writeback.is_idle() { 1 } else { MAX_DURABLE_WRITES };
        let is_small = writes.len() + pages.len() <= limit && !Bug::TrimEarly.is_enabled();
        let durability = if is_small { Durability::Now } else { Durability::Later };
        try_join(self.write_blocks(writes, durability), self.write_inline_pages(pages, durability))
            .await?;
        if !is_small && !Bug::TrimEarly.is_enabled() {
            let gives_up = Bug::CheckpointGivesUp.is_enabled();
            let when_full = if gives_up { WhenFull::Fail } else { WhenFull::Wait };
            self.ctx.retry_io_with(when_full, || self.ctx.disk.flush()).await?;
        }
        {
            let state = &mut *self.ctx.state.lock();
            state.credit.record_spent(state.journal.inline().checkpoint_space());
            state.journal.finish_checkpoint();
            let copied = state.credit.copies.settle(state.journal.checkpointed());
            state.credit.record_spent(copied);
        }
        self.ctx.signals.state_changed.notify_waiters();
        Ok(())
    }

    async fn write_blocks(
        &self,
        writes: Vec<DiskWrite>,
        durability: Durability,
    ) -> Result<(), Error> {
        stream::iter(writes.into_iter().map(Ok))
            .try_for_each_concurrent(MAX_CONCURRENT_WRITES, |(at, data)| async move {
                self.ctx
                    .retry_io_with(WhenFull::Wait, || self.write_in_place(at, &data, durability))
                    .await
                    .map(|()| self.ctx.note_progress())
            })
            .await
    }

    /// Pages for which the disk has no space stay in the journal.
    async fn write_inline_pages(
        &self,
        pages: Vec<(Offset, Bytes)>,
        durability: Durability,
    ) -> Result<(), Error> {
        let is_full = &AtomicBool::new(false);
        stream::iter(coalesce_runs(&pages, &BTreeMap::new()).into_iter().map(Ok::<_, Error>))
            .try_for_each_concurrent(MAX_CONCURRENT_WRITES, |(at, data)| async move {
                let end = Offset(at.0 + data.iter().map(Bytes::len).sum::<usize>() as u64);
                let result = self.ctx.retry_io(|| self.write_in_place(at, &data, durability)).await;
                let no_space = result.as_ref().is_err_and(Error::is_no_space);
                self.ctx.state.lock().journal.inline_write_finished(at, end, !no_space);
                self.ctx.signals.state_changed.notify_waiters();
                is_full.fetch_or(no_space, Ordering::Relaxed);
                if no_space { Ok(()) } else { result.map(|()| self.ctx.note_progress()) }
            })
            .await?;
        if is_full.load(Ordering::Relaxed) {
            self.ctx.note_disk_full();
            self.ctx.world.clock.sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// On a full disk, repeats the write as a durable one, which may use the servers' reserve. The
    /// journal would otherwise fill up, and without a journal no file can be deleted.
    async fn write_in_place(
        &self,
        at: Offset,
        data: &[Bytes],
        durability: Durability,
    ) -> Result<(), blockstore::Error> {
        match self.ctx.disk.write(at, data.to_vec(), durability).await {
            Err(blockstore::Error::NoSpace) if durability == Durability::Later => {
                self.ctx.disk.write(at, data.to_vec(), Durability::Now).await
            }
            result => result,
        }
    }

    /// Drops the records whose changes are all checkpointed.
    pub(super) async fn trim(&self, journal: &Journal) -> Result<(), Error> {
        let (tail, truncated) = {
            let state = self.ctx.state.lock();
            // A failure drops the record of what is not checkpointed, which recovery must replay.
            state.status.check()?;
            (state.journal.trim_point(journal.copied()), state.reclaim.unlisted().clone())
        };
        truncations::add(&*self.ctx.disk, journal.slot(), truncated.clone()).await?;
        let listed = truncated.into_iter().map(|ino| (ino, false));
        self.ctx.state.lock().reclaim.update_unlisted(listed);
        journal.trim(tail).await?;
        self.ctx.state.lock().journal.trimmed(tail);
        self.ctx.signals.state_changed.notify_waiters();
        Ok(())
    }

    /// Runs a checkpoint if one is due. Called on every tick, and with `signalled` on request.
    pub(crate) async fn checkpoint_if_due(&self, signalled: bool) {
        let used = self.ring.get().map_or(0, |journal| journal.used());
        let mut max_age = self.ctx.config.data_push_after.as_secs().max(1);
        if self.ctx.state.lock().journal.ledger_needs_checkpoint() {
            max_age = max_age.min(MAX_LEDGER_TICKS);
        }
        let tick = CheckpointTick {
            requested: signalled,
            max_age,
            has_records: used > 0,
            is_filling_up: used > CHECKPOINT_THRESHOLD,
        };
        let is_due = self.ctx.state.lock().journal.checkpoint_is_due(&tick);
        if is_due && let Err(error) = self.run_checkpoint(Trim::Now).await {
            self.ctx.fail(error);
        }
    }

    /// Waits for the checkpoint in progress, and for its trim.
    pub(crate) async fn wait_for_trim(&self) {
        drop(self.checkpoint_mutex.lock().await);
    }

    /// Runs `work`, which writes or discards `ranges` and flushes the disk. Meanwhile no checkpoint
    /// writes inline pages to those ranges, and afterwards the next record cancels those pages.
    pub(crate) async fn superseding_inline<T>(
        &self,
        ranges: &[(Offset, u64)],
        work: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        self.ctx.wait_until(|state| state.journal.begin_overwrite(ranges)).await?;
        let result = self.ctx.settling_writes(work).await;
        self.ctx.state.lock().journal.end_overwrite(ranges, result.is_ok());
        self.ctx.signals.state_changed.notify_waiters();
        result
    }
}
