//! Inline data: a small synced write travels in the journal record that describes it, and reaches
//! its extent with the next checkpoint. Such an fsync costs one write to one chain.

use blockstore::PAGE;

use crate::{
    cache::state::entry::CachedInode,
    error::Error,
    journal::{JournalWriter, state::MAX_UNCOMMITTED_BYTES},
    layout::geometry::InodeNo,
    txn::{Access, Effect, Stop, Tx},
    writeback::{Writeback, extent_pool::ExtentPool},
};

/// If at most this many renamed files are dirty, the record may carry their data inline.
const MAX_INLINE_RENAMED_FILES: usize = 200;
/// After this many rounds of writing back renamed files, renames of dirty files wait until the
/// commit has gone through.
const MAX_RENAME_ROUNDS: u32 = 4;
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

impl Writeback {
    /// Makes the next record cover the data written to `ino` before the call: inline, or else by
    /// [`Self::write_back`].
    pub(crate) async fn write_for_commit(&self, ino: InodeNo) -> Result<(), Error> {
        if self.try_inline(ino).await? { Ok(()) } else { self.write_back(vec![ino]).await }
    }

    /// Moves the dirty data of `ino` into the next record, if it is small. Waits while such a file is
    /// busy, as a write-back would. Returns whether the file needs no write-back now.
    pub(crate) async fn try_inline(&self, ino: InodeNo) -> Result<bool, Error> {
        let mut pause = None;
        loop {
            match self.driver.run_as(Access::Plan, |tx| tx.try_inline(ino, &self.journal)).await? {
                Attempt::Done => return Ok(true),
                Attempt::NeedsWriteBack => return Ok(false),
                Attempt::Busy => {
                    pause.get_or_insert_with(|| self.ctx.pause_write_back(&[ino]));
                    self.ctx.wait_until(|state| !state.cache.is_busy(ino)).await?;
                }
            }
        }
    }

    /// As [`Self::try_inline`], for several files. Returns those that still need write-back.
    pub(super) async fn try_inline_all(&self, inos: Vec<InodeNo>) -> Result<Vec<InodeNo>, Error> {
        let mut remaining = Vec::new();
        for ino in inos {
            if !self.try_inline(ino).await? {
                remaining.push(ino);
            }
        }
        Ok(remaining)
    }

    /// Writes back the files that were renamed while dirty. More are renamed meanwhile, but fewer
    /// in each round, and the record carries the last few inline. A file whose write-back fails
    /// keeps its error and does not delay the commit.
    pub(crate) async fn write_back_renamed(&self, round: u32) -> Result<(), Error> {
        let is_last_round = round >= MAX_RENAME_ROUNDS;
        let renamed: Vec<InodeNo> = {
            let mut state = self.ctx.state.lock();
            state.journal.set_renames_must_wait(is_last_round);
            state.journal.renamed().iter().copied().collect()
        };
        let mut files = renamed.clone();
        if files.len() <= MAX_INLINE_RENAMED_FILES {
            files = self.try_inline_all(files).await?;
        }
        self.write_back(files).await?;
        let mut state = self.ctx.state.lock();
        for ino in renamed {
            let cached = state.cache.inode(ino).filter(|cached| cached.error.is_none());
            // The file may have been written to and renamed again.
            if is_last_round || !cached.is_some_and(CachedInode::needs_write_back) {
                state.journal.remove_renamed(ino);
            }
        }
        Ok(())
    }
}

impl Tx<'_> {
    fn try_inline(&mut self, ino: InodeNo, journal: &JournalWriter) -> Result<Attempt, Stop> {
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
        let Some(plan) = self.plan(ino, &mut ExtentPool::new(journal, Vec::new()))? else {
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
