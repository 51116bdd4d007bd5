//! The disk space that a file's dirty pages will take.
//!
//! The block servers give 64 KiB to each block that has any data, so one page in a hole can take
//! sixteen times its size. Extents of less than a block share one, and count with their own size. If a
//! snapshot may keep a block, any change copies all of it.

use std::ops::Range;

use blockstore::{BLOCK, Offset, PAGE};

use super::{
    allocation::{BLOCKS_PER_PAGE, map_entries},
    entry::CachedInode,
    file_pages::disk_ranges,
};
use crate::{bug::Bug, layout::geometry::first_class, space_grant::state::BlockCopies};

const BLOCK_PAGES: u64 = BLOCK / PAGE;

/// The pages of a file that lie in the same extent and the same disk block as `page`.
const fn unit_of(first_class: u8, page: u64) -> Range<u64> {
    // Extents double in size, so each one starts `first` pages before a power of two.
    let first = 1 << first_class;
    let shifted = page + first;
    let length = if shifted < BLOCK_PAGES { 1 << shifted.ilog2() } else { BLOCK_PAGES };
    let start = shifted / length * length - first;
    start..start + length
}

/// The units that the ascending `ranges` touch, each once.
fn units(
    first_class: u8,
    ranges: impl Iterator<Item = Range<u64>>,
) -> impl Iterator<Item = Range<u64>> {
    let (mut ranges, mut done) = (ranges.peekable(), 0);
    std::iter::from_fn(move || {
        while ranges.next_if(|range| range.end <= done).is_some() {}
        let unit = unit_of(first_class, ranges.peek()?.start.max(done));
        done = unit.end;
        Some(unit)
    })
}

impl CachedInode {
    /// The space that the dirty pages need.
    pub(crate) fn dirty_space(&self, shared: Option<&BlockCopies>) -> u64 {
        let map = if self.needs_new_map() { BLOCK } else { 0 };
        map + self.space_of(self.data.runs.dirty_in(0..u64::MAX), shared)
    }

    /// The space that writing back the ascending `pages` takes.
    pub(crate) fn space_of(
        &self,
        pages: impl Iterator<Item = Range<u64>>,
        shared: Option<&BlockCopies>,
    ) -> u64 {
        units(self.class_at(self.size), pages).map(|unit| self.unit_space(&unit, shared)).sum()
    }

    /// At least what a write of `bytes` adds to [`Self::dirty_space`].
    pub(crate) fn write_space(&self, bytes: Range<u64>, shared: Option<&BlockCopies>) -> u64 {
        let (pages, size) =
            (bytes.start / PAGE..bytes.end.div_ceil(PAGE), self.size.max(bytes.end));
        let units = units(self.class_at(size), std::iter::once(pages.clone()))
            .filter(|unit| self.is_clean(unit));
        let data: u64 = units.map(|unit| self.unit_space(&unit, shared)).sum();
        let adds_pages = self.data.unallocated() > 0 || !self.has_pages(&pages);
        let has_holes = self.has_holes() || pages.start > self.size.div_ceil(PAGE);
        data + self.regrouping_space(size) + self.added_map_space(adds_pages && has_holes)
    }

    /// At least what extending the file to `size` adds to [`Self::dirty_space`].
    pub(crate) fn growth_space(&self, size: u64) -> u64 {
        let adds_hole = size.div_ceil(PAGE) > self.size.div_ceil(PAGE);
        self.regrouping_space(size) + self.added_map_space(adds_hole && self.data.unallocated() > 0)
    }

    /// The class of the first extent, if the file is written back at `size`.
    fn class_at(&self, size: u64) -> u8 {
        if self.inode.extents().next().is_some() {
            self.inode.first_class
        } else {
            first_class(size)
        }
    }

    /// What the dirty pages of a small new file take in the larger extent that it gets at `size`.
    fn regrouping_space(&self, size: u64) -> u64 {
        let length = |size| unit_of(self.class_at(size), 0).end * PAGE;
        let is_dirty = self.data.dirty_bytes() > 0;
        if is_dirty { length(size).saturating_sub(length(self.size)) } else { 0 }
    }

