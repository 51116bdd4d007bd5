//! Inline data: a small synced write travels in the journal record that describes it, and reaches
//! its extent with the next checkpoint. Such an fsync costs one commit. While write-back is
//! [stalled](super::stall), so does any sync that fits in the journal.

use std::pin::pin;

use blockstore::{Offset, PAGE};
use bytes::Bytes;
use futures_util::future::{Either, select, try_join_all};

use crate::{
    cache::state::{allocation::map_entries, entry::CachedInode, file_pages::address},
    error::Error,
    journal::{
        JournalWriter,
        state::{MAX_UNCOMMITTED_BYTES, inline::PAGE_OVERHEAD},
    },
    layout::geometry::InodeNo,
    state::State,
    txn::{Access, Effect, Stop, Tx},
    writeback::{Writeback, extent_pool::ExtentPool},
};

/// If at most this many renamed files are dirty, the record may carry their data inline.
const MAX_INLINE_RENAMED_FILES: usize = 200;
/// Up to this many larger renamed files are each treated like a synced file.
const MAX_SYNCED_RENAMED_FILES: usize = 4;
/// After this many rounds of writing back renamed files, renames of dirty files wait until the
/// commit has gone through.
const MAX_RENAME_ROUNDS: u32 = 4;
/// The most inline bytes of each file in a batch: 16 KiB plus the overhead of the pages.
pub(super) const MAX_BATCH_BYTES: u64 = 17 << 10;
/// The same for a synced file: 128 KiB at any offset.
const MAX_SYNC_BYTES: u64 = 137 << 10;
/// The most pages of one file in a record. A stalled file with more takes several records.
const MAX_RECORD_PAGES: usize = 520;
/// The most pages that a record zeroes in place of a discard.
const MAX_ZEROED_PAGES: usize = 4096;
/// A larger allocation map would not fit in a record beside [`MAX_RECORD_PAGES`].
const MAX_MAP_ENTRIES: u64 = 8192;

/// The outcome of an attempt to move a file's dirty data into the next record.
enum Attempt {
    /// The file needs no write-back now.
    Done,
    /// The data may be inline, but the file is busy.
    Busy,
    /// The record has no space for the data, or for the rest of it.
    RecordFull,
    NeedsWriteBack,
}

/// What a task does when the next record is full.
#[derive(Clone, Copy)]
enum WhenRecordFull {
    Commit,
    /// For the commit task, which cannot wait for itself.
    WriteBack,
}

impl Writeback {
    /// Makes the next record cover the data written to `ino` before the call: inline, or else by
    /// [`Self::write_back`].
    pub(crate) async fn write_for_commit(&self, ino: InodeNo) -> Result<(), Error> {
        self.write_for_sync(ino, WhenRecordFull::Commit).await
    }

    async fn write_for_sync(&self, ino: InodeNo, when_full: WhenRecordFull) -> Result<(), Error> {
        let is_rerouted =
            |state: &State| state.stalls.is_stalled() && self.fits_in_journal(state, ino);
        let mut pause = None;
        loop {
            let attempt = self.driver.run_as(Access::Plan, |tx| {
                let may_inline =
                    is_small(tx.state, ino, self.max_sync_bytes()) || is_rerouted(tx.state);
                tx.try_inline(ino, may_inline, &self.journal)
            });
            match (attempt.await?, when_full) {
                (Attempt::Done, _) => return Ok(()),
                (Attempt::RecordFull, WhenRecordFull::Commit) => self.journal.commit().await?,
                (Attempt::RecordFull, WhenRecordFull::WriteBack) => {
                    return self.write_back(vec![ino]).await;
                }
                (Attempt::Busy, _) => {
                    pause.get_or_insert_with(|| self.ctx.pause_write_back(&[ino]));
                    let _waiting = self.register_sync(ino);
                    self.ctx.wait_until(|state| !state.cache.is_busy(ino)).await?;
                }
                (Attempt::NeedsWriteBack, _) => {
                    let _waiting = self.register_sync(ino);
                    let written = pin!(self.write_back(vec![ino]));
                    let rerouted = pin!(
                        self.ctx
                            .wait_until(|state| !state.cache.is_busy(ino) && is_rerouted(state))
                    );
                    match select(written, rerouted).await {
                        Either::Left((written, _)) => return written,
                        Either::Right((rerouted, _)) => rerouted?,
                    }
                }
            }
        }
    }

    /// Inline pages stay in memory until the next checkpoint, so a tiny cache takes fewer.
    pub(super) fn max_sync_bytes(&self) -> u64 {
        (self.ctx.config.cache_bytes / 256).clamp(MAX_BATCH_BYTES, MAX_SYNC_BYTES)
    }

    /// Whether the journal can take all dirty data of `ino`, and still has space for small syncs.
    pub(super) fn fits_in_journal(&self, state: &State, ino: InodeNo) -> bool {
        let Some(cached) = state.cache.inode(ino) else { return false };
        let memory =
            (self.ctx.config.cache_bytes / 2).saturating_sub(state.journal.checkpoint_cost());
        let limit = memory.min(self.journal.free_bytes() / 3 * 2);
        // A crash between two records must not expose a part of an append or of a renamed file.
        let may_split = !cached.has_appends && !state.journal.waits_for(ino);
        let fits = cached.data.dirty_bytes() <= limit
            && (may_split || cached.data.runs.dirty_page_lengths().nth(MAX_RECORD_PAGES).is_none())
            && map_entries(&cached.inode).is_none_or(|entries| entries <= MAX_MAP_ENTRIES)
            && can_be_inline(cached)
            && stale_pages(cached).is_some();
        fits || is_small(state, ino, self.max_sync_bytes())
    }

