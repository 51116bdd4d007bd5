//! Inline data: a small synced write travels in the journal record that describes it, and reaches
//! its extent with the next checkpoint. Such an fsync costs one write to one chain.

use blockstore::{Offset, PAGE};

use crate::{
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    txn::{Access, Effect, MAX_UNCOMMITTED_BYTES, Stop, Tx},
    writeback::extent_pool::ExtentPool,
};

/// The most dirty bytes of a file that a record carries: 16 KiB plus the overhead of the pages.
const MAX_INLINE_BYTES: u64 = 17 << 10;

/// The outcome of an attempt to move a file's dirty data into the next record.
enum Attempt {
    /// The file needs no write-back now.
    Done,
    /// The data is small enough, but the file is busy.
    Busy,
    NeedsWriteBack,
}

impl Fs {
    /// Makes the next record cover the data written to `ino` before the call: inline, or else by
    /// [`Fs::write_back`].
    pub(crate) async fn write_for_commit(&self, ino: InodeNo) -> Result<(), Error> {
        if self.try_inline(ino).await? { Ok(()) } else { self.write_back(vec![ino]).await }
    }

    /// Moves the dirty data of `ino` into the next record, if it is small. Waits while such a file is
    /// busy, as a write-back would. Returns whether the file needs no write-back now.
    pub(crate) async fn try_inline(&self, ino: InodeNo) -> Result<bool, Error> {
        let mut pause = None;
        loop {
            match self.run_as(Access::Plan, |tx| tx.try_inline(ino)).await? {
                Attempt::Done => return Ok(true),
                Attempt::NeedsWriteBack => return Ok(false),
                Attempt::Busy => {
                    pause.get_or_insert_with(|| self.pause_write_back(&[ino]));
                    self.wait_until(|state| !state.cache.is_busy(ino)).await?;
                }
            }
        }
    }

    /// As [`Fs::try_inline`], for several files. Returns those that still need write-back.
    pub(crate) async fn try_inline_all(&self, inos: Vec<InodeNo>) -> Result<Vec<InodeNo>, Error> {
        let mut remaining = Vec::new();
        for ino in inos {
            if !self.try_inline(ino).await? {
                remaining.push(ino);
            }
        }
        Ok(remaining)
    }

    /// Runs `work`, which writes or discards `ranges` and flushes the disk. Meanwhile no checkpoint
    /// writes inline pages to those ranges, and afterwards the next record cancels those pages.
    pub(crate) async fn superseding_inline<T>(
        &self,
        ranges: &[(Offset, u64)],
        work: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        self.wait_until(|state| state.journal.begin_overwrite(ranges)).await?;
        let result = self.settling_writes(work).await;
        self.state.lock().journal.end_overwrite(ranges, result.is_ok());
        self.signals.state_changed.notify_waiters();
        result
    }
}

impl Tx<'_> {
    fn try_inline(&mut self, ino: InodeNo) -> Result<Attempt, Stop> {
        let Some(cached) = self.state.cache.inode(ino) else { return Ok(Attempt::Done) };
        if !cached.needs_write_back() {
            return Ok(if cached.busy { Attempt::Busy } else { Attempt::Done });
        }
        let is_too_large = cached.data.dirty_bytes() > MAX_INLINE_BYTES
            || self.state.journal.uncommitted_bytes() > MAX_UNCOMMITTED_BYTES
            // A space segment has only two extents of 1 TiB, and one attempt uses one segment.
            || cached.data.next_dirty((1 << 40) / PAGE).is_some();
        if is_too_large || cached.error.is_some() || !cached.stale_ranges().is_empty() {
            return Ok(Attempt::NeedsWriteBack);
        }
        if cached.busy {
            return Ok(Attempt::Busy);
        }
        let Some(plan) = self.plan(ino, &mut ExtentPool::default())? else {
            return Ok(Attempt::Done);
        };
        self.assign_extents(&plan)?;
        self.record_pages(&plan)?;

        // The attempt must not stop after this point.
        for page in &plan.pages {
            self.state.journal.put_inline(page.at, ino.lock(), page.bytes.clone());
        }
        self.mark_clean(&plan);
        // The record now carries the data, so it need not wait for a write-back.
        self.state.journal.remove_renamed(ino);
        self.effects.push(Effect::Inlined(ino));
        Ok(Attempt::Done)
    }
}
