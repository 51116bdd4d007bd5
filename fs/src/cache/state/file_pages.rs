//! The cached pages of one file, and the mapping from file offsets to disk addresses.

use std::ops::Range;

use blockstore::{Offset, PAGE};
use rangemap::RangeSet;

use crate::{
    cache::state::{
        allocation_map::CachedMap,
        cursors::ReadCursors,
        runs::{DirtyRun, Runs},
    },
    layout::{
        geometry::{extent_start, locate},
        inode::Inode,
    },
};

/// The cached pages of a file, and what is known about their use and their allocation.
#[derive(Default)]
pub(crate) struct FilePages {
    pub runs: Runs,
    pub cursors: ReadCursors,
    /// The pages were loaded for a neighbouring file, and no read has used them yet.
    pub is_prefetched: bool,
    /// The dirty pages that the inode's block count does not include yet, and their number.
    unallocated: RangeSet<u64>,
    unallocated_count: u64,
    /// Counted in [`Self::bytes`], and evicted only with the inode.
    allocation_map: CachedMap,
}

impl FilePages {
    /// Bytes of memory.
    pub(crate) fn bytes(&self) -> u64 {
        self.runs.bytes() + self.allocation_map.cost()
    }

    /// Bytes of memory that only write-back can free.
    pub(crate) const fn dirty_bytes(&self) -> u64 {
        self.runs.dirty_bytes()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The number of dirty pages that the inode's block count does not include yet.
    pub(crate) const fn unallocated(&self) -> u64 {
        self.unallocated_count
    }

    /// How many of `pages` count in [`Self::unallocated`].
    pub(crate) fn unallocated_in(&self, pages: &Range<u64>) -> u64 {
        let overlap = |part: &Range<u64>| part.end.min(pages.end) - part.start.max(pages.start);
        self.unallocated.overlapping(pages).map(overlap).sum()
    }

    /// Adds the dirty `pages` to [`Self::unallocated`] until they are written or removed.
    pub(super) fn mark_unallocated(&mut self, pages: Range<u64>) {
        if !pages.is_empty() {
            self.unallocated_count += pages.end - pages.start - self.unallocated_in(&pages);
            self.unallocated.insert(pages);
        }
    }

    fn unmark_unallocated(&mut self, pages: Range<u64>) {
        if pages.is_empty() {
            return;
        }
        self.unallocated_count -= self.unallocated_in(&pages);
        self.unallocated.remove(pages);
        if self.unallocated_count == 0 {
            // An emptied set keeps a node.
            self.unallocated = RangeSet::new();
        }
    }

    pub(super) fn allocation_map(&self) -> &CachedMap {
        &self.allocation_map
    }

    /// Returns the previous map. The caller accounts for the change of [`Self::bytes`].
    pub(crate) fn replace_allocation_map(&mut self, map: CachedMap) -> CachedMap {
        std::mem::replace(&mut self.allocation_map, map)
    }

    /// Records that `written` is on the disk. Pages that were changed since stay dirty.
    pub(crate) fn mark_written(&mut self, written: &DirtyRun) {
        self.unmark_unallocated(written.pages());
        self.runs.mark_written(written);
    }

    /// Removes everything from byte `size` on.
    pub(crate) fn truncate(&mut self, size: u64) {
        self.unmark_unallocated(size.div_ceil(PAGE)..u64::MAX);
        self.runs.truncate(size);
    }

    /// Removes `pages`, dirty or not.
    pub(crate) fn remove(&mut self, pages: Range<u64>) {
        self.unmark_unallocated(pages.clone());
        self.runs.remove(pages);
    }

    /// Removes everything.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

/// The byte range of a range of pages.
pub(crate) fn bytes_of(pages: Range<u64>) -> Range<u64> {
    pages.start * PAGE..pages.end * PAGE
}

/// The disk address of `page`, or `None` if its extent is not allocated.
pub(crate) fn address(inode: &Inode, page: u64) -> Option<Offset> {
    let position = locate(inode.first_class, page * PAGE)?;
    Some(Offset(inode.extent(position.index)?.address().0 + position.at))
}

/// Whether `page` is within the inode's size and in an allocated extent.
pub(crate) fn on_disk(inode: &Inode, page: u64) -> bool {
    page < inode.size.div_ceil(PAGE) && address(inode, page).is_some()
}

/// The disk ranges that hold the bytes `from..to` of a file.
pub(crate) fn disk_ranges(inode: &Inode, from: u64, to: u64) -> Vec<(Offset, u64)> {
    let mut ranges = Vec::new();
    for (index, extent) in inode.extents() {
        let start = extent_start(inode.first_class, index);
        let skip = from.saturating_sub(start).min(extent.bytes());
        let end = to.saturating_sub(start).min(extent.bytes());
        if skip < end {
            ranges.push((Offset(extent.address().0 + skip), end - skip));
        }
    }
    ranges
}
