//! Which pages of a regular file hold data, for `st_blocks`, `SEEK_DATA`, `SEEK_HOLE` and reads.
//!
//! The inode's allocation word selects the representation:
//!
//! ```text
//! bits 0..31   0     every page is data if `blocks` covers the size; otherwise holes are unknown
//!              1     the first `blocks / 8` pages are data, and the rest is one hole
//!              n + 1 the file's allocation map has n entries
//! bit 31       map pages were written, and must be discarded when the file's extents are freed
//! ```
//!
//! Map pages are journaled in the same record as the inode, so the two agree after any crash. A
//! page outside the map reads as zeros whatever the disk holds there. A version 4 mount zeroes the
//! word when it changes the inode, which invalidates the map. All of this describes data that was
//! written back; [`super::file_pages::FilePages`] counts the dirty pages in holes.

use std::ops::Range;

use blockstore::{PAGE, SECTOR};
use bytes::Bytes;

use crate::{
    bug::Bug,
    cache::state::{
        Cache,
        allocation_map::{AllocationMap, CachedMap, ENTRY_BYTES, MAX_ENTRIES},
        entry::CachedInode,
    },
    layout::{
        geometry::{InodeNo, extent_start},
        inode::InodeBlock,
    },
};

/// Units of `st_blocks` in a page.
pub(crate) const BLOCKS_PER_PAGE: u64 = PAGE / SECTOR;

/// Values of the allocation word.
const UNRECORDED: u32 = 0;
const PREFIX: u32 = 1;
pub(crate) const MAP_WRITTEN: u32 = 1 << 31;

/// What is known about the data pages of a file.
enum Allocation<'a> {
    /// This many pages at the start are data, and no others.
    Prefix(u64),
    Map(&'a AllocationMap),
    /// Any page of an extent may be data, and `blocks` is an estimate.
    Unknown,
}

/// A change of the set of data pages.
pub(crate) enum Edit<'a> {
    /// These ascending ranges were written back, and `new_pages` of their pages were holes.
    Write { ranges: &'a [Range<u64>], new_pages: u64 },
    /// These pages were punched or truncated.
    Remove(Range<u64>),
}

impl Edit<'_> {
    /// The length of a prefix of `pages` after the edit; `None` if the result is not a prefix.
    fn apply_to_prefix(&self, pages: u64) -> Option<u64> {
        match self {
            Self::Write { ranges, .. } => ranges.iter().try_fold(pages, |pages, range| {
                (range.start <= pages).then(|| pages.max(range.end))
            }),
            Self::Remove(range) if range.is_empty() => Some(pages),
            Self::Remove(range) => (pages <= range.end).then(|| pages.min(range.start)),
        }
    }

    fn apply_to_map(&self, map: &mut AllocationMap) {
        match self {
            Self::Write { ranges, .. } => ranges.iter().for_each(|range| map.insert(range.clone())),
            Self::Remove(range) => map.remove(range),
        }
    }

    /// The estimate of `blocks` after the edit, for a file whose holes are unknown. A file with
    /// data never has zero blocks: `tar -S` would archive it as one hole.
    fn apply_to_estimate(&self, blocks: u64) -> u64 {
        let Self::Write { ranges, new_pages } = self else { return blocks };
        let written: u64 = ranges.iter().map(|range| range.end - range.start).sum();
        blocks.saturating_add(new_pages * BLOCKS_PER_PAGE).max(written * BLOCKS_PER_PAGE)
    }

    /// The most entries that the edit adds to a map.
    const fn max_new_entries(&self) -> usize {
        match self {
            Self::Write { ranges, .. } => ranges.len(),
            Self::Remove(_) => 1,
        }
    }
}

/// The number of entries in the allocation map of `inode`, if it has a map.
pub(crate) fn map_entries(inode: &InodeBlock) -> Option<u64> {
    let word = inode.allocation() & !MAP_WRITTEN;
    (word > PREFIX).then(|| u64::from(word - PREFIX))
}

