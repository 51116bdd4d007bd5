//! Turns writes into dirty runs. The buffer of a write of 1 MiB becomes a run as it is. Smaller writes that
//! follow each other fill an open run, so that write-back need not join them.

use std::ops::Range;

use blockstore::PAGE;
use bytes::Bytes;
use world::buffer::at_least;

use super::{
    BufferKey, MAX_PAGES, PAGE_BYTES, Runs,
    run::{Run, pack, page_count},
};
use crate::{bug::Bug, disk::ZEROS};

/// Sequential writes open a run once they have dirtied this much. A sync of less may go through the
/// journal, and the unused part of an open run would count against that.
pub(super) const MIN_STREAM_BYTES: u64 = 256 << 10;
const MAX_BYTES: usize = MAX_PAGES as usize * PAGE_BYTES;

/// One change of a file.
pub(crate) struct Change<'a> {
    /// Identifies the change.
    pub(in crate::cache::state) sequence: u64,
    /// Gives a new buffer its place in the eviction clock.
    pub(in crate::cache::state) new_key: &'a mut dyn FnMut() -> BufferKey,
}

impl Runs {
    /// Writes `data` at the byte `offset`. Pages that it covers in part must be cached, or read as zeros.
    pub(crate) fn write(&mut self, offset: u64, data: &Bytes, change: &mut Change<'_>) {
        // Anything shorter may be a part of a buffer, whose rest would stay in memory uncounted.
        if data.len() == MAX_BYTES && offset.is_multiple_of(PAGE) {
            self.extend_streak(offset / PAGE, data);
            return self.add_sealed_run(offset / PAGE, (data.clone(), MAX_BYTES), change);
        }
        let head = data.len().min((offset.wrapping_neg() % PAGE) as usize);
        if head > 0 {
            self.patch(offset, &data[..head], change);
        }
        let end = offset + data.len() as u64;
        let last = (data.len() - head) % PAGE_BYTES;
        let is_longer = |old: &[u8]| last > 0 && old.len() > last;
        let tail = if self.page(end / PAGE).is_some_and(is_longer) { last } else { 0 };
        if head + tail < data.len() {
            self.replace(offset.div_ceil(PAGE), &data[head..data.len() - tail], change);
        }
        if tail > 0 {
            self.patch(end - tail as u64, &data[data.len() - tail..], change);
        }
    }

    /// Zeroes the bytes `within` of `page`, if the page is cached.
    pub(crate) fn zero_part(&mut self, page: u64, within: Range<usize>, change: &mut Change<'_>) {
        let end = within.end.min(self.page(page).map_or(0, <[u8]>::len));
        if within.start < end {
            self.patch(page * PAGE + within.start as u64, &ZEROS[within.start..end], change);
        }
    }

    /// Makes `page` dirty, if it is cached.
    pub(crate) fn mark_dirty(&mut self, page: u64, change: &mut Change<'_>) {
        if self.has(page) {
            self.patch(page * PAGE, &[], change);
        }
    }

    /// Writes `data`, which lies within one page.
    fn patch(&mut self, offset: u64, data: &[u8], change: &mut Change<'_>) {
        let (page, from) = (offset / PAGE, (offset % PAGE) as usize);
        let old = self.page(page).unwrap_or_default();
        let (mut new, length) = (ZEROS, old.len().max(from + data.len()));
        new[..old.len()].copy_from_slice(old);
        new[from..from + data.len()].copy_from_slice(data);
        self.replace(page, &new[..length], change);
    }

    /// Replaces the pages from `first` on with a copy of `bytes`, the last one also if that ends early.
    fn replace(&mut self, mut first: u64, mut bytes: &[u8], change: &mut Change<'_>) {
        self.extend_streak(first, bytes);
        loop {
            let done = self.fill_open_run(first, bytes, change).unwrap_or_else(|| {
                let part = &bytes[..bytes.len().min(MAX_BYTES)];
                self.add_sealed_run(first, pack(std::iter::once(part)), change);
                part.len()
            });
            (first, bytes) = (first + done as u64 / PAGE, &bytes[done..]);
            if bytes.is_empty() {
                return;
            }
        }
    }

    fn extend_streak(&mut self, first: u64, bytes: &[u8]) {
        if !(first..=first + 1).contains(&self.streak.end) {
            self.streak.start = first;
        }
        self.streak.end = first + page_count(bytes);
    }

    /// Makes a run of `bytes`, whose buffer has `size` bytes.
    fn add_sealed_run(
        &mut self,
        first: u64,
        (bytes, size): (Bytes, usize),
        change: &mut Change<'_>,
    ) {
        let key = (change.new_key)();
        let run = Run::sealed(bytes, key, Some(change.sequence));
        self.remove_overwritten(first..first + run.page_count());
        self.add_buffer(key, first, size);
        self.attach(first, run);
    }

    /// Copies whole pages from the start of `bytes` to an open run, if there is one or one is due. Returns
    /// their length.
    fn fill_open_run(
        &mut self,
        first: u64,
        bytes: &[u8],
        change: &mut Change<'_>,
    ) -> Option<usize> {
        let pages = Some(bytes.len() as u64 / PAGE).filter(|pages| *pages > 0)?;
        let (start, mut run) = match self.open_run_at(first) {
            Some(start) => (start, self.detach(start)),
            None => (first, self.open_run(first, bytes.len() as u64, change)?),
        };
        let end = (first + pages).min(end_of_room(start, &run)?);
        let length = (end - first) as usize * PAGE_BYTES;
        self.remove_overwritten(first..end);
        run.fill(first - start, &bytes[..length], change.sequence);
        self.attach(start, run);
        Some(length)
    }

    /// The first page of an open run that can take `page`. A run with a short page may follow it.
    fn open_run_at(&self, page: u64) -> Option<u64> {
        let mut nearest = self.runs.range(..=page).rev().take(2);
        let has_room =
            |start: u64, run: &Run| end_of_room(start, run).is_some_and(|end| page < end);
        let found = nearest
            .find(|(start, run)| page <= *start + run.page_count() && has_room(**start, run));
        found.map(|(start, _)| *start)
    }

    /// A new open run for a write of `length` bytes, if that continues a stream. The buffer is no larger
    /// than what the stream has dirtied so far.
    fn open_run(&mut self, first: u64, length: u64, change: &mut Change<'_>) -> Option<Box<Run>> {
        let streamed =
            ((self.streak.end - self.streak.start) * PAGE).min(self.dirty_bytes + length);
        if streamed < MIN_STREAM_BYTES {
            return None;
        }
        let room = (1 << streamed.ilog2()).min((MAX_PAGES - first % MAX_PAGES) * PAGE);
        let (buffer, key) = (at_least(room as usize), (change.new_key)());
        self.add_buffer(key, first, buffer.len());
        Some(Run::open(buffer, key))
    }

    fn remove_overwritten(&mut self, pages: Range<u64>) {
        let is_inside = |(first, run): (u64, &Run)| first < pages.start && run.dirty.is_none();
        if !(Bug::KeepWrittenExtent.is_enabled()
            && self.containing(pages.start).is_some_and(is_inside))
        {
            self.remove(pages);
        }
    }
}

/// The page before which the open run at `start` must end: at the end of its buffer, or at the next
/// multiple of 1 MiB, where most files' disk requests are split.
fn end_of_room(start: u64, run: &Run) -> Option<u64> {
    Some((start + run.capacity()?).min((start + 1).next_multiple_of(MAX_PAGES)))
}
