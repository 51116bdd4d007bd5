//! Tracks inline pages: file pages that travel in journal records. A page moves from `pending` to
//! `journaled` with a commit, and through `checkpointing` to its extent.
//!
//! Two writes to one page must not be reordered. A task that writes or discards pages directly
//! therefore first holds back their inline versions, and waits if a checkpoint is writing one.
//! Afterwards the next record cancels those versions, so that a replay cannot restore them.
//!
//! A direct write that has stalled can be detached. Newer inline versions of its pages then enter the
//! journal, and are held back until that write has settled.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{BLOCK, Offset, PAGE};
use bytes::Bytes;
use lockservice::{Grant, Name, Span};

use crate::{
    bug::Bug,
    layout::{inline::Inline, record::Lsn},
};

/// The bytes that a page takes in a record besides its data.
pub(crate) const PAGE_OVERHEAD: u64 = 26;

/// A page that is in the journal.
struct JournaledPage {
    lsn: Lsn,
    lock: Name,
    bytes: Bytes,
}

/// A page that the running checkpoint writes.
struct CheckpointingPage {
    page: JournaledPage,
    /// The disk has not replied yet, so no other task may write to the page's address.
    in_flight: bool,
}

/// The inline pages of a mount, by disk address.
#[derive(Default)]
pub(crate) struct InlinePages {
    /// Pages for the next record.
    pending: BTreeMap<Offset, (Name, Bytes)>,
    /// Pages that await the next checkpoint.
    journaled: BTreeMap<Offset, JournaledPage>,
    checkpointing: BTreeMap<Offset, CheckpointingPage>,
    /// Pages that checkpoints must skip, because a task is writing to their address.
    held_back: BTreeSet<Offset>,
    /// The start and end of each range that a detached write may still reach. They do not overlap.
    unsettled: BTreeMap<Offset, Offset>,
    /// Pages that a replay would write, each with the start of its newest record.
    replayable: BTreeMap<Offset, Lsn>,
    /// Pages that the next record cancels.
    cancelled: BTreeSet<Offset>,
}

impl InlinePages {
    /// Adds a page to the next record. Returns the most bytes that it takes there.
    pub(crate) fn put(&mut self, at: Offset, lock: Name, bytes: Bytes) -> u64 {
        let record_bytes = bytes.len() as u64 + PAGE_OVERHEAD;
        self.pending.insert(at, (lock, bytes));
        if self.is_unsettled(at, Offset(at.0 + PAGE)) {
            self.held_back.insert(at);
        }
        record_bytes
    }

    /// The locks of the pages for the next record.
    pub(crate) fn locks(&self) -> impl Iterator<Item = Name> {
        self.pending.values().map(|(lock, _)| *lock)
    }

    /// The newest inline version of the page at `at`, if one is not checkpointed yet.
    pub(crate) fn get(&self, at: Offset) -> Option<&Bytes> {
        let pending = self.pending.get(&at).map(|(_, bytes)| bytes);
        let journaled = || self.journaled.get(&at).map(|page| &page.bytes);
        pending
            .or_else(journaled)
            .or_else(|| self.checkpointing.get(&at).map(|checkpointing| &checkpointing.page.bytes))
    }

    /// Takes the pages and cancellations for the record that starts at `lsn`.
    pub(crate) fn take_entries(
        &mut self,
        lsn: Lsn,
        grant: impl Fn(Name) -> Option<Grant>,
    ) -> Vec<Inline> {
        let cancelled = std::mem::take(&mut self.cancelled);
        let mut entries: Vec<Inline> = cancelled.into_iter().map(Inline::Cancel).collect();
        for (at, (lock, bytes)) in std::mem::take(&mut self.pending) {
            let Some(grant) = grant(lock) else {
                tracing::error!(
                    at = at.0,
                    "file was written without its lock; dropping the inline page"
                );
                continue;
            };
            entries.push(Inline::Bytes { at, lock, grant, bytes: bytes.clone() });
            self.replayable.insert(at, lsn);
            self.journaled.insert(at, JournaledPage { lsn, lock, bytes });
        }
        entries
    }

    /// Keeps checkpoints from writing to `ranges` until [`Self::supersede`] or [`Self::release`].
    /// Returns `false`, and changes nothing, while another write to them is in flight.
    pub(crate) fn hold_back(&mut self, ranges: &[(Offset, u64)]) -> bool {
        if self.is_empty() {
            return true;
        }
        if self.is_being_written(ranges) {
            return false;
        }
        for range in ranges.iter().map(|(at, length)| *at..Offset(at.0 + length)) {
            self.held_back.extend(self.pending.range(range.clone()).map(|(at, _)| *at));
            self.held_back.extend(self.journaled.range(range).map(|(at, _)| *at));
        }
        true
    }

    /// Whether a checkpoint write or a detached write to one of `ranges` is in flight.
    pub(crate) fn is_being_written(&self, ranges: &[(Offset, u64)]) -> bool {
        ranges.iter().any(|(at, length)| {
            let end = Offset(at.0 + length);
            self.is_unsettled(*at, end)
                || self.checkpointing.range(*at..end).any(|(_, page)| page.in_flight)
        })
    }

