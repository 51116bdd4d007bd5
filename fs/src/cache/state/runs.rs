//! The cached contents of one file, as runs of consecutive pages (`docs/internals/cache.md#runs`).
//!
//! A run is a part of one buffer. A change in the middle splits it into runs that share the buffer.
//! The whole buffer counts as memory while any of them is cached, and as dirty while any is dirty.

mod run;
#[cfg(test)]
mod tests;
mod write;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use blockstore::PAGE;
use bytes::Bytes;

use self::run::{Run, pack};
pub(crate) use self::{run::DirtyRun, write::Change};
use crate::disk::ZEROS;

/// Approximate bytes of memory for a run, besides its data: its entries in the maps and the clock, and
/// the allocator's headers.
pub(super) const OVERHEAD: u64 = 208;
/// The most pages of a buffer, and so of a run.
const MAX_PAGES: u64 = 256;
const PAGE_BYTES: usize = PAGE as usize;
/// Copying this much costs too little to waste any memory instead.
const CHEAP_COPY_BYTES: u32 = 16 << 10;

/// Identifies a buffer in the eviction clock. No two buffers of a mount get the same key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct BufferKey(pub(super) u64);

/// How much of a buffer its runs use.
#[derive(Clone, Copy, Default)]
struct Usage {
    /// No run of the buffer starts before this page.
    first: u64,
    size: u32,
    used: u32,
    runs: u16,
    dirty_runs: u16,
}

impl Usage {
    /// The memory that `runs` of the buffer's runs keep in use.
    fn cost(&self, runs: u16) -> u64 {
        if runs == 0 { 0 } else { u64::from(self.size) + u64::from(runs) * OVERHEAD }
    }

    /// Whether the runs should move to a smaller buffer.
    const fn is_wasteful(&self) -> bool {
        self.used < self.size && (self.used <= CHEAP_COPY_BYTES || self.used < self.size / 2)
    }
}

/// The runs of a file.
///
/// Invariants:
/// - Runs do not overlap.
/// - `dirty`, `buffers` and the two sums describe `runs`. Only [`Runs::attach`], [`Runs::detach`] and
///   [`Runs::change_usage`] change them.
#[derive(Default)]
pub(crate) struct Runs {
    /// By first page. Boxed, because the first node of the map has room for eleven values however small
    /// the file is.
    runs: BTreeMap<u64, Box<Run>>,
    /// The first pages of the dirty runs, so that a small sync need not scan all runs.
    dirty: BTreeSet<u64>,
    buffers: BTreeMap<BufferKey, Usage>,
    bytes: u64,
    dirty_bytes: u64,
    /// The pages of the latest writes that followed each other.
    streak: Range<u64>,
}

