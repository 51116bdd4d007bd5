//! Tracks each metadata change from the cache, through the journal, to its final address.
//!
//! A change is first *uncommitted*: the cached block is marked as changed. A commit turns all
//! changes into one record and keeps an image of each block. A checkpoint writes the images in
//! place, after which the journal can be trimmed.

mod audit;
pub(crate) mod blocks;
pub(crate) mod inline;
mod ledger;
pub(crate) mod record;

use std::collections::{BTreeMap, BTreeSet};

use blockstore::Offset;
use bytes::Bytes;
use lockservice::{Name, Span};

use self::{blocks::JournaledBlocks, inline::InlinePages};
use crate::{
    cache::state::{Cache, INODE_COST, PAGE_COST, entry::Content},
    layout::{
        geometry::InodeNo,
        record::{Change, Lsn},
    },
    quota::state::ledger::Ledger,
};

/// Operations wait for a commit once the uncommitted changes exceed this size, because all of them
/// must fit in one journal record.
pub(crate) const MAX_UNCOMMITTED_BYTES: u64 = 3 << 20;

/// The most bytes that a changed inode takes in a record.
pub(crate) const INODE_RECORD_BYTES: u64 = 576;
/// The most bytes that a changed metadata page takes in a record.
const PAGE_RECORD_BYTES: u64 = 4096 + 64;

/// The uncommitted changes, and the journaled blocks that await a checkpoint.
///
/// Invariants:
/// - Every cached inode or page that is marked as changed is listed in `changed_inodes` or
///   `changed_pages`. The lists may also name entries that have left the cache.
/// - `uncommitted_bytes` is an upper bound on the changes in the next record.
/// - `committed <= last_change`.
/// - An image in `journaled` is newer than one in `checkpointing`, and both are newer than the
///   disk. Readers must try [`JournalState::image`] before the disk.
/// - No record with all changes is built while `renamed` has entries.
#[derive(Default)]
pub(crate) struct JournalState {
    changed_inodes: Vec<InodeNo>,
    changed_pages: Vec<Offset>,
    /// The locks of the changes in the record that is not durable yet.
    committing: Vec<Name>,
    /// Changed pages that count at their full size, although their delta may be smaller.
    overestimated_pages: Vec<Offset>,
    uncommitted_bytes: u64,
    /// The sequence number of the last change.
    last_change: u64,
    /// All changes up to this sequence number are durable.
    committed: u64,
    /// The last change that is not durable yet, for each quota number of a linked inode.
    uncommitted_quotas: BTreeMap<u32, u64>,
    /// `last_change` at the last [`JournalState::audit`] that walked the cache.
    last_audit: u64,
    /// All changes up to this sequence number are checkpointed.
    checkpointed: u64,
    /// The value of `checkpointed` once the running checkpoint has finished.
    checkpoint_target: u64,
    /// The counter in the last block version.
    last_version: u64,
    /// Files that were dirty when they or a directory were renamed. The next record waits for their
    /// write-back, so that no crash exposes an empty file under the new name.
    renamed: BTreeSet<InodeNo>,
    /// A commit has waited too long for `renamed`. Further renames of dirty files must wait for
    /// their own write-back, or the commit would starve.
    renames_must_wait: bool,
    /// Blocks that are in the journal and await the next checkpoint.
    journaled: JournaledBlocks,
    /// Blocks that the running checkpoint is writing.
    checkpointing: JournaledBlocks,
    /// File pages that are journaled with the metadata.
    inline: InlinePages,
    /// The quota usage that is journaled with the inodes.
    ledger: Ledger,
    /// The number of finished checkpoints. A metadata load that overlaps one discards its result.
    checkpoints: u64,
    /// Ticks for which something has awaited a checkpoint.
    checkpoint_age: u64,
    /// The disk has refused metadata for lack of space. The write is retried until it succeeds.
    disk_full: bool,
}

impl JournalState {
    /// Records a change of the cached inode `ino`.
    pub(crate) fn inode_changed(&mut self, cache: &mut Cache, ino: InodeNo) {
        self.last_change += 1;
        let Some(cached) = cache.inode_mut(ino) else { return };
        self.update_ledger(|ledger| ledger.update_charge(cached));
        cached.needs_new_version = false;
        if cached.inode.links > 0 {
            self.uncommitted_quotas.insert(cached.inode.quota, self.last_change);
        }
        if !cached.changed {
            cached.changed = true;
            self.changed_inodes.push(ino);
            self.uncommitted_bytes += INODE_RECORD_BYTES;
        }
    }

    /// Records a change of the cached page at `at`. `base` is its content before the change.
    pub(crate) fn page_changed(&mut self, cache: &mut Cache, at: Offset, base: Option<Content>) {
        self.last_change += 1;
        if let Some(page) = cache.page_mut(at)
            && page.record_bytes < PAGE_RECORD_BYTES
        {
            if !page.changed {
                page.changed = true;
                page.base = base;
                self.changed_pages.push(at);
            }
            self.uncommitted_bytes += PAGE_RECORD_BYTES - page.record_bytes;
            page.record_bytes = PAGE_RECORD_BYTES;
            if page.base.is_some() {
                self.overestimated_pages.push(at);
            }
        }
    }