    /// The first stored block that a write of `bytes` pays a copy for.
    pub(crate) fn first_copy(&self, bytes: Range<u64>, shared: &BlockCopies) -> Option<Offset> {
        let pages = std::iter::once(bytes.start / PAGE..bytes.end.div_ceil(PAGE));
        let units = units(self.class_at(self.size), pages).filter(|unit| self.is_clean(unit));
        units.filter_map(|unit| self.stored_at(&unit)).find(|at| !shared.is_known(*at))
    }

    /// The space that the holes in `bytes` would take.
    pub(crate) fn hole_space(&self, bytes: Range<u64>) -> u64 {
        let mut page = bytes.start / PAGE;
        let end = bytes.end.div_ceil(PAGE);
        let mut holes = 0;
        while page < end {
            let stored = self.next_allocated(page).unwrap_or(end..end);
            let hole = page..stored.start.clamp(page, end);
            let dirty = self.data.runs.dirty_in(hole.clone());
            let dirty: u64 = dirty.map(|it| it.end.min(hole.end) - it.start.max(hole.start)).sum();
            holes += hole.end - hole.start - dirty;
            page = stored.end;
        }
        holes * PAGE
    }

    fn is_clean(&self, unit: &Range<u64>) -> bool {
        self.data.runs.dirty_in(unit.clone()).next().is_none()
    }

    /// Whether the unit is known to have data on the disk.
    fn is_stored(&self, unit: &Range<u64>) -> bool {
        self.next_allocated(unit.start).is_some_and(|it| it.start < unit.end)
            && self.knows_its_holes()
    }

    fn stored_at(&self, unit: &Range<u64>) -> Option<Offset> {
        let ranges = || disk_ranges(&self.inode, unit.start * PAGE, unit.end * PAGE);
        Some(self.is_stored(unit).then(ranges)?.first()?.0)
    }

    fn unit_space(&self, unit: &Range<u64>, shared: Option<&BlockCopies>) -> u64 {
        if let Some(shared) = shared {
            if self.stored_at(unit).is_some_and(|at| shared.is_known(at)) { 0 } else { BLOCK }
        } else if self.is_stored(unit) {
            0
        } else if Bug::ChargePages.is_enabled() {
            PAGE
        } else {
            (unit.end - unit.start) * PAGE
        }
    }

    fn has_pages(&self, pages: &Range<u64>) -> bool {
        self.next_allocated(pages.start)
            .is_some_and(|it| it.start <= pages.start && pages.end <= it.end)
    }

    fn has_holes(&self) -> bool {
        self.inode.blocks / BLOCKS_PER_PAGE + self.data.unallocated() < self.size.div_ceil(PAGE)
    }

    /// Whether write-back may give the file an allocation map, which has a block of its own.
    fn needs_new_map(&self) -> bool {
        map_entries(&self.inode).is_none() && self.data.unallocated() > 0 && self.has_holes()
    }

    fn added_map_space(&self, needs_map: bool) -> u64 {
        let is_added = needs_map && map_entries(&self.inode).is_none() && !self.needs_new_map();
        if is_added { BLOCK } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::geometry::{MAX_FIRST_CLASS, locate};

    #[test]
    fn unit_is_the_part_of_an_extent_in_one_block() {
        for class in 0..=MAX_FIRST_CLASS {
            let place = |page| locate(class, page * PAGE).map(|it| (it.index, it.at / BLOCK));
            for page in (0..2000).chain((1 << 30) - 600..(1 << 30) + 600) {
                let near = page - page.min(20)..page + 20;
                let same: Vec<u64> = near.filter(|other| place(*other) == place(page)).collect();
                assert_eq!(Vec::from_iter(unit_of(class, page)), same, "class {class}");
            }
        }
    }
}