impl Runs {
    /// Bytes of memory.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Bytes of memory that only write-back can free.
    pub(crate) const fn dirty_bytes(&self) -> u64 {
        self.dirty_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The run that contains `page`, with its first page.
    fn containing(&self, page: u64) -> Option<(u64, &Run)> {
        let (first, run) = self.runs.range(..=page).next_back()?;
        (page < first + run.page_count()).then_some((*first, run))
    }

    pub(crate) fn has(&self, page: u64) -> bool {
        self.containing(page).is_some()
    }

    /// The bytes of `page`. The rest of a short page is zeros.
    fn page(&self, page: u64) -> Option<&[u8]> {
        let (first, run) = self.containing(page)?;
        let rest = &run.bytes()[(page - first) as usize * PAGE_BYTES..];
        Some(&rest[..rest.len().min(PAGE_BYTES)])
    }

    /// Reads the longest start of the range `bytes` that is one piece of memory.
    pub(crate) fn read(&mut self, bytes: Range<u64>) -> Option<Bytes> {
        let (first, run) = self.runs.range_mut(..=bytes.start / PAGE).next_back()?;
        let (start, length) = (first * PAGE, run.bytes().len());
        let from = bytes.start - start;
        let to = (bytes.end - start).min(run.page_count() * PAGE);
        if from >= to {
            return None;
        }
        run.referenced = true;
        let (from, to) = (from as usize, to as usize);
        Some(match from < length {
            true => run.slice(from..to.min(length)),
            false => Bytes::from_static(&ZEROS[..to - from]),
        })
    }

    /// The parts of `pages` that are dirty, in order. They may be adjacent.
    pub(crate) fn dirty_in(&self, pages: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let earlier = self.dirty.range(..pages.start).next_back();
        let firsts =
            earlier.into_iter().chain(self.dirty.range(pages.start..pages.end.max(pages.start)));
        let overlap = move |first: &u64| {
            pages.start.max(*first)..pages.end.min(first + self.runs[first].page_count())
        };
        firsts.map(overlap).filter(|part| !part.is_empty())
    }

    /// The parts of `pages` that are not dirty, in order.
    pub(crate) fn not_dirty_in(&self, pages: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        gaps(pages.clone(), self.dirty_in(pages))
    }

    /// The parts of `pages` that are not cached, in order.
    pub(crate) fn absent_in(&self, pages: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let from = self.containing(pages.start).map_or(pages.start, |(first, _)| first);
        let runs = self.runs.range(from..pages.end.max(from));
        gaps(pages, runs.map(|(first, run)| *first..first + run.page_count()))
    }

    /// The first dirty page from `page` on.
    pub(crate) fn next_dirty(&self, page: u64) -> Option<u64> {
        self.dirty_in(page..u64::MAX).next().map(|part| part.start)
    }

    pub(crate) fn is_dirty(&self, page: u64) -> bool {
        self.containing(page).is_some_and(|(_, run)| run.dirty.is_some())
    }

    /// The length of each dirty page, in order.
    pub(crate) fn dirty_page_lengths(&self) -> impl Iterator<Item = u64> {
        self.dirty.iter().map(|first| &self.runs[first]).flat_map(|run| {
            let length = run.bytes().len() as u64;
            (0..run.page_count()).map(move |page| PAGE.min(length - page * PAGE))
        })
    }

    /// The first `max_pages` dirty pages, for a write-back. Later writes do not change the result.
    pub(crate) fn seal_dirty(&mut self, mut max_pages: u64) -> Vec<DirtyRun> {
        let mut sealed = Vec::new();
        for first in &self.dirty {
            let Some(run) = self.runs.get_mut(first).filter(|_| max_pages > 0) else { break };
            let Some(sequence) = run.dirty else { continue };
            let mut dirty = DirtyRun { first: *first, bytes: run.seal().clone(), sequence };
            dirty.split_off(max_pages);
            max_pages -= dirty.pages().count() as u64;
            sealed.push(dirty);
        }
        if sealed.iter().map(|run| run.bytes.len() as u64).sum::<u64>() < write::MIN_STREAM_BYTES {
            // A log that is synced in small steps is no stream.
            self.streak = 0..0;
        }
        sealed
    }

    /// The first page and the bytes of each run, and whether it is dirty.
    pub(crate) fn seal_all(&mut self) -> impl Iterator<Item = (u64, Bytes, bool)> {
        self.runs.iter_mut().map(|(first, run)| (*first, run.seal().clone(), run.dirty.is_some()))
    }

    /// Marks the pages of `written` as clean, except those that were changed since.
    pub(crate) fn mark_written(&mut self, written: &DirtyRun) {
        let mut keys = Vec::new();
        for (first, mut run) in
            self.take(written.pages(), |run| run.dirty == Some(written.sequence))
        {
            run.dirty = None;
            keys.push(run.buffer);
            self.attach(first, run);
        }
        self.settle(keys, u32::MAX);
    }

    /// Stores what was read from the disk at page `first`, except for the pages that are cached and may
    /// thus be newer. `bytes` is the start of a buffer of `size` bytes.
    pub(super) fn put_loaded(&mut self, first: u64, bytes: &Bytes, size: usize, key: BufferKey) {
        let whole = Run::sealed(bytes.clone(), key, None);
        let absent: Vec<Range<u64>> = self.absent_in(first..first + whole.page_count()).collect();
        self.add_buffer(key, first, size);
        for pages in absent {
            let at = |page: u64| bytes.len().min((page - first) as usize * PAGE_BYTES);
            self.attach(
                pages.start,
                Run::sealed(bytes.slice(at(pages.start)..at(pages.end)), key, None),
            );
        }
        self.settle(vec![key], u32::MAX);
    }

    /// Removes `pages`, dirty or not.
    pub(crate) fn remove(&mut self, pages: Range<u64>) {
        let removed = self.take(pages, |_| true);
        self.settle(removed.into_iter().map(|(_, run)| run.buffer).collect(), u32::MAX);
    }

    /// Removes the clean ones of `pages`, which a reader has consumed. The rest of their buffers will
    /// probably follow, so it is not worth a long copy.
    pub(crate) fn drop_consumed(&mut self, pages: Range<u64>) {
        let removed = self.take(pages, |run| run.dirty.is_none());
        self.settle(removed.into_iter().map(|(_, run)| run.buffer).collect(), CHEAP_COPY_BYTES);
    }

    /// Removes the clean pages of the latest sequential writes, if those have at least `min_bytes`. The
    /// writer then reuses their buffers. The last page stays, because the next write may complete it.
    pub(crate) fn drop_stream(&mut self, min_bytes: u64) {
        let Range { start, end } = self.streak;
        if start < end && (end - start) * PAGE >= min_bytes {
            self.drop_consumed(start..end - 1);
        }
    }

    /// Removes everything from byte `size` on.
    pub(crate) fn truncate(&mut self, size: u64) {
        self.remove(size.div_ceil(PAGE)..u64::MAX);
        let Some((first, run)) = self.containing(size / PAGE) else { return };
        let kept = (size - first * PAGE) as usize;
        if kept < run.bytes().len() {
            let mut run = self.detach(first);
            run.seal().truncate(kept);
            let key = run.buffer;
            self.attach(first, run);
            self.settle(vec![key], u32::MAX);
        }
    }

    pub(super) fn has_buffer(&self, key: BufferKey) -> bool {
        self.buffers.contains_key(&key)
    }

    /// Removes the runs of a buffer that are clean and were not used since its last visit.
    pub(super) fn visit_for_eviction(&mut self, key: BufferKey) {
        let mut has_removed = false;
        for first in self.runs_of(key) {
            let Some(run) = self.runs.get_mut(&first) else { continue };
            if !std::mem::take(&mut run.referenced) && run.dirty.is_none() {
                self.detach(first);
                has_removed = true;
            }
        }
        if has_removed {
            self.settle(vec![key], u32::MAX);
        }
    }

    /// The first pages of the runs of a buffer.
    fn runs_of(&self, key: BufferKey) -> Vec<u64> {
        let Some(usage) = self.buffers.get(&key) else { return Vec::new() };
        let own = self.runs.range(usage.first..).filter(|(_, run)| run.buffer == key);
        own.take(usage.runs.into()).map(|(first, _)| *first).collect()
    }

    /// Detaches the parts within `pages` of the selected runs. The caller settles their buffers.
    fn take(&mut self, pages: Range<u64>, select: impl Fn(&Run) -> bool) -> Vec<(u64, Box<Run>)> {
        if pages.is_empty() {
            return Vec::new();
        }
        for edge in [pages.start, pages.end] {
            let crossing =
                self.containing(edge).filter(|(first, run)| *first < edge && select(run));
            if let Some((first, _)) = crossing {
                let mut front = self.detach(first);
                let back = front.split_off(edge - first);
                self.attach(first, front);
                self.attach(edge, back);
            }
        }
        let selected = self.runs.range(pages).filter(|(_, run)| select(run));
        let firsts: Vec<u64> = selected.map(|(first, _)| *first).collect();
        firsts.into_iter().map(|first| (first, self.detach(first))).collect()
    }

    /// Forgets those of the buffers that have no run left. Copies up to `max_copy` bytes out of each
    /// one that is mostly unused.
    fn settle(&mut self, mut keys: Vec<BufferKey>, max_copy: u32) {
        keys.dedup();
        for key in keys {
            match self.buffers.get(&key) {
                Some(usage) if usage.runs == 0 => drop(self.buffers.remove(&key)),
                Some(usage) if usage.is_wasteful() && usage.used <= max_copy => self.compact(key),
                _ => {}
            }
        }
    }

    /// Moves the runs of a buffer to a smaller one, which takes over its key.
    fn compact(&mut self, key: BufferKey) {
        let firsts = self.runs_of(key);
        let (mut packed, size) = pack(firsts.iter().map(|first| self.runs[first].bytes()));
        for first in firsts {
            let Some(run) = self.runs.get_mut(&first) else { continue };
            let bytes = run.seal();
            *bytes = packed.split_to(bytes.len());
        }
        self.change_usage(key, |usage| usage.size = size as u32);
    }

    fn add_buffer(&mut self, key: BufferKey, first: u64, size: usize) {
        self.buffers.insert(key, Usage { first, size: size as u32, ..Usage::default() });
    }

    fn attach(&mut self, first: u64, run: Box<Run>) {
        self.change_usage(run.buffer, |usage| {
            usage.used += run.bytes().len() as u32;
            usage.runs += 1;
            usage.dirty_runs += u16::from(run.dirty.is_some());
        });
        self.dirty.extend(run.dirty.map(|_| first));
        let replaced = self.runs.insert(first, run);
        assert!(replaced.is_none(), "two runs start at page {first}");
    }

    fn detach(&mut self, first: u64) -> Box<Run> {
        let run = self.runs.remove(&first).expect("the caller has found the run");
        self.change_usage(run.buffer, |usage| {
            usage.used -= run.bytes().len() as u32;
            usage.runs -= 1;
            usage.dirty_runs -= u16::from(run.dirty.is_some());
        });
        self.dirty.remove(&first);
        run
    }

    fn change_usage(&mut self, key: BufferKey, change: impl FnOnce(&mut Usage)) {
        let usage = self.buffers.get_mut(&key).expect("each run has a buffer");
        self.bytes -= usage.cost(usage.runs);
        self.dirty_bytes -= usage.cost(usage.dirty_runs);
        change(usage);
        self.bytes += usage.cost(usage.runs);
        self.dirty_bytes += usage.cost(usage.dirty_runs);
    }
}

/// The parts of `all` outside the ascending `parts`, each of which overlaps `all`.
fn gaps(
    all: Range<u64>,
    parts: impl Iterator<Item = Range<u64>>,
) -> impl Iterator<Item = Range<u64>> {
    let gap_before =
        |from: &mut u64, part: Range<u64>| Some(std::mem::replace(from, part.end)..part.start);
    parts
        .chain(std::iter::once(all.end..all.end))
        .scan(all.start, gap_before)
        .filter(|gap| !gap.is_empty())
}
