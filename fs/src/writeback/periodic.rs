//! The write-back that no call waits for: of old data, under memory pressure, and after a failure.

use futures_util::future::join_all;
use world::background;

use crate::{
    disk::MAX_CONCURRENT_WRITES, layout::geometry::InodeNo, timing::SAVE_AFTER,
    writeback::Writeback,
};

/// The most files in one background write-back job, and the bytes after which it takes no more.
const MAX_JOB_FILES: usize = 4096;
const MAX_JOB_BYTES: u64 = 32 << 20;

impl Writeback {
    /// Runs jobs until no file is due.
    pub(crate) async fn write_back_due(&self) {
        loop {
            let started = self.ctx.world.clock.now();
            let due = self.files_due();
            // A file whose write-back failed is skipped until its error is reported, or until
            // `retry_failed` succeeds.
            if due.is_empty() {
                return background::succeeded();
            }
            let written = self.write_back(due.clone()).await;
            background::record(&written);
            if written.is_err() {
                return;
            }
            let state = &mut *self.ctx.state.lock();
            if state.last_change + SAVE_AFTER <= started && self.ctx.config.saves_when_idle {
                self.ctx.signals.commit.notify_one();
            }
            state.writeback.requeue(&mut state.cache, &due, started);
        }
    }

    /// Retries the failed write-back of files that are not open, because no call will ask for them.
    /// Each file gets its own job, since one failure fails a whole job. Stops if the disk is full.
    pub(crate) async fn retry_failed(&self) {
        let failed: Vec<InodeNo> = {
            let state = self.ctx.state.lock();
            let closed = state.writeback.files().filter(|ino| !state.open_files.is_open(*ino));
            closed
                .filter(|ino| state.cache.inode(*ino).is_some_and(|it| it.error.is_some()))
                .collect()
        };
        if failed.is_empty() {
            background::succeeded();
        }
        for batch in failed.chunks(MAX_CONCURRENT_WRITES) {
            let written = join_all(batch.iter().map(|ino| self.write_back(vec![*ino]))).await;
            background::record(&written.into_iter().try_for_each(|result| result));
            let state = &mut *self.ctx.state.lock();
            for ino in batch.iter().filter(|ino| !state.open_files.is_open(**ino)) {
                let Some(cached) = state.cache.inode_mut(*ino) else { continue };
                if !cached.needs_write_back() {
                    cached.error = None;
                } else if cached.hit_enospc {
                    return;
                }
            }
        }
    }

    /// The files for the next background write-back job: the oldest ones, or else the streams.
    fn files_due(&self) -> Vec<InodeNo> {
        let now = self.ctx.world.clock.now();
        let state = &mut *self.ctx.state.lock();
        // Written data stays in memory until it is committed.
        if state.stalls.is_stalled() || state.written.bytes() > self.ctx.config.cache_bytes / 2 {
            return Vec::new();
        }
        let has_pressure = state.has_dirty_pressure(self.ctx.config.cache_bytes);
        let mut bytes = 0;
        let mut due = Vec::new();
        for (ino, since) in state.writeback.files_with_times() {
            let is_old = now.since(since) >= self.ctx.config.data_push_after
                || state.writeback.was_made_due(since);
            if !(is_old || has_pressure) || due.len() == MAX_JOB_FILES || bytes > MAX_JOB_BYTES {
                break;
            }
            if state.writeback.can_start(&state.cache, ino) {
                bytes += state.cache[ino].data.dirty_bytes();
                due.push(ino);
            }
        }
        if due.is_empty() { state.writeback.take_streams(&state.cache) } else { due }
    }
}
