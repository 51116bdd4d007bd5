//! Lock revocation: flushes what a span of locks protects, and drops it from all caches.
//!
//! The order of the steps avoids deadlocks with the kernel. To drop a page, the kernel waits for
//! the request that holds it, so reads and writes are still served during the invalidation. All
//! other operations wait at the gate, and the state mutex is not held.

use std::{pin::pin, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::{join, select};
use lockservice::{Holder, Mode, SessionId, Span};

use crate::{
    bug::{self, Bug},
    disk::RETRY_INTERVAL,
    error::Error,
    fs::Fs,
    journal::Trim,
    layout::{
        features::LOCK_IN_USE,
        geometry::{InodeNo, LOCK_BARRIER, LOCK_BEFORE_BARRIER, LOCK_UNCHANGED, journal_lock},
        quota::has_quota_locks,
    },
    span::{has_only_open_locks, inodes_in},
    state::{State, cache::entry::CachedInode, gates::Stage, loans::hints::Hint},
};

/// Up to this many dirty files are written inline, or together with a revoked file.
const FEW_FILES: usize = 4;
/// The most dirty bytes of a file that is written back only because another file is revoked.
const MAX_COMPANION_BYTES: u64 = 64 << 10;
/// The most dirty bytes of a file that is written back before its gate closes. Other files would
/// have to wait for a larger one.
const MAX_EARLY_BYTES: u64 = 1 << 20;
/// The most files in one write-back job for a scan.
const MAX_SCAN_BATCH_FILES: usize = 1024;
/// A turn ends after an interval of this length with fewer than [`MIN_TURN_USES`] of the lock. A
/// program that pauses between its writes gains nothing from a turn, and its readers would wait.
const TURN_CHECK_INTERVAL: Duration = Duration::from_millis(1);
const MIN_TURN_USES: u64 = 6;

#[async_trait]
impl Holder for Fs {
    async fn revoke(&self, span: Span, keep: Option<Mode>) {
        if has_only_open_locks(span) {
            if keep.is_some() {
                self.release_unused_open_locks(span);
            }
            return;
        }
        if span == Span::one(LOCK_UNCHANGED) {
            return self.release_barrier_when_idle();
        }
        if span == Span::one(LOCK_BEFORE_BARRIER) {
            // The revocation of the barrier repeats what fails here.
            let _ = self.prepare_for_barrier().await;
            return;
        }
        if span.contains(LOCK_IN_USE) {
            self.leave_for_revert().await;
        }
        if span.contains(LOCK_BARRIER) {
            self.release_barrier().await;
        }
        if span == Span::one(LOCK_BARRIER) {
            return;
        }
        let file = InodeNo::of_lock(span.start()).filter(|ino| span == Span::one(ino.lock()));
        if let Some(ino) = file {
            self.finish_turn(ino).await;
            if keep.is_none() && self.locks.held(ino.lock(), Mode::Exclusive).is_none() {
                self.state.lock().loan_hints.set(ino, Hint::WriterComing, self.world.clock.now());
            }
        }
        let started = self.world.clock.now();
        let Some(revocation) = self.state.lock().begin_revocation(span, keep, started) else {
            return;
        };
        let is_downgrade = keep.is_some();
        if revocation.scan_detected && !revocation.is_closing {
            self.start_flush_for_scan();
        }
        join(self.flush_early(span), self.recall_span(span)).await;
        if !is_downgrade {
            self.acquire_open_locks(span).await;
        }
        if !revocation.is_closing {
            self.publish_advisory_locks_in(span).await;
            // After a downgrade the kernel may keep its pages, except those in writable mappings.
            if !is_downgrade || revocation.has_mappings {
                self.invalidate_and_close_gate(span, revocation.gate, is_downgrade).await;
            }
        }
        self.state.lock().gates.advance(revocation.gate, Stage::Closed);
        let releases_quota = !is_downgrade && has_quota_locks(span);
        let published = if releases_quota { self.publish_usage().await } else { Ok(()) };
        if let Err(error) = published.and(self.flush_span(span).await) {
            // Unflushed changes cannot be handed over. Recovery must replay the journal instead.
            self.fail(error);
        }
        {
            let mut state = self.state.lock();
            if is_downgrade {
                self.drop_unwritable_data(&mut state, span);
            } else {
                state.drop_span(span);
            }
            state.gates.advance(revocation.gate, Stage::Finished);
            if let Some(ino) = file {
                let (now, is_awaited) = (self.world.clock.now(), state.contention.is_awaited(ino));
                state.turns.on_revoked(ino.lock(), is_awaited, now.since(started), now);
            }
        }
        let took = self.world.clock.now().since(started);
        self.latencies.revocations.record(took);
        tracing::debug!(?span, ?keep, ?took, "revocation finished");
        self.signals.state_changed.notify_waiters();
    }

    fn expired(&self) {
        self.fail(Error::Expired);
    }

    fn uses_relay(&self) -> bool {
        self.uses_loans()
    }

    async fn answer(&self, from: SessionId, request: Bytes) -> Option<Bytes> {
        self.answer_peer(from, request).await
    }
}

impl Fs {
    /// Delays the revocation of an exclusive lock while this mount has a turn and keeps using it.
    async fn finish_turn(&self, ino: InodeNo) {
        let (name, clock) = (ino.lock(), &self.world.clock);
        let turn = self.state.lock().turns.length(name, self.config.lock_turn, clock.now());
        let Some(turn) = turn.filter(|_| self.locks.held(name, Mode::Exclusive).is_some()) else {
            return;
        };
        let (end, first) = (clock.now() + turn, self.state.lock().turns.uses(name));
        let mut seen = first;
        while clock.now() < end {
            clock.sleep(TURN_CHECK_INTERVAL).await;
            let turns = &mut self.state.lock().turns;
            let uses = turns.uses(name);
            if uses < first + MIN_TURN_USES {
                turns.on_unused_turn(name);
            }
            if uses < std::mem::replace(&mut seen, uses) + MIN_TURN_USES {
                return;
            }
        }
    }

    /// Flushes all small files in the background, because another mount is scanning them. Flushing
    /// one file per revocation would cost several writes each.
    fn start_flush_for_scan(&self) {
        let Some(fs) = self.weak_self.upgrade() else { return };
        self.world.spawn("flush for a scan", async move {
            // An error recurs when the file's lock is revoked.
            let _ = fs.flush_small_files().await;
        });
    }

    /// Works in batches, oldest first, so that the other mount can use the first files while the
    /// next ones are written.
    async fn flush_small_files(&self) -> Result<(), Error> {
        let files: Vec<InodeNo> = {
            let state = self.state.lock();
            state.writeback.files().filter(|ino| is_small(&state, *ino)).collect()
        };
        for batch in files.chunks(MAX_SCAN_BATCH_FILES) {
            self.write_back(batch.to_vec()).await?;
        }
        self.commit_journal().await?;
        self.checkpoint(Trim::Now).await
    }

    /// Writes most of what is dirty, so that little remains once the gate is closed. An error
    /// recurs then. Large files are left out: their writers would refill them meanwhile, and the
    /// other mount would wait for the disk twice.
    async fn flush_early(&self, span: Span) {
        let files = early_files(&self.state.lock(), span);
        if !files.is_empty() && !bug::is_enabled(Bug::ReleaseUnwritten) {
            let _ = self.inline_or_write_back(files).await;
        }
        // The commit runs while the kernel invalidates its caches.
        if self.state.lock().journal.needs_commit(span) {
            self.signals.commit.notify_one();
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
        let deadline = self.world.clock.now() + self.config.patience / 2;
        loop {
            let dirty = self.state.lock().dirty_in(span);
            if dirty.is_empty() || bug::is_enabled(Bug::ReleaseUnwritten) {
                return Ok(());
            }
            self.inline_or_write_back(dirty).await?;
            self.wait_until(|state| state.is_idle(span)).await?;
            if !self.state.lock().hit_enospc_in(span) || self.world.clock.now() >= deadline {
                return Ok(());
            }
            self.world.clock.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Writes back, commits and checkpoints everything under `span`.
    async fn flush_span(&self, span: Span) -> Result<(), Error> {
        self.wait_until(|state| state.is_idle(span)).await?;
        self.write_back_span(span).await?;
        while self.state.lock().journal.needs_commit(span) {
            match self.commit_journal().await {
                Ok(()) => break,
                // The next holder has to wait until there is space.
                Err(Error::NoSpace) => self.world.clock.sleep(RETRY_INTERVAL).await,
                Err(error) => return Err(error),
            }
        }
        self.world.fault_point("revocation: written back").await;
        // This also waits for blocks that another checkpoint is writing.
        while self.state.lock().needs_checkpoint(span) && !bug::is_enabled(Bug::ReleaseUnflushed) {
            let checkpoint = pin!(self.checkpoint(Trim::IfWorthwhile));
            // The revocation need not wait for the trim that follows the writes.
            let written = pin!(self.wait_until(|state| !state.needs_checkpoint(span)));
            select(checkpoint, written).await.factor_first().0?;
        }
        if self.journal.get().is_some_and(|journal| span.contains(journal_lock(journal.slot()))) {
            // Wait for a trim in flight: the journal header will belong to the slot's next holder.
            drop(self.mutexes.checkpoint.lock().await);
        }
        Ok(())
    }

    /// Drops data that could not be written back, because dirty data must not stay under a shared
    /// lock. A process that has the file open gets the error, and all mounts see the disk's data.
    fn drop_unwritable_data(&self, state: &mut State, span: Span) {
        let lost = state.dirty_in(span);
        for ino in &lost {
            tracing::error!(%ino, "cannot write back a revoked file; its latest writes are lost");
            state.drop_inode(*ino);
        }
        let kernel = self.kernel.read().clone();
        if let Some(kernel) = kernel.filter(|_| !lost.is_empty()) {
            self.world.spawn("invalidate lost data", async move {
                for ino in lost {
                    kernel.drop_pages(ino, &|| None).await;
                }
            });
        }
    }

    /// Whether nothing under `span` is lent or awaits write-back or a checkpoint, as is required
    /// once its locks are released. Always `true` for a mount that has stopped, since that writes nothing
    /// more.
    #[must_use]
    pub fn is_clean(&self, span: Span) -> bool {
        let state = self.state.lock();
        let is_lent = inodes_in(span).is_some_and(|range| !state.lent.inodes_in(range).is_empty());
        state.status.is_stopped()
            || (!is_lent && state.dirty_in(span).is_empty() && !state.needs_checkpoint(span))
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