    fn is_unsettled(&self, from: Offset, to: Offset) -> bool {
        self.unsettled.range(..to).next_back().is_some_and(|(_, end)| *end > from)
            && !Bug::DetachedWriteOvertaken.is_enabled()
    }

    /// Extends [`Self::hold_back`] to all later versions of the pages in `ranges`, and refuses other
    /// direct writes there, until [`Self::settle`].
    pub(crate) fn detach(&mut self, ranges: &[(Offset, u64)]) {
        self.unsettled.extend(joined(ranges));
    }

    /// Records that the detached write to `ranges` has ended.
    pub(crate) fn settle(&mut self, ranges: &[(Offset, u64)]) {
        for (from, to) in joined(ranges) {
            self.unsettled.remove(&from);
            self.release(from, to);
        }
    }

    pub(crate) fn has_held_back(&self) -> bool {
        !self.held_back.is_empty()
    }

    /// Ends [`Self::hold_back`] after a direct write that failed or has an unknown outcome.
    pub(crate) fn release(&mut self, from: Offset, to: Offset) {
        self.held_back.extract_if(from..to, |_| true).for_each(drop);
    }

    /// Ends [`Self::hold_back`] after a direct write that was flushed. Returns the bytes that the
    /// cancellations take in the next record.
    pub(crate) fn supersede(&mut self, from: Offset, to: Offset) -> u64 {
        self.release(from, to);
        if self.is_empty() {
            return 0;
        }
        self.pending.extract_if(from..to, |_, _| true).for_each(drop);
        self.journaled.extract_if(from..to, |_, _| true).for_each(drop);
        self.checkpointing.extract_if(from..to, |_, _| true).for_each(drop);
        let replayable: Vec<Offset> =
            self.replayable.extract_if(from..to, |_, _| true).map(|(at, _)| at).collect();
        let record_bytes = replayable.len() as u64 * PAGE_OVERHEAD;
        if !Bug::KeepInline.is_enabled() {
            self.cancelled.extend(replayable);
        }
        record_bytes
    }

    /// Takes the pages that a checkpoint can write now.
    pub(crate) fn begin_checkpoint(&mut self) -> Vec<(Offset, Bytes)> {
        let mut pages = Vec::new();
        let held_back = &self.held_back;
        for (at, page) in self.journaled.extract_if(.., |at, _| !held_back.contains(at)) {
            pages.push((at, page.bytes.clone()));
            self.checkpointing.insert(at, CheckpointingPage { page, in_flight: true });
        }
        pages
    }

    /// Records the disk's reply for the pages in `from..to`. Pages that found no space wait for the
    /// next checkpoint.
    pub(crate) fn write_finished(&mut self, from: Offset, to: Offset, written: bool) {
        if written {
            self.checkpointing
                .range_mut(from..to)
                .for_each(|(_, checkpointing)| checkpointing.in_flight = false);
            return;
        }
        for (at, checkpointing) in self.checkpointing.extract_if(from..to, |_, _| true) {
            self.journaled.entry(at).or_insert(checkpointing.page);
        }
    }

    /// Records that the checkpoint's writes are flushed.
    pub(crate) fn finish_checkpoint(&mut self) {
        let is_written = self.checkpointing.values().all(|page| !page.in_flight);
        assert!(is_written, "a checkpoint ended before the write of an inline page");
        self.checkpointing.clear();
    }

    /// The start of the oldest record that is still needed.
    pub(crate) fn first_lsn(&self) -> Option<Lsn> {
        self.journaled.values().map(|page| page.lsn).min()
    }

    /// Records that the journal now starts at `tail`, so earlier records are never replayed.
    pub(crate) fn trimmed(&mut self, tail: Lsn) {
        self.replayable.retain(|_, lsn| *lsn >= tail);
    }

    /// Whether the journal has pages under `span` that are not checkpointed.
    pub(crate) fn needs_checkpoint(&self, span: Span) -> bool {
        self.journaled.values().any(|page| span.contains(page.lock))
            || self
                .checkpointing
                .values()
                .any(|checkpointing| span.contains(checkpointing.page.lock))
    }

    /// Whether any page awaits the next checkpoint.
    pub(crate) fn has_journaled(&self) -> bool {
        !self.journaled.is_empty()
    }

    /// An upper bound on the disk space that the pages will take.
    pub(crate) fn disk_space(&self) -> u64 {
        space_of(self.pending.keys()) + space_of(self.journaled.keys()) + self.checkpoint_space()
    }

    /// The part of [`Self::disk_space`] that the running checkpoint writes.
    pub(crate) fn checkpoint_space(&self) -> u64 {
        space_of(self.checkpointing.keys())
    }

    /// An upper bound on the bytes of memory.
    pub(crate) fn bytes(&self) -> u64 {
        (self.pending.len() + self.journaled.len() + self.checkpointing.len()) as u64 * PAGE
    }

