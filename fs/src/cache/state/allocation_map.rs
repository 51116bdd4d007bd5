//! The allocation map of a sparse file: the ranges of pages that hold data.
//!
//! On disk the map is an unordered array of 8-byte entries: the first and the last page of a
//! range, each a little-endian `u32`. A new entry goes to the end, and the last entry replaces a
//! removed one, so a small change rewrites few pages however large the map is.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use blockstore::PAGE;
use bytes::{Buf, BufMut, Bytes};

use crate::layout::geometry::ALLOCATION_MAP_BYTES;

/// Bytes of an entry on disk.
pub(crate) const ENTRY_BYTES: u64 = 8;
/// The most ranges of one file. Beyond this number, new holes count as data.
pub(crate) const MAX_ENTRIES: usize = (ALLOCATION_MAP_BYTES / ENTRY_BYTES) as usize;
const ENTRIES_PER_PAGE: usize = (PAGE / ENTRY_BYTES) as usize;
/// Approximate bytes of memory for an entry and its key in the index.
const ENTRY_COST: u64 = 48;

/// The state of a file's allocation map in the cache.
#[derive(Default)]
pub(crate) enum CachedMap {
    /// The map was not read, or the file has none.
    #[default]
    Absent,
    Loaded(Box<AllocationMap>),
    /// The map on disk does not match the inode.
    Invalid,
}

impl CachedMap {
    /// Approximate bytes of memory.
    pub(crate) fn cost(&self) -> u64 {
        if let Self::Loaded(map) = self { map.cost() } else { 0 }
    }
}

/// Page ranges that are not empty, and neither overlap nor touch.
#[derive(Default)]
pub(crate) struct AllocationMap {
    /// The ranges, in their order on disk.
    entries: Vec<Range<u64>>,
    /// Positions in `entries`, by first page.
    index: BTreeMap<u64, usize>,
    /// The total length of the ranges.
    pages: u64,
    /// Pages of the encoded map that changed since [`Self::take_changes`].
    changed: BTreeSet<usize>,
}

impl AllocationMap {
    /// Decodes whole entries. Returns `None` unless they are valid ranges below page `end`.
    pub(crate) fn decode(mut bytes: &[u8], end: u64) -> Option<Self> {
        let mut map = Self::default();
        while !bytes.is_empty() {
            let first = u64::from(bytes.try_get_u32_le().ok()?);
            let range = first..u64::from(bytes.try_get_u32_le().ok()?) + 1;
            if range.is_empty() || range.end > end || map.last_touching(&range).is_some() {
                return None;
            }
            map.push(range);
        }
        map.changed.clear();
        Some(map)
    }

    /// The number of ranges.
    pub(crate) fn entries(&self) -> usize {
        self.entries.len()
    }

    /// The number of pages that hold data.
    pub(crate) const fn pages(&self) -> u64 {
        self.pages
    }

    /// Approximate bytes of memory.
    pub(crate) fn cost(&self) -> u64 {
        self.entries.len() as u64 * ENTRY_COST
    }

    /// Whether the file has no hole before its last data page.
    pub(crate) fn is_prefix(&self) -> bool {
        matches!(self.entries[..], [] | [Range { start: 0, .. }])
    }

    /// The range that contains `page`, or else the first one after it.
    pub(crate) fn next_range(&self, page: u64) -> Option<Range<u64>> {
        let containing = self.last_starting_by(page).filter(|range| page < range.end);
        containing.or_else(|| self.index.range(page..).next().map(|(_, at)| self.entry(*at)))
    }

    /// Marks `range` as data. A full map also marks the hole up to the nearest other range.
    pub(crate) fn insert(&mut self, mut range: Range<u64>) {
        let before = self.last_starting_by(range.start);
        if range.is_empty() || before.as_ref().is_some_and(|before| range.end <= before.end) {
            return;
        }
        if self.entries.len() >= MAX_ENTRIES && self.last_touching(&range).is_none() {
            let after = self.next_range(range.end);
            let gap_before = before.map_or(u64::MAX, |before| range.start - before.end);
            let gap_after = after.map_or(u64::MAX, |after| after.start - range.end);
            if gap_before <= gap_after {
                range.start -= gap_before;
            } else {
                range.end += gap_after;
            }
        }
        while let Some(other) = self.last_touching(&range) {
            range = range.start.min(other.start)..range.end.max(other.end);
            self.delete(other.start);
        }
        self.push(range);
    }

