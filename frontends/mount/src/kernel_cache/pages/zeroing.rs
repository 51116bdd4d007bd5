//! Keeps the kernel's zeros out of files (`docs/internals/kernel-caches.md#bytes-beyond-the-size`).
//!
//! Linux zeroes the cached bytes beyond its own size when it writes the last page back, and when a call
//! extends the file. A store through a mapping later sends the whole page to the cluster.

use std::time::Duration;

use bytes::Bytes;
use fuse::{Ino, Process, page_size};
use parking_lot::Mutex;

use super::{PageCache, Pages};
use crate::{
    bug::Bug,
    convert::ino_in,
    kernel_cache::{
        inodes::{
            CachedInode,
            cached_file::{RangeId, RangeState},
        },
        kernel::LockHolder,
        range::FileRange,
    },
};

/// How long a READ waits to learn who holds the inode's lock. That takes a request, which a daemon that
/// is being replaced does not read.
const MAX_PROBE_TIME: Duration = Duration::from_secs(1);

/// The state in which a READ has arrived.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) reader: Process,
    next_range: RangeId,
    /// The size that the kernel had for certain.
    size: u64,
}

/// A call that may have read the kernel's size before the hint for a READ of `data`.
pub(super) struct Suspect {
    ino: Ino,
    data: FileRange,
    holds_lock: LockHolder,
}

pub(super) type Suspects = Mutex<Vec<Suspect>>;

impl PageCache {
    pub(super) fn note_arrival(&self, ino: Ino, reader: Process) -> Arrival {
        let size = self.lookups.with(ino, |inode| inode.file.min_size()).unwrap_or(0);
        Arrival { reader, next_range: self.lookups.next_range(), size }
    }

    /// Whether a READ that returns `data` may put bytes beyond the kernel's size into a page.
    pub(super) fn exceeds_size(&self, ino: Ino, data: FileRange, arrival: Arrival) -> bool {
        if data.is_empty() || Bug::DataBeyondSize.is_enabled() {
            return false;
        }
        let now = self.world.clock.now();
        let bounds = self.lookups.with(ino, |it| (it.file.applied_size(now), it.file.min_size()));
        // A call that waits for the READ's pages still uses the size from before another request's hint.
        let earlier = if Bug::OtherHintTrusted.is_enabled() { u64::MAX } else { arrival.size };
        // A write that is being applied keeps out other extensions, so only write-back can zero its bytes.
        bounds.is_some_and(|(applied, known)| {
            data.end() > known || data.end() > applied.min(earlier) && self.may_be_dirty(ino)
        })
    }

    /// Raises the kernel's size to the end of the `data` of a pending READ, or beyond. Returns the size that
    /// was sent, or `None` if the READ cannot wait for one. The kernel reads no page that starts beyond its size, so the new
    /// size exposes only pages that the READ has locked.
    pub(super) async fn raise_size_for_read(
        &self,
        ino: Ino,
        data: FileRange,
        arrival: Arrival,
    ) -> Option<u64> {
        // Zeroing that has begun since the READ's arrival waits for that READ.
        if self.lookups.with(ino, |inode| inode.file.is_zeroing(arrival.next_range))? {
            self.lookups.wait_until(ino, |inode| !inode.file.is_zeroing(arrival.next_range)).await;
            return Some(0);
        }
        if self.lookups.with(ino, |inode| inode.file.may_zero_before(data.end()))? {
            return None;
        }
        let sent = self.hint_size(ino, data.end(), data.end()).await?;
        self.note_suspect(ino, data, arrival.reader).await;
        Some(sent)
    }

    /// A buffered write holds the inode's lock from before it reads the size until its reply. The pages of
    /// `data` are still locked, so every store to them comes after the holder has begun.
    async fn note_suspect(&self, ino: Ino, data: FileRange, reader: Process) {
        if !self.sessions.descriptors.has_buffered_writer(ino) {
            return;
        }
        let Some(mut probe) = self.size_probe(reader, ino) else { return };
        let deadline = self.world.clock.now() + MAX_PROBE_TIME;
        if let Ok(Some(holds_lock)) = self.world.until(deadline, probe.find_lock_holder()).await {
            let mut suspects = self.suspects.lock();
            suspects.retain(|it| (it.holds_lock)());
            suspects.push(Suspect { ino, data, holds_lock });
        }
    }

    /// The parts of `gap` that the write which has just arrived may have zeroed in a page with stores.
    fn take_suspect_ranges(&self, ino: Ino, gap: FileRange) -> Vec<FileRange> {
        let is_this_write =
            |it: &Suspect| (it.holds_lock)() || Bug::LockHolderConfused.is_enabled();
        let mut suspects = self.suspects.lock();
        let taken = suspects.extract_if(.., |it| it.ino == ino).filter(is_this_write);
        taken.filter_map(|it| it.data.intersection(gap)).collect()
    }

