//! Writes files back before their time: for a revocation, a snapshot, or a pause between changes.

use std::pin::pin;

use futures_util::future::select;
use lockservice::Span;

use crate::{
    bug::Bug,
    cache::state::entry::CachedInode,
    error::Error,
    journal::Trim,
    layout::geometry::{InodeNo, journal_lock},
    state::State,
    timing::RETRY_INTERVAL,
    writeback::{Writeback, inline::MAX_BATCH_BYTES},
};

/// Up to this many dirty files are written inline, or together with a revoked file.
const FEW_FILES: usize = 4;
/// The most dirty bytes of a file that is written back only because another file is revoked.
const MAX_COMPANION_BYTES: u64 = 64 << 10;
/// The most dirty bytes of a file that is written back before its gate closes. Other files would
/// have to wait for a larger one.
const MAX_EARLY_BYTES: u64 = 1 << 20;
/// Up to this many dirty files may go into the journal whether they are in use or not.
const MAX_UNUSED_INLINE_FILES: usize = 64;
/// The most files in one write-back job for a scan.
const MAX_SCAN_BATCH_FILES: usize = 1024;

impl Writeback {
    /// Makes the changes so far durable. Large files are left to the background task, so that neither
    /// the small ones nor the next call wait for them.
    pub(crate) async fn save(&self) -> Result<(), Error> {
        let mut files = {
            let state = &*self.ctx.state.lock();
            let mut files = state.writable_files();
            files.retain(|ino| is_small(state, *ino) && !state.cache.is_busy(*ino));
            files
        };
        files = self.inline_wanted(files, self.max_sync_bytes()).await;
        if !files.is_empty() {
            self.ctx.signals.commit.notify_one();
            for batch in files.chunks(MAX_SCAN_BATCH_FILES) {
                self.write_back(batch.to_vec()).await?;
            }
        }
        self.journal.commit().await?;
        if self.ctx.state.lock().writeback.make_all_due(self.ctx.world.clock.now()) {
            self.ctx.signals.write_back.notify_one();
        }
        Ok(())
    }

    /// Makes the next record cover all dirty files, except those whose write-back has failed.
    pub(crate) async fn write_dirty_files(&self) -> Result<(), Error> {
        let files = self.ctx.state.lock().writable_files();
        self.write_back(self.inline_wanted(files, MAX_BATCH_BYTES).await).await
    }

    /// Puts files of up to `limit` dirty bytes into the next record if they are few, or if a sync may
    /// soon need them. That sync would wait for a write-back, and so for a stalled chain. Returns the
    /// other files.
    async fn inline_wanted(&self, files: Vec<InodeNo>, limit: u64) -> Vec<InodeNo> {
        let (candidates, mut others): (Vec<_>, Vec<_>) = {
            let state = self.ctx.state.lock();
            let are_few = files.len() <= MAX_UNUSED_INLINE_FILES;
            let is_in_use = |ino| state.open_files.is_open(ino) || state.journal.waits_for(ino);
            files.into_iter().partition(|ino| are_few || is_in_use(*ino))
        };
        for ino in candidates {
            // An error recurs in the write-back, which keeps it with the file.
            if !self.try_inline(ino, limit).await.unwrap_or(false) {
                others.push(ino);
            }
        }
        others
    }

    /// Makes the next record cover the files that were closed before the call.
    pub(crate) async fn write_closed_files(&self) -> Result<(), Error> {
        let files = self.ctx.state.lock().closed_files().collect();
        self.inline_or_write_back(files).await
    }

    /// Flushes all small files in the background, because another mount is scanning them. Flushing
    /// one file per revocation would cost several writes each.
    pub(crate) fn start_flush_for_scan(&self) {
        let Some(this) = self.weak_self.upgrade() else { return };
        self.ctx.world.spawn("flush for a scan", async move {
            // An error recurs when the file's lock is revoked.
            let _ = this.flush_small_files().await;
        });
    }

    /// Works in batches, oldest first, so that the other mount can use the first files while the
    /// next ones are written.
    async fn flush_small_files(&self) -> Result<(), Error> {
        let files: Vec<InodeNo> = {
            let state = self.ctx.state.lock();
            state.writeback.files().filter(|ino| is_small(&state, *ino)).collect()
        };
        for batch in files.chunks(MAX_SCAN_BATCH_FILES) {
            self.write_back(batch.to_vec()).await?;
        }
        self.journal.commit().await?;
        self.journal.checkpoint(Trim::Now).await
    }

