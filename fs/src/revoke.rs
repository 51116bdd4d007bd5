//! Lock revocation: flushes what a span of locks protects, and drops it from all caches.
//!
//! The order of the steps avoids deadlocks with the kernel. To drop a page, the kernel waits for
//! the request that holds it, so reads and writes are still served during the invalidation. All
//! other operations wait at the gate, and the state mutex is not held.

use std::sync::Arc;

use futures_util::future::join;
use lockservice::{Mode, Span};

use crate::{
    barrier::Barrier,
    bug::Bug,
    coherence::{
        advisory::{Advisory, turn_locks::LOCK_TURNS},
        invalidate::Invalidator,
        open_files::OpenLocks,
    },
    context::Context,
    layout::{
        features::LOCK_IN_USE,
        geometry::{InodeNo, LOCK_BARRIER, LOCK_BEFORE_BARRIER, LOCK_OPENS, LOCK_UNCHANGED},
        quota::has_quota_locks,
        span::{has_only_kind, inodes_in},
    },
    quota::Quotas,
    sharing::Sharing,
    state::gates::Stage,
    writeback::Writeback,
};

/// Takes the other owners through the steps of a revocation.
pub(crate) struct Revoker {
    pub ctx: Arc<Context>,
    pub writeback: Arc<Writeback>,
    pub barrier: Arc<Barrier>,
    pub invalidator: Arc<Invalidator>,
    pub open_locks: Arc<OpenLocks>,
    pub advisory: Arc<Advisory>,
    pub quotas: Arc<Quotas>,
    pub sharing: Arc<Sharing>,
}

impl Revoker {
    /// Returns when `span` may be released, or downgraded to `keep`.
    pub(crate) async fn revoke(&self, span: Span, keep: Option<Mode>) {
        self.advisory.end_turns_in(span).await;
        if has_only_kind(span, LOCK_TURNS) {
            return;
        }
        if has_only_kind(span, LOCK_OPENS) {
            if keep.is_some() {
                self.open_locks.release_unused(span);
            }
            return;
        }
        if span == Span::one(LOCK_UNCHANGED) {
            return self.barrier.release_when_idle();
        }
        if span == Span::one(LOCK_BEFORE_BARRIER) {
            return self.barrier.prepare_for_snapshot().await;
        }
        if span.contains(LOCK_IN_USE) {
            self.barrier.leave_for_revert().await;
        }
        if span.contains(LOCK_BARRIER) {
            self.barrier.release().await;
        }
        if span != Span::one(LOCK_BARRIER) {
            self.revoke_cached(span, keep).await;
        }
    }

    /// Drops what is cached under shared inode locks that were taken while the lease had lapsed.
    /// Returns `false` if a revocation would have had to do more before the release.
    ///
    /// Such a lock covers no change, loan or local advisory lock: a downgrade ends all three.
    pub(crate) async fn forfeit(&self, span: Span) -> bool {
        let referenced = {
            let mut state = self.ctx.state.lock();
            let may_be_freed = |ino: InodeNo| {
                ino != InodeNo::ROOT
                    && self.ctx.locks.granted(ino.open_lock(), Mode::Shared).is_none()
                    && !Bug::ForfeitedFileStaysOpen.is_enabled()
            };
            if inodes_in(span)
                .is_some_and(|range| state.open_files.open_in(range).any(may_be_freed))
                || !state.is_idle(span)
            {
                return false;
            }
            // The gate invalidates the loads in flight.
            let gate = state.gates.open(span, None);
            state.gates.advance(gate, Stage::Finished);
            if !Bug::ForfeitedCacheKept.is_enabled() {
                state.drop_span(span);
            }
            state.open_files.referenced_in(span).collect()
        };
        let kernel = self.ctx.kernel.read().clone();
        if let Some(kernel) = kernel {
            self.invalidator.invalidate_inodes(&*kernel, referenced).await;
        }
        true
    }

    /// Flushes what `span` protects, and drops it from the caches unless `keep` is given.
    async fn revoke_cached(&self, span: Span, keep: Option<Mode>) {
        let file = InodeNo::of_lock(span.start()).filter(|ino| span == Span::one(ino.lock()));
        if let Some(ino) = file {
            self.sharing.before_revocation(ino, keep).await;
        }
        let started = self.ctx.world.clock.now();
        let Some(revocation) = self.ctx.state.lock().begin_revocation(span, keep, started) else {
            return;
        };
        let is_downgrade = keep.is_some();
        if revocation.scan_detected && !revocation.is_closing {
            self.writeback.start_flush_for_scan();
        }
        let flush = self.ctx.watch_write_back(self.writeback.flush_early(span));
        join(flush, self.sharing.recall_span(span)).await;
        if !is_downgrade {
            self.open_locks.acquire(span).await;
        }
        if !revocation.is_closing {
            self.advisory.publish_in(span).await;
            // After a downgrade the kernel may keep its pages, except those in writable mappings.
            if !is_downgrade || revocation.has_mappings {
                self.invalidator
                    .invalidate_and_close_gate(span, revocation.gate, is_downgrade)
                    .await;
            }
        }
        self.ctx.state.lock().gates.advance(revocation.gate, Stage::Closed);
        let releases_quota = !is_downgrade && has_quota_locks(span);
        let published = if releases_quota { self.quotas.publish_usage().await } else { Ok(()) };
        let flushed = self.ctx.watch_write_back(self.writeback.flush_span(span)).await;
        if let Err(error) = published.and(flushed) {
            // Unflushed changes cannot be handed over. Recovery must replay the journal instead.
            self.ctx.fail(error);
        }
        {
            let mut state = self.ctx.state.lock();
            self.ctx.keep(|| state.unsaved_files_in(span));
            if is_downgrade {
                self.writeback.drop_unwritable_data(&mut state, span);
            } else {
                state.drop_span(span);
            }
            state.gates.advance(revocation.gate, Stage::Finished);
            if let Some(ino) = file {
                let now = self.ctx.world.clock.now();
                let is_awaited = state.contention.is_awaited(ino);
                state.turns.on_revoked(ino.lock(), is_awaited, now.since(started), now);
            }
        }
        let took = self.ctx.world.clock.now().since(started);
        self.ctx.latencies.revocations.record(took);
        tracing::debug!(?span, ?keep, ?took, "revocation finished");
        self.ctx.signals.state_changed.notify_waiters();
    }
}