    /// Drops the pages of a READ for which the size could not be raised.
    pub(super) fn drop_unsized_data(&self, ino: Ino, range: FileRange) {
        Pages::new(self, ino, range).drop_soon(&self.world, RangeState::Dropping);
    }

    /// Call this before replying to a truncation or an `fallocate` that leaves at least `size` bytes. The
    /// kernel then zeroes from its own size on, after any READ of that page. Returns whether it had to wait.
    pub(crate) async fn announce_extension(&self, ino: Ino, size: u64) -> bool {
        let may_be_dirty = self.may_be_dirty(ino);
        let is_due =
            |it: &mut CachedInode| (it.uses_size || may_be_dirty) && it.file.min_size() < size;
        if self.lookups.with(ino, is_due) != Some(true) || Bug::ExtensionFromOldSize.is_enabled() {
            return false;
        }
        Box::pin(self.hint_size(ino, size, 0)).await;
        true
    }

    /// Sends the file's size, or `known` if the lock has moved on.
    async fn hint_size(&self, ino: Ino, known: u64, filled: u64) -> Option<u64> {
        let notifier = self.kernel.notifier.get()?;
        let fs = self.sessions.fs();
        let size = || fs.cached_size(ino_in(ino)).or(Some(known));
        let locked = self.in_flight.overlapping(ino, FileRange::ALL);
        let sent =
            self.size_hints.send_past_locked_pages(notifier, ino, &size, filled, &locked).await?;
        let now = self.world.clock.now();
        self.lookups.with(ino, |inode| inode.file.note_hint(sent, now));
        Some(sent)
    }

    /// Call this first for a buffered write. The kernel has zeroed the bytes between its size and `offset`,
    /// and may have read that size before a hint raised it.
    pub(crate) async fn drop_gap_before_write(&self, ino: Ino, offset: u64) {
        let gap = self.lookups.with(ino, |inode| inode.file.gap_before_write(offset)).flatten();
        if let Some(gap) = gap.filter(|_| !Bug::ZeroedGapKept.is_enabled()) {
            if !Bug::ZeroedGapWritten.is_enabled() {
                for range in self.take_suspect_ranges(ino, gap) {
                    self.lookups.add_invalid(ino, range, RangeState::Zeroed);
                }
            }
            Box::pin(Pages::new(self, ino, gap).drop_for_write(&self.world)).await;
        }
    }

    /// Call this last before replying to the write-back of pages up to `end`. One that ends within a page
    /// has zeroed the rest. A buffered write may have data there, since it raises the size only afterwards.
    pub(crate) fn note_write_back(&self, ino: Ino, end: u64) {
        if end.is_multiple_of(page_size()) || Bug::ZeroedBytesWritten.is_enabled() {
            return;
        }
        let kernel = self.kernel.abilities();
        let rest = FileRange::new(end, end.next_multiple_of(kernel.max_folio_bytes()));
        let has_data = self.in_flight.has_buffered_write(ino, rest)
            || self.sessions.fs().cached_size(ino_in(ino)).is_some_and(|size| size > end);
        // The kernels that write back a copy zero nothing.
        if has_data && kernel.waits_for_write_back {
            Pages::new(self, ino, rest).drop_soon(&self.world, RangeState::Zeroed);
        }
    }

    /// Splits a write-back into the parts to write, with their offsets. They omit the kernel's zeros.
    pub(crate) fn without_zeroed(&self, ino: Ino, offset: u64, bytes: &Bytes) -> Vec<(u64, Bytes)> {
        let all = FileRange::at(offset, bytes.len() as u64);
        let zeroed = self.lookups.with(ino, |inode| inode.file.zeroed_ranges()).unwrap_or_default();
        let index = |at: u64| (at.clamp(all.start(), all.end()) - offset) as usize;
        let mut zeros = Vec::new();
        for range in zeroed {
            let mut at = range.start().max(offset);
            let suspect = &bytes[index(range.start())..index(range.end())];
            for run in suspect.chunk_by(|one, other| (*one == 0) == (*other == 0)) {
                zeros.extend((run[0] == 0).then(|| FileRange::at(at, run.len() as u64)));
                at += run.len() as u64;
            }
        }
        let part = |it: FileRange| (it.start(), bytes.slice(index(it.start())..index(it.end())));
        all.without(zeros).into_iter().map(part).collect()
    }

    pub(super) fn may_be_dirty(&self, ino: Ino) -> bool {
        self.sessions.fs().may_have_dirty_mappings(ino_in(ino))
    }
}