impl CachedInode {
    fn allocation(&self) -> Allocation<'_> {
        let inode = &self.inode;
        let counted = inode.blocks / BLOCKS_PER_PAGE;
        let all = inode.size.div_ceil(PAGE);
        match (inode.allocation() & !MAP_WRITTEN, self.data.allocation_map()) {
            (UNRECORDED, _) if counted >= all => Allocation::Prefix(all),
            (UNRECORDED, _) if inode.extents().next().is_none() => Allocation::Prefix(0),
            (PREFIX, _) => Allocation::Prefix(counted.min(all)),
            (UNRECORDED, _) | (_, CachedMap::Absent | CachedMap::Invalid) => Allocation::Unknown,
            (_, CachedMap::Loaded(map)) => Allocation::Map(map),
        }
    }

    /// Whether [`Self::next_allocated`] is exact.
    pub(super) fn knows_its_holes(&self) -> bool {
        !matches!(self.allocation(), Allocation::Unknown)
    }

    /// Whether map pages were ever written for the file, and must be discarded with its extents.
    pub(crate) fn has_written_map_pages(&self) -> bool {
        self.inode.allocation() & MAP_WRITTEN != 0
    }

    /// Whether the file has an allocation map that was not read yet.
    pub(crate) fn lacks_allocation_map(&self) -> bool {
        map_entries(&self.inode).is_some()
            && matches!(self.data.allocation_map(), CachedMap::Absent)
    }

    /// Whether `page` is not known to be a hole on disk.
    pub(crate) fn may_have_data(&self, page: u64) -> bool {
        // These bugs leave other files' bytes in holes, and are detected only by reading there.
        if Bug::ReuseUndiscarded.is_enabled() || Bug::SkipMark.is_enabled() {
            return true;
        }
        self.next_allocated(page).is_some_and(|range| range.contains(&page))
    }

    /// The range of written-back pages that contains `page`, or else the first one after it.
    pub(crate) fn next_allocated(&self, page: u64) -> Option<Range<u64>> {
        match self.allocation() {
            Allocation::Prefix(pages) => (page < pages).then_some(0..pages),
            Allocation::Map(map) => map.next_range(page),
            Allocation::Unknown => {
                let inode = &self.inode;
                let end = self.inode.size.div_ceil(PAGE);
                let mut extents = inode.extents().map(|(index, extent)| {
                    let first = extent_start(inode.first_class, index) / PAGE;
                    first..end.min(first + extent.bytes() / PAGE)
                });
                extents.find(|range| page < range.end && !range.is_empty())
            }
        }
    }

    /// Counts those of the dirty `pages` that fill holes or lie past the end on disk.
    pub(crate) fn count_unallocated(&mut self, mut pages: Range<u64>) {
        while !pages.is_empty() {
            let next = self.next_allocated(pages.start).unwrap_or(pages.end..pages.end);
            self.data.mark_unallocated(pages.start..next.start.clamp(pages.start, pages.end));
            pages.start = next.end;
        }
    }

    /// An upper bound on the bytes of map pages that `edit` adds to the journal.
    pub(crate) fn map_journal_bytes(&self, edit: &Edit<'_>) -> u64 {
        let entries = match self.allocation() {
            Allocation::Prefix(pages) if edit.apply_to_prefix(pages).is_none() => 1,
            Allocation::Map(map) => map.entries(),
            Allocation::Prefix(_) | Allocation::Unknown => return 0,
        };
        // One more byte per entry covers the header that each page has in the record.
        (entries + edit.max_new_entries()).min(MAX_ENTRIES) as u64 * (ENTRY_BYTES + 1)
    }

    /// Applies `edit` to a file of `all` pages. Returns the new `blocks`, the new allocation word
    /// without `MAP_WRITTEN`, and the map if the file needs one.
    fn edited(&mut self, edit: &Edit<'_>, all: u64, may_use_map: bool) -> (u64, u32, CachedMap) {
        let prefix = |pages: u64| {
            let word = if pages == all { UNRECORDED } else { PREFIX };
            (pages * BLOCKS_PER_PAGE, word, CachedMap::Absent)
        };
        let before = match self.allocation() {
            _ if all == 0 => return prefix(0),
            Allocation::Prefix(pages) => Some(pages),
            Allocation::Map(_) | Allocation::Unknown => None,
        };
        if let Some(pages) = before.and_then(|pages| edit.apply_to_prefix(pages)) {
            return prefix(pages);
        }
        let mut map = match (before, self.data.replace_allocation_map(CachedMap::Absent)) {
            (Some(pages), _) if may_use_map => {
                let mut map = Box::<AllocationMap>::default();
                map.insert(0..pages);
                map
            }
            (None, CachedMap::Loaded(map)) if may_use_map => map,
            _ => {
                let blocks = edit.apply_to_estimate(self.inode.blocks);
                return (blocks.min(all * BLOCKS_PER_PAGE), UNRECORDED, CachedMap::Absent);
            }
        };
        edit.apply_to_map(&mut map);
        if map.is_prefix() {
            return prefix(map.pages());
        }
        (map.pages() * BLOCKS_PER_PAGE, PREFIX + map.entries() as u32, CachedMap::Loaded(map))
    }
}

impl Cache {
    /// Stores the allocation map that was read for the cached file `ino`.
    pub(crate) fn set_allocation_map(&mut self, ino: InodeNo, map: CachedMap) {
        let Some(cached) = self.inodes.get_mut(&ino) else { return };
        let cost = map.cost();
        self.bytes = self.bytes + cost - cached.data.replace_allocation_map(map).cost();
    }

    /// Applies `edit` to the cached inode and map of a file whose size on disk becomes `size`.
    /// Returns the changed map pages, each with its offset in the map.
    pub(crate) fn edit_allocation(
        &mut self,
        ino: InodeNo,
        edit: &Edit<'_>,
        size: u64,
        may_use_map: bool,
    ) -> Vec<(u64, Bytes)> {
        let Some(cached) = self.inodes.get_mut(&ino) else { return Vec::new() };
        let old_cost = cached.data.bytes();
        let (blocks, mut word, mut map) = cached.edited(edit, size.div_ceil(PAGE), may_use_map);
        word |= cached.inode.allocation() & MAP_WRITTEN;
        let mut changed_pages = Vec::new();
        if let CachedMap::Loaded(map) = &mut map {
            word |= MAP_WRITTEN;
            changed_pages = map.take_changes();
        }
        cached.data.replace_allocation_map(map);
        cached.inode.blocks = blocks;
        cached.inode.set_allocation(word);
        self.bytes = self.bytes + cached.data.bytes() - old_cost;
        changed_pages
    }
}