    /// Lowers [`Self::uncommitted_bytes`] by computing the deltas of changed pages. Most of them
    /// differ by a single directory entry.
    pub(crate) fn refine_estimate(&mut self, cache: &mut Cache) {
        for at in self.overestimated_pages.drain(..) {
            let Some(page) = cache.page_mut(at) else { continue };
            let Some(base) = page.base.as_ref().filter(|_| page.changed) else { continue };
            let bytes = Change::size_between(base.bytes(), page.content.bytes()) as u64;
            let bytes = bytes.min(page.record_bytes);
            self.uncommitted_bytes -= page.record_bytes - bytes;
            page.record_bytes = bytes;
        }
    }

    pub(crate) const fn uncommitted_bytes(&self) -> u64 {
        self.uncommitted_bytes
    }

    pub(crate) const fn last_change(&self) -> u64 {
        self.last_change
    }

    /// Whether the changes up to sequence number `change` are durable.
    pub(crate) const fn has_committed(&self, change: u64) -> bool {
        self.committed >= change
    }

    /// Whether all changes are durable. A record in flight does not count.
    pub(crate) const fn is_committed(&self) -> bool {
        self.uncommitted_bytes == 0 && self.has_committed(self.last_change)
    }

    pub(crate) fn mark_committed(&mut self, change: u64) {
        self.committed = self.committed.max(change);
        self.committing.clear();
        self.uncommitted_quotas.retain(|_, last| *last > change);
    }

    /// The quota numbers of the inodes whose changes are not durable yet. 0 stands for no quota.
    pub(crate) fn uncommitted_quotas(&self) -> impl Iterator<Item = u32> {
        self.uncommitted_quotas.keys().copied()
    }

    /// Whether a change under `span` may not be durable yet. The answer is conservative: any
    /// uncommitted change counts, and so does a block of `span` whose record may be in flight.
    pub(crate) fn needs_commit(&self, span: Span) -> bool {
        !self.has_committed(self.last_change)
            && (self.uncommitted_bytes > 0 || self.has_blocks_in(span))
    }

    /// Whether the journal has blocks or file pages under `span` that are not checkpointed.
    pub(crate) fn needs_checkpoint(&self, span: Span) -> bool {
        self.has_blocks_in(span) || self.inline.needs_checkpoint(span)
    }

    fn has_blocks_in(&self, span: Span) -> bool {
        self.journaled.any_in(span) || self.checkpointing.any_in(span)
    }

    /// The newest image of the block at `at`, if it is journaled and not checkpointed.
    pub(crate) fn image(&self, at: Offset) -> Option<&Bytes> {
        self.journaled.get(at).or_else(|| self.checkpointing.get(at)).map(|block| &block.image)
    }

    /// The start of the first record of the block at `at` that awaits the next checkpoint.
    pub(crate) fn first_record_of(&self, at: Offset) -> Option<Lsn> {
        self.journaled.get(at).map(|block| block.lsn)
    }

    /// Makes the next record wait for the write-back of `ino`.
    pub(crate) fn add_renamed(&mut self, ino: InodeNo) {
        self.renamed.insert(ino);
    }

    pub(crate) fn remove_renamed(&mut self, ino: InodeNo) {
        self.renamed.remove(&ino);
    }

    /// Whether the next record waits for the write-back of `ino`.
    pub(crate) fn waits_for(&self, ino: InodeNo) -> bool {
        self.renamed.contains(&ino)
    }

    pub(crate) const fn renamed(&self) -> &BTreeSet<InodeNo> {
        &self.renamed
    }

    pub(crate) const fn renames_must_wait(&self) -> bool {
        self.renames_must_wait
    }

    pub(crate) const fn set_renames_must_wait(&mut self, must_wait: bool) {
        self.renames_must_wait = must_wait;
    }

    pub(crate) const fn inline(&self) -> &InlinePages {
        &self.inline
    }

    /// Adds a file page to the next record.
    pub(crate) fn put_inline(&mut self, at: Offset, lock: Name, bytes: Bytes) {
        self.uncommitted_bytes += self.inline.put(at, lock, bytes);
    }

    /// Prepares a direct write to `ranges`. See [`InlinePages::hold_back`].
    pub(crate) fn begin_overwrite(&mut self, ranges: &[(Offset, u64)]) -> bool {
        self.inline.hold_back(ranges)
    }

    /// Ends a direct write to `ranges`. If it was flushed, the next record cancels the journaled
    /// pages in them.
    pub(crate) fn end_overwrite(&mut self, ranges: &[(Offset, u64)], is_flushed: bool) {
        for (at, length) in ranges {
            let end = Offset(at.0 + length);
            if is_flushed {
                let record_bytes = self.inline.supersede(*at, end);
                self.uncommitted_bytes += record_bytes;
                self.last_change += u64::from(record_bytes > 0);
            } else {
                self.inline.release(*at, end);
            }
        }
    }

