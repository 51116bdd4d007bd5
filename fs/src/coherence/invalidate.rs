//! Invalidates the kernel's caches under a revoked lock while programs keep using the files.
//!
//! To drop a page, the kernel waits for the request that holds it, so requests must still be
//! served. Each of them may cache a page again, so the invalidation repeats until a round passes
//! without I/O. A program in a tight loop would prevent that. Its requests are therefore paused
//! briefly, and resumed only if the kernel turns out to be waiting for them.
//!
//! A program that stores to a mapping can dirty pages as fast as the kernel writes them back. So
//! requests also stay paused for as long as that write-back goes on.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use lockservice::{Mode, Span};

use crate::{
    bug::Bug,
    context::Context,
    kernel::{KernelCache, MAX_IO_PAUSE},
    layout::{geometry::InodeNo, inode::FileType},
    state::{State, gates::GateId},
};

/// The most inodes that are invalidated concurrently.
const MAX_CONCURRENT_INVALIDATIONS: usize = 64;
/// The rounds of invalidation before I/O is paused.
const ROUNDS_BEFORE_PAUSE: u32 = 3;
/// The time for busy programs to run into the pause. The invalidation does not wait for the pages
/// of requests that are already waiting.
const PAUSE_DELAY: Duration = Duration::from_millis(1);

/// Invalidates the kernel's caches of a mount.
pub(crate) struct Invalidator {
    ctx: Arc<Context>,
}

/// A write of mapped pages in progress.
pub(crate) struct MappedWrite<'a> {
    ctx: &'a Context,
    ino: InodeNo,
}

impl Drop for MappedWrite<'_> {
    fn drop(&mut self) {
        let mut state = self.ctx.state.lock();
        state.mappable_pages.end_write(self.ino);
        state.gates.register_mapped_write(self.ino.lock());
    }
}

/// An invalidation of a file that may have dirty pages.
struct Drain<'a> {
    ctx: &'a Context,
    ino: InodeNo,
}

impl<'a> Drain<'a> {
    fn begin(ctx: &'a Context, ino: InodeNo) -> Self {
        ctx.state.lock().mappable_pages.begin_drain(ino);
        Self { ctx, ino }
    }
}

impl Drop for Drain<'_> {
    fn drop(&mut self) {
        self.ctx.state.lock().mappable_pages.end_drain(self.ino);
    }
}

impl Invalidator {
    pub(crate) fn new(ctx: &Arc<Context>) -> Arc<Self> {
        Arc::new(Self { ctx: Arc::clone(ctx) })
    }

    /// Invalidates the inodes under `span`, or with `only_mapped` those that may be mapped for
    /// writing. Closes `gate` after a round without I/O.
    ///
    /// There is no deadline: a mount that never gets there is fenced, like any that keeps a lock
    /// too long. Giving up is unsafe, because a page left in a mapping would later overwrite the
    /// writes of other mounts.
    pub(crate) async fn invalidate_and_close_gate(
        &self,
        span: Span,
        gate: GateId,
        only_mapped: bool,
    ) {
        let kernel = self.ctx.kernel.read().clone();
        let Some(kernel) = kernel.filter(|_| !Bug::KernelKeeps.is_enabled()) else { return };
        let mut was_paused = false;
        for round in 0.. {
            tracing::debug!(?span, round, "invalidating the kernel cache");
            if round >= ROUNDS_BEFORE_PAUSE || was_paused {
                self.ctx.state.lock().gates.pause_io(gate);
                self.ctx.world.clock.sleep(PAUSE_DELAY).await;
            }
            let inos = {
                let mut state = self.ctx.state.lock();
                let used = state.gates.take_used(gate);
                let is_due = |ino: &InodeNo| round == 0 || used.contains(&ino.lock());
                let is_wanted = |ino: &InodeNo| !only_mapped || state.open_files.is_mapped(*ino);
                state.open_files.referenced_in(span).filter(is_wanted).filter(is_due).collect()
            };
            was_paused |=
                self.await_invalidation(span, gate, self.invalidate_inodes(&*kernel, inos)).await;
            if self.ctx.state.lock().gates.close_if_unused(gate) {
                return;
            }
        }
    }