    fn is_empty(&self) -> bool {
        self.pending.is_empty()
            && self.journaled.is_empty()
            && self.checkpointing.is_empty()
            && self.replayable.is_empty()
            && self.unsettled.is_empty()
    }
}

/// The size of the blocks that contain the ascending `pages`.
fn space_of<'a>(pages: impl Iterator<Item = &'a Offset>) -> u64 {
    let mut last = None;
    pages.filter(|at| last.replace(at.0 / BLOCK) != Some(at.0 / BLOCK)).count() as u64 * BLOCK
}

/// The start and end of each contiguous part of `ranges`.
fn joined(ranges: &[(Offset, u64)]) -> Vec<(Offset, Offset)> {
    let mut parts = Vec::from_iter(ranges.iter().map(|(at, length)| (*at, Offset(at.0 + length))));
    parts.sort_unstable();
    parts.dedup_by(|next, last| {
        let touches = next.0 <= last.1;
        if touches {
            last.1 = last.1.max(next.1);
        }
        touches
    });
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::geometry::InodeNo;

    const ONE: Offset = Offset(PAGE);
    const TWO: Offset = Offset(2 * PAGE);
    const END: Offset = Offset(3 * PAGE);

    fn put(pages: &mut InlinePages, at: Offset, bytes: &'static [u8]) {
        pages.put(at, InodeNo::ROOT.lock(), Bytes::from_static(bytes));
    }

    fn take_entries(pages: &mut InlinePages, lsn: u64) -> Vec<(Offset, Option<Bytes>)> {
        let entries = pages.take_entries(Lsn(lsn), |_| Some(Grant(1)));
        let summarize = |inline: Inline| match inline {
            Inline::Bytes { at, bytes, .. } => (at, Some(bytes)),
            Inline::Cancel(at) => (at, None),
        };
        entries.into_iter().map(summarize).collect()
    }

    #[test]
    fn overwritten_page_is_cancelled_once() {
        let mut pages = InlinePages::default();
        put(&mut pages, ONE, b"old");
        assert_eq!(take_entries(&mut pages, 10), [(ONE, Some(Bytes::from_static(b"old")))]);
        put(&mut pages, TWO, b"never journaled");
        pages.supersede(ONE, END);
        assert_eq!(pages.get(ONE), None);
        assert_eq!(take_entries(&mut pages, 20), [(ONE, None)]);
        assert_eq!(take_entries(&mut pages, 30), []);
        assert!(!pages.has_journaled() && pages.is_empty());
    }

    #[test]
    fn page_is_replayable_until_trim() {
        let mut pages = InlinePages::default();
        put(&mut pages, ONE, b"1");
        put(&mut pages, TWO, b"2");
        take_entries(&mut pages, 10);
        assert_eq!(pages.begin_checkpoint().len(), 2);
        pages.write_finished(ONE, END, true);
        pages.finish_checkpoint();
        pages.supersede(ONE, TWO);
        assert_eq!(take_entries(&mut pages, 20), [(ONE, None)]);
        pages.trimmed(Lsn(11));
        pages.supersede(ONE, END);
        assert_eq!(take_entries(&mut pages, 30), []);
    }

    #[test]
    fn held_back_or_refused_page_stays() {
        let mut pages = InlinePages::default();
        put(&mut pages, ONE, b"1");
        take_entries(&mut pages, 10);
        assert!(pages.hold_back(&[(ONE, PAGE)]) && pages.begin_checkpoint().is_empty());
        pages.release(ONE, TWO);
        assert_eq!((pages.first_lsn(), pages.begin_checkpoint().len()), (Some(Lsn(10)), 1));
        assert!(!pages.hold_back(&[(ONE, PAGE)]) && pages.hold_back(&[(TWO, PAGE)]));
        put(&mut pages, ONE, b"newer");
        pages.write_finished(ONE, TWO, false);
        pages.finish_checkpoint();
        assert!(
            pages.hold_back(&[(ONE, PAGE)])
                && pages.needs_checkpoint(Span::one(InodeNo::ROOT.lock()))
        );
        assert_eq!(
            (pages.first_lsn(), pages.get(ONE)),
            (Some(Lsn(10)), Some(&Bytes::from("newer")))
        );
    }

    #[test]
    fn detached_write_holds_back_later_pages() {
        let mut pages = InlinePages::default();
        let ranges = [(TWO, PAGE), (ONE, 2 * PAGE)];
        assert!(pages.hold_back(&ranges));
        pages.detach(&ranges);
        assert!(!pages.hold_back(&[(TWO, PAGE)]) && pages.hold_back(&[(END, PAGE)]));
        put(&mut pages, TWO, b"newer");
        put(&mut pages, END, b"elsewhere");
        take_entries(&mut pages, 10);
        assert_eq!(pages.begin_checkpoint(), [(END, Bytes::from("elsewhere"))]);
        pages.settle(&ranges);
        assert_eq!(pages.begin_checkpoint(), [(TWO, Bytes::from("newer"))]);
    }
}