    /// See [`InlinePages::detach`].
    pub(crate) fn detach_overwrite(&mut self, ranges: &[(Offset, u64)]) {
        self.inline.detach(ranges);
    }

    /// See [`InlinePages::settle`].
    pub(crate) fn settle_overwrite(&mut self, ranges: &[(Offset, u64)]) {
        self.inline.settle(ranges);
    }

    /// Counts a tick. Returns whether a background checkpoint is due.
    pub(crate) fn checkpoint_is_due(&mut self, tick: &CheckpointTick) -> bool {
        self.checkpoint_age += 1;
        let has_work =
            !self.journaled.is_empty() || self.inline.has_journaled() || tick.has_records;
        let is_old = self.checkpoint_age >= tick.max_age;
        let is_due = has_work && (tick.requested || is_old) || tick.is_filling_up;
        if is_due || !has_work {
            self.checkpoint_age = 0;
        }
        is_due
    }

    /// Takes everything that is to be checkpointed, or returns `None` if there is nothing. No
    /// record may be in flight, and no other checkpoint may be running.
    pub(crate) fn begin_checkpoint(&mut self) -> Option<CheckpointBatch> {
        assert!(self.checkpointing.is_empty(), "the last checkpoint did not finish");
        let pages = self.inline.begin_checkpoint();
        self.checkpoint_target = self.committed;
        (!self.journaled.is_empty() || !pages.is_empty()).then(|| {
            self.checkpointing = std::mem::take(&mut self.journaled);
            CheckpointBatch { blocks: self.checkpointing.images(), pages }
        })
    }

    /// See [`InlinePages::write_finished`].
    pub(crate) fn inline_write_finished(&mut self, from: Offset, to: Offset, written: bool) {
        self.inline.write_finished(from, to, written);
    }

    /// Records that the writes of the running checkpoint are flushed.
    pub(crate) fn finish_checkpoint(&mut self) {
        self.checkpointing = JournaledBlocks::default();
        self.checkpoints += 1;
        self.checkpointed = self.checkpoint_target;
        self.inline.finish_checkpoint();
    }

    /// The sequence number of the last change that is checkpointed.
    pub(crate) const fn checkpointed(&self) -> u64 {
        self.checkpointed
    }

    pub(crate) const fn checkpoints(&self) -> u64 {
        self.checkpoints
    }

    /// The position up to which the journal can be trimmed, given that it is durable up to
    /// `committed`. No checkpoint may be writing.
    pub(crate) fn trim_point(&self, committed: Lsn) -> Lsn {
        assert!(self.checkpointing.is_empty(), "a trim would drop the records of a checkpoint");
        let needed = self.journaled.first_lsn().into_iter().chain(self.inline.first_lsn());
        needed.fold(committed, Lsn::min)
    }

    /// Records that the journal now starts at `tail`.
    pub(crate) fn trimmed(&mut self, tail: Lsn) {
        self.inline.trimmed(tail);
    }

    pub(crate) const fn is_disk_full(&self) -> bool {
        self.disk_full
    }

    pub(crate) const fn set_disk_full(&mut self, full: bool) {
        self.disk_full = full;
    }

    /// The bytes of metadata that are not checkpointed, whether committed or not.
    pub(crate) fn dirty_bytes(&self) -> u64 {
        self.uncommitted_bytes
            + self.journaled.bytes()
            + self.checkpointing.bytes()
            + self.inline.bytes()
    }

    /// The memory that is used outside the cache: the bases of changed pages, and the images.
    pub(crate) fn memory(&self) -> u64 {
        self.changed_pages.len() as u64 * PAGE_COST + self.checkpoint_cost()
    }

    /// The memory that only a commit can free.
    pub(crate) const fn uncommitted_cost(&self) -> u64 {
        self.changed_inodes.len() as u64 * INODE_COST
            + self.changed_pages.len() as u64 * 2 * PAGE_COST
    }

    /// The memory that only a checkpoint can free.
    pub(crate) fn checkpoint_cost(&self) -> u64 {
        self.journaled.cost() + self.checkpointing.cost() + self.inline.bytes()
    }
}

/// The inputs of [`JournalState::checkpoint_is_due`].
pub(crate) struct CheckpointTick {
    /// The checkpoint task was signalled.
    pub requested: bool,
    /// The ticks that work may wait for a checkpoint.
    pub max_age: u64,
    /// The journal on disk is not empty.
    pub has_records: bool,
    /// The journal on disk is full enough to need trimming.
    pub is_filling_up: bool,
}

/// What one checkpoint writes, in address order.
pub(crate) struct CheckpointBatch {
    /// Metadata blocks.
    pub blocks: Vec<(Offset, Bytes)>,
    /// Inline file pages.
    pub pages: Vec<(Offset, Bytes)>,
}