    /// Writes most of what is dirty, so that little remains once the gate is closed. An error
    /// recurs then. Large files are left out: their writers would refill them meanwhile, and the
    /// other mount would wait for the disk twice.
    pub(crate) async fn flush_early(&self, span: Span) {
        let files = early_files(&self.ctx.state.lock(), span);
        if !files.is_empty() && !Bug::ReleaseUnwritten.is_enabled() {
            let _ = self.inline_or_write_back(files).await;
        }
        // The commit runs while the kernel invalidates its caches.
        if self.ctx.state.lock().journal.needs_commit(span) {
            self.ctx.signals.commit.notify_one();
        }
    }

    /// Writes `files` back. If there are few, the small ones go into the next record instead.
    async fn inline_or_write_back(&self, mut files: Vec<InodeNo>) -> Result<(), Error> {
        if files.len() <= FEW_FILES {
            files = self.try_inline_all(files).await?;
        }
        self.write_back(files).await
    }

    /// Writes back the data under `span`. On a full disk this retries for half of the operation
    /// timeout, while the other mount waits. Data that has found no space by then is lost.
    async fn write_back_span(&self, span: Span) -> Result<(), Error> {
        let deadline = self.ctx.world.clock.now() + self.ctx.config.patience / 2;
        loop {
            let dirty = self.ctx.state.lock().dirty_in(span);
            if dirty.is_empty() || Bug::ReleaseUnwritten.is_enabled() {
                return Ok(());
            }
            self.inline_or_write_back(dirty).await?;
            self.ctx.wait_until(|state| state.is_idle(span)).await?;
            if !self.ctx.state.lock().hit_enospc_in(span) || self.ctx.world.clock.now() >= deadline
            {
                return Ok(());
            }
            self.ctx.world.clock.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Writes back, commits and checkpoints everything under `span`.
    #[world::compile_once]
    pub(crate) async fn flush_span(&self, span: Span) -> Result<(), Error> {
        self.ctx.wait_until(|state| state.is_idle(span)).await?;
        self.write_back_span(span).await?;
        while self.ctx.state.lock().journal.needs_commit(span) {
            match self.journal.commit().await {
                Ok(()) => break,
                // The next holder has to wait until there is space.
                Err(Error::NoSpace) => self.ctx.world.clock.sleep(RETRY_INTERVAL).await,
                Err(error) => return Err(error),
            }
        }
        self.ctx.world.fault_point("revocation: written back").await;
        // This also waits for blocks that another checkpoint is writing.
        while self.ctx.state.lock().needs_checkpoint(span) && !Bug::ReleaseUnflushed.is_enabled() {
            let checkpoint = pin!(self.journal.checkpoint(Trim::IfWorthwhile));
            // The revocation need not wait for the trim that follows the writes.
            let written = pin!(self.ctx.wait_until(|state| !state.needs_checkpoint(span)));
            select(checkpoint, written).await.factor_first().0?;
        }
        if self.journal.ring().is_some_and(|journal| span.contains(journal_lock(journal.slot()))) {
            // Wait for a trim in flight: the journal header will belong to the slot's next holder.
            self.journal.wait_for_trim().await;
        }
        Ok(())
    }

    /// Drops data that could not be written back, because dirty data must not stay under a shared
    /// lock. A process that has the file open gets the error, and all mounts see the disk's data.
    pub(crate) fn drop_unwritable_data(&self, state: &mut State, span: Span) {
        let lost = state.dirty_in(span);
        for ino in &lost {
            tracing::error!(%ino, "cannot write back a revoked file; its latest writes are lost");
            state.drop_inode(*ino);
        }
        let kernel = self.ctx.kernel.read().clone();
        if let Some(kernel) = kernel.filter(|_| !lost.is_empty()) {
            self.ctx.world.spawn("invalidate lost data", async move {
                for ino in lost {
                    kernel.drop_pages(ino, &|| None).await;
                }
            });
        }
    }
}

fn is_small(state: &State, ino: InodeNo) -> bool {
    state.cache.inode(ino).is_some_and(|cached| cached.data.dirty_bytes() <= MAX_EARLY_BYTES)
}

/// The small dirty files under `span`. If only a few files are dirty at all, this adds the very
/// small ones elsewhere: a mount that lists a directory usually reads its new files next.
fn early_files(state: &State, span: Span) -> Vec<InodeNo> {
    let is_companion = |cached: &CachedInode| {
        cached.error.is_none() && !cached.busy && cached.data.dirty_bytes() <= MAX_COMPANION_BYTES
    };
    let is_wanted = |ino: &InodeNo| {
        span.contains(ino.lock()) || state.cache.inode(*ino).is_some_and(is_companion)
    };
    let mut files = if state.writeback.len() > FEW_FILES {
        state.dirty_in(span)
    } else {
        state.writeback.files().filter(is_wanted).collect()
    };
    files.retain(|ino| is_small(state, *ino));
    files
}