    /// Waits for `invalidation`. If that takes long, pauses the I/O at `gate` while the kernel is
    /// writing mapped pages back. Otherwise resumes it, since the kernel may be waiting for it. Returns
    /// whether it has paused I/O.
    async fn await_invalidation(
        &self,
        span: Span,
        gate: GateId,
        invalidation: impl Future<Output = ()> + Send,
    ) -> bool {
        let world = &self.ctx.world;
        let mut invalidation = pin!(invalidation);
        let mut has_paused = false;
        let late_at = world.clock.now() + MAX_IO_PAUSE;
        while world.until(world.clock.now() + MAX_IO_PAUSE, &mut invalidation).await.is_err() {
            let mut state = self.ctx.state.lock();
            let is_writing =
                state.mappable_pages.being_written().any(|it| span.contains(it.lock()));
            if state.gates.take_mapped_writes(gate) || is_writing {
                state.gates.pause_io(gate);
                has_paused = true;
            } else {
                self.resume_io(&mut state, gate);
            }
        }
        // A late invalidation may have finished only because it mistook the paused requests for
        // requests that wait for a lock.
        if world.clock.now() >= late_at {
            self.resume_io(&mut self.ctx.state.lock(), gate);
        }
        has_paused
    }

    fn resume_io(&self, state: &mut State, gate: GateId) {
        if state.gates.resume_io(gate) {
            self.ctx.signals.state_changed.notify_waiters();
        }
    }

    /// Counts a write of mapped pages until the result is dropped.
    pub(crate) fn begin_mapped_write(&self, ino: InodeNo) -> MappedWrite<'_> {
        self.ctx.state.lock().mappable_pages.begin_write(ino);
        MappedWrite { ctx: &self.ctx, ino }
    }

    /// Invalidates exactly `inos`. A page of another inode may be held by a read that waits for a
    /// lock, and waiting for it could deadlock two mounts.
    pub(crate) async fn invalidate_inodes(&self, kernel: &dyn KernelCache, inos: Vec<InodeNo>) {
        let invalidate = |ino| async move {
            let kind = {
                let state = self.ctx.state.lock();
                let borrowed = state.borrowed.get(ino);
                borrowed.map_or_else(|| state.cache.file_type(ino), |loan| loan.inode.file_type())
            };
            let ino = self.ctx.state.lock().replica_files.kernel_number(ino);
            // If the inode is not cached, it may be a directory.
            if kind.is_none_or(|kind| kind == FileType::Directory) {
                kernel.drop_names(ino).await;
            }
            let _drain = self.may_have_dirty_mappings(ino).then(|| Drain::begin(&self.ctx, ino));
            kernel.drop_pages(ino, &|| self.cached_size(ino)).await;
            if self.may_have_dirty_mappings(ino) {
                kernel.wait_for_mapped_writes(ino).await;
            }
        };
        stream::iter(inos).for_each_concurrent(MAX_CONCURRENT_INVALIDATIONS, invalidate).await;
    }

    /// Invalidates the pages of `ino` that a program could change through a mapping. I/O continues,
    /// so the file may have such pages again afterwards.
    pub(crate) async fn drop_mappable_pages(&self, ino: InodeNo) {
        let id = {
            let mut state = self.ctx.state.lock();
            if !state.has_mappable_pages(ino) || state.status.is_closing() {
                return;
            }
            state.mappable_pages.begin_drop(ino)
        };
        let kernel = self.ctx.kernel.read().clone();
        if let Some(kernel) = kernel.filter(|_| !Bug::MappablePagesKept.is_enabled()) {
            self.invalidate_inodes(&*kernel, vec![ino]).await;
        }
        self.ctx.state.lock().mappable_pages.finish_drop(ino, id);
    }

    /// Implements [`crate::Fs::cached_size`].
    pub(crate) fn cached_size(&self, ino: InodeNo) -> Option<u64> {
        let mut state = self.ctx.state.lock();
        let ino = state.replica_files.current(ino).ok()?;
        if let Some(loan) = state.borrowed.get(ino) {
            return loan
                .size
                .filter(|_| self.ctx.world.clock.now() < loan.until)
                .map(|size| size.bytes);
        }
        if state.open_files.is_open(ino) {
            state.cache.unpack(ino);
        }
        let cached = state.cache.inode(ino).filter(|cached| cached.is_regular())?;
        let is_held = !state.gates.blocks_io(ino.lock(), Mode::Shared)
            && self.ctx.locks.held(ino.lock(), Mode::Shared).is_some();
        is_held.then_some(cached.size)
    }

    /// Implements [`crate::Fs::may_have_dirty_mappings`].
    pub(crate) fn may_have_dirty_mappings(&self, ino: InodeNo) -> bool {
        let state = self.ctx.state.lock();
        state.open_files.is_mapped(ino)
            && !state.gates.blocks_io(ino.lock(), Mode::Exclusive)
            && self.ctx.locks.granted(ino.lock(), Mode::Exclusive).is_some()
    }
}