    /// Moves the dirty data of `ino` into the next record, if that is at most `limit` bytes. Waits
    /// while such a file is busy, as a write-back would. Returns whether the file needs no write-back
    /// now.
    pub(crate) async fn try_inline(&self, ino: InodeNo, limit: u64) -> Result<bool, Error> {
        let mut pause = None;
        loop {
            let attempt = self.driver.run_as(Access::Plan, |tx| {
                let may_inline = is_small(tx.state, ino, limit);
                tx.try_inline(ino, may_inline, &self.journal)
            });
            match attempt.await? {
                Attempt::Done => return Ok(true),
                Attempt::NeedsWriteBack | Attempt::RecordFull => return Ok(false),
                Attempt::Busy => {
                    pause.get_or_insert_with(|| self.ctx.pause_write_back(&[ino]));
                    let _waiting = self.register_sync(ino);
                    self.ctx.wait_until(|state| !state.cache.is_busy(ino)).await?;
                }
            }
        }
    }

    /// As [`Self::try_inline`], for several files. Returns those that still need write-back.
    pub(super) async fn try_inline_all(&self, inos: Vec<InodeNo>) -> Result<Vec<InodeNo>, Error> {
        let mut remaining = Vec::new();
        for ino in inos {
            if !self.try_inline(ino, MAX_BATCH_BYTES).await? {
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
        if files.len() <= MAX_SYNCED_RENAMED_FILES {
            // Every sync of the mount waits for these files.
            let write = |ino| self.write_for_sync(ino, WhenRecordFull::WriteBack);
            try_join_all(files.into_iter().map(write)).await?;
        } else {
            self.write_back(files).await?;
        }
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

fn can_be_inline(cached: &CachedInode) -> bool {
    // A space segment has only two extents of 1 TiB, and one attempt uses one segment.
    cached.error.is_none() && cached.data.runs.next_dirty((1 << 40) / PAGE).is_none()
}

/// Whether `ino` has at most `limit` dirty bytes, and needs no discard.
fn is_small(state: &State, ino: InodeNo, limit: u64) -> bool {
    state.cache.inode(ino).is_some_and(|cached| {
        cached.data.dirty_bytes() <= limit
            && can_be_inline(cached)
            && cached.stale_ranges().is_empty()
    })
}

/// The numbers and addresses of the pages that must be zeroed before the file grows over them
/// without a discard. `None` if there are too many.
fn stale_pages(cached: &CachedInode) -> Option<Vec<(u64, Offset)>> {
    if cached.stale_ranges().is_empty() {
        return Some(Vec::new());
    }
    let added = cached.inode.size.div_ceil(PAGE)..cached.size.div_ceil(PAGE);
    let holes = cached.data.runs.not_dirty_in(added).flatten();
    let holes: Vec<u64> = holes.take(MAX_ZEROED_PAGES + 1).collect();
    let with_address = |page: &u64| Some((*page, address(&cached.inode, *page)?));
    (holes.len() <= MAX_ZEROED_PAGES).then(|| holes.iter().filter_map(with_address).collect())
}

impl Tx<'_> {
    fn try_inline(
        &mut self,
        ino: InodeNo,
        may_inline: bool,
        journal: &JournalWriter,
    ) -> Result<Attempt, Stop> {
        let Some(cached) = self.state.cache.inode(ino) else { return Ok(Attempt::Done) };
        if !cached.needs_write_back() {
            return Ok(if cached.busy { Attempt::Busy } else { Attempt::Done });
        }
        let Some(stale) = may_inline.then(|| stale_pages(cached)).flatten() else {
            return Ok(Attempt::NeedsWriteBack);
        };
        if cached.busy {
            return Ok(Attempt::Busy);
        }
        let lengths = cached.data.runs.dirty_page_lengths().take(MAX_RECORD_PAGES);
        let bytes = lengths.map(|length| length + PAGE_OVERHEAD).sum::<u64>()
            + stale.len() as u64 * PAGE_OVERHEAD;
        if self.state.journal.uncommitted_bytes() + bytes > MAX_UNCOMMITTED_BYTES {
            return Ok(Attempt::RecordFull);
        }
        let mut pool = ExtentPool::new(journal, Vec::new());
        let Some(mut plan) = self.plan_pages(ino, MAX_RECORD_PAGES as u64, &mut pool)? else {
            return Ok(Attempt::Done);
        };
        // Pages of zeros replace the discards, so the rest of the extents may stay stale.
        plan.discards.clear();
        self.assign_extents(&plan)?;
        self.record_pages(&plan)?;

        // The attempt must not stop after this point.
        for (_, at) in stale.into_iter().filter(|(page, _)| page * PAGE < plan.size) {
            self.state.journal.put_inline(at, ino.lock(), Bytes::new());
        }
        for planned in &plan.runs {
            for (page, bytes) in (0..).zip(planned.run.copy_pages()) {
                self.state.journal.put_inline(
                    Offset(planned.at.0 + page * PAGE),
                    ino.lock(),
                    bytes,
                );
            }
        }
        self.mark_clean(&plan);
        self.effects.push(Effect::Inlined(ino));
        if plan.is_partial {
            return Ok(Attempt::RecordFull);
        }
        // The record now carries the data, so it need not wait for a write-back.
        self.state.journal.remove_renamed(ino);
        Ok(Attempt::Done)
    }
}