    /// Marks `range` as a hole, unless that would split an entry of a full map.
    pub(crate) fn remove(&mut self, range: &Range<u64>) {
        if range.is_empty() {
            return;
        }
        while let Some(other) = self.next_range(range.start).filter(|it| it.start < range.end) {
            let splits = other.start < range.start && range.end < other.end;
            if splits && self.entries.len() >= MAX_ENTRIES {
                return;
            }
            self.delete(other.start);
            for rest in [other.start..range.start, range.end..other.end] {
                if !rest.is_empty() {
                    self.push(rest);
                }
            }
        }
    }

    /// Encodes the pages that changed since the last call, each with its offset in the map.
    pub(crate) fn take_changes(&mut self) -> Vec<(u64, Bytes)> {
        let encode = |page: usize| {
            let entries = self.entries.chunks(ENTRIES_PER_PAGE).nth(page)?;
            let mut bytes = Vec::with_capacity(entries.len() * ENTRY_BYTES as usize);
            for range in entries {
                // The largest file has 2^32 pages.
                bytes.put_u32_le(range.start as u32);
                bytes.put_u32_le((range.end - 1) as u32);
            }
            Some((page as u64 * PAGE, bytes.into()))
        };
        std::mem::take(&mut self.changed).into_iter().filter_map(encode).collect()
    }

    fn entry(&self, at: usize) -> Range<u64> {
        self.entries[at].clone()
    }

    fn last_starting_by(&self, page: u64) -> Option<Range<u64>> {
        self.index.range(..=page).next_back().map(|(_, at)| self.entry(*at))
    }

    /// The last entry that overlaps `range` or is adjacent to it.
    fn last_touching(&self, range: &Range<u64>) -> Option<Range<u64>> {
        self.last_starting_by(range.end).filter(|other| range.start <= other.end)
    }

    fn push(&mut self, range: Range<u64>) {
        self.changed.insert(self.entries.len() / ENTRIES_PER_PAGE);
        self.index.insert(range.start, self.entries.len());
        self.pages += range.end - range.start;
        self.entries.push(range);
    }

    fn delete(&mut self, first: u64) {
        let Some(at) = self.index.remove(&first) else { return };
        let range = self.entries.swap_remove(at);
        self.pages -= range.end - range.start;
        if let Some(moved) = self.entries.get(at) {
            self.index.insert(moved.start, at);
            self.changed.insert(at / ENTRIES_PER_PAGE);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PAGES: u64 = 4000;

    fn has(map: &AllocationMap, page: u64) -> bool {
        map.next_range(page).is_some_and(|range| range.contains(&page))
    }

    fn alternating(entries: u64) -> AllocationMap {
        let mut map = AllocationMap::default();
        (0..entries).for_each(|entry| map.insert(4 * entry..4 * entry + 3));
        map
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn the_changed_pages_rebuild_the_same_set(
            edits in prop::collection::vec((any::<bool>(), 0..PAGES - 40, 0..40_u64), 1..60),
        ) {
            let mut map = alternating(PAGES / 4);
            let mut expected: Vec<bool> = (0..PAGES).map(|page| page % 4 < 3).collect();
            let mut disk = vec![0xff; 4 * PAGE as usize];
            for (is_data, first, length) in edits {
                let range = first..first + length;
                expected[first as usize..range.end as usize].fill(is_data);
                if is_data { map.insert(range) } else { map.remove(&range) }
                for (at, bytes) in map.take_changes() {
                    disk[at as usize..][..PAGE as usize].fill(0);
                    disk[at as usize..][..bytes.len()].copy_from_slice(&bytes);
                }
            }
            let read = AllocationMap::decode(&disk[..map.entries() * 8], PAGES).unwrap();
            for map in [&map, &read] {
                prop_assert!((0..PAGES).map(|page| has(map, page)).eq(expected.iter().copied()));
                prop_assert_eq!(map.pages(), expected.iter().filter(|it| **it).count() as u64);
            }
        }
    }

    #[test]
    fn a_full_map_counts_new_holes_as_data() {
        let mut map = alternating(MAX_ENTRIES as u64);
        map.take_changes();
        let end = 4 * MAX_ENTRIES as u64 - 1;
        map.insert(end + 10..end + 11);
        map.remove(&(1..2));
        assert!(has(&map, end + 10) && has(&map, end + 5) && has(&map, 1));
        assert_eq!((map.entries(), map.take_changes().len()), (MAX_ENTRIES, 1));
    }

    #[test]
    fn invalid_entries_are_rejected() {
        let decode = |words: &[u32]| {
            let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
            AllocationMap::decode(&bytes, 100).map(|map| map.pages())
        };
        assert_eq!(decode(&[7, 99, 0, 5]), Some(99));
        for words in [&[5, 3][..], &[5, 100], &[0, 5, 6, 7], &[3, 4, 0, 9], &[0, 0, 0, 0], &[1]] {
            assert_eq!(decode(words), None, "{words:?}");
        }
    }
}
