//! The cached pages of one file, and the mapping from file offsets to disk addresses.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ops::Range,
};

use blockstore::{Offset, PAGE};
use bytes::Bytes;

use crate::{
    bug::{self, Bug},
    cache::state::{allocation_map::CachedMap, cursors::ReadCursors, stream::StreamBuffers},
    disk::ZEROS,
    layout::{
        geometry::{extent_start, locate},
        inode::Inode,
    },
};

/// Approximate bytes of memory for a file page, besides its data: its [`FilePage`], its entries in the
/// index and the clock, and the allocator's headers.
pub(super) const OVERHEAD: u64 = 208;

/// A page of a file. Bytes beyond the end of `bytes` are zeros.
pub(crate) struct FilePage {
    pub bytes: Bytes,
    /// The sequence number of the write that made the page dirty, or `None` if it is clean.
    pub dirty: Option<u64>,
    /// Identifies the page in the eviction clock.
    pub key: u64,
    /// The reference bit for CLOCK eviction.
    pub referenced: bool,
    /// The page is dirty, and the inode's block count does not include it yet.
    unallocated: bool,
}

impl FilePage {
    fn cost(&self) -> u64 {
        cost(&self.bytes)
    }
}

fn cost(bytes: &Bytes) -> u64 {
    bytes.len() as u64 + OVERHEAD
}

/// A change in memory use, for the cache's accounting.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Delta {
    pub bytes: i64,
    pub dirty: i64,
}

impl std::iter::Sum for Delta {
    fn sum<I: Iterator<Item = Self>>(deltas: I) -> Self {
        deltas.fold(Self::default(), |sum, delta| Self {
            bytes: sum.bytes + delta.bytes,
            dirty: sum.dirty + delta.dirty,
        })
    }
}

/// The cached pages of a file.
#[derive(Default)]
pub(crate) struct FilePages {
    /// Boxed, because the first node of the map has room for eleven values however small the file is.
    pages: BTreeMap<u64, Box<FilePage>>,
    /// The numbers of the dirty pages, so that a small sync need not scan all pages.
    dirty_numbers: BTreeSet<u64>,
    /// Bytes of memory.
    bytes: u64,
    /// Bytes of memory in dirty pages.
    dirty_bytes: u64,
    /// Clean pages in stream buffers. If `pages` has one of them too, the two are equal.
    buffers: StreamBuffers,
    pub cursors: ReadCursors,
    /// The pages were loaded for a neighbouring file, and no read has used them yet.
    pub is_prefetched: bool,
    /// The number of pages that are marked as unallocated.
    unallocated: u64,
    /// Counted in `bytes`, and evicted only with the inode.
    allocation_map: CachedMap,
}

impl FilePages {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn dirty_bytes(&self) -> u64 {
        self.dirty_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pages.is_empty() && self.buffers.is_empty()
    }

    pub(crate) fn buffers(&self) -> &StreamBuffers {
        &self.buffers
    }

    /// The number of dirty pages that the inode's block count does not include yet.
    pub(crate) fn unallocated(&self) -> u64 {
        self.unallocated
    }

    /// Whether `page` counts in [`Self::unallocated`].
    pub(crate) fn is_unallocated(&self, page: u64) -> bool {
        self.get(page).is_some_and(|page| page.unallocated)
    }

    /// Adds the dirty pages in `range` to [`Self::unallocated`] until they are written or removed.
    pub(super) fn mark_unallocated(&mut self, range: Range<u64>) {
        for (_, page) in self.pages.range_mut(range) {
            self.unallocated += u64::from(!std::mem::replace(&mut page.unallocated, true));
        }
    }

    pub(super) fn allocation_map(&self) -> &CachedMap {
        &self.allocation_map
    }

    /// Returns the previous map. The caller accounts for the change of [`Self::bytes`].
    pub(crate) fn replace_allocation_map(&mut self, map: CachedMap) -> CachedMap {
        self.bytes = self.bytes + map.cost() - self.allocation_map.cost();
        std::mem::replace(&mut self.allocation_map, map)
    }

    /// Whether `page` is cached, alone or in a stream buffer.
    pub(crate) fn has(&self, page: u64) -> bool {
        self.pages.contains_key(&page) || self.buffers.overlaps(&bytes_of(page..page + 1))
    }

    pub(crate) fn get(&self, page: u64) -> Option<&FilePage> {
        self.pages.get(&page).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, page: u64) -> Option<&mut FilePage> {
        self.pages.get_mut(&page).map(Box::as_mut)
    }

    /// Stores a dirty or clean page. A page that was not cached gets `key`.
    pub(crate) fn put(&mut self, page: u64, bytes: Bytes, dirty: Option<u64>, key: u64) -> Delta {
        let old_bytes = self.bytes;
        let old_dirty = self.dirty_bytes;
        let old = self.pages.get(&page);
        let (key, unallocated) = old.map_or((key, false), |page| (page.key, page.unallocated));
        let new = FilePage { bytes, dirty, key, referenced: true, unallocated };
        self.bytes += new.cost();
        if dirty.is_some() {
            self.dirty_bytes += new.cost();
            self.dirty_numbers.insert(page);
            if !bug::is_enabled(Bug::KeepWrittenExtent) {
                self.bytes -= self.buffers.remove(bytes_of(page..page + 1));
            }
        } else {
            self.dirty_numbers.remove(&page);
        }
        if let Some(old) = self.pages.insert(page, Box::new(new)) {
            self.bytes -= old.cost();
            if old.dirty.is_some() {
                self.dirty_bytes -= old.cost();
            }
        }
        self.delta(old_bytes, old_dirty)
    }

    /// Stores a page that was read from the disk, unless the page is cached.
    pub(crate) fn put_loaded(&mut self, page: u64, bytes: Bytes, key: u64) -> Option<Delta> {
        (!self.pages.contains_key(&page)).then(|| self.put(page, bytes, None, key))
    }

    /// Stores whole pages from the disk as one buffer, unless any of them is cached and may thus be
    /// newer.
    pub(crate) fn put_buffer(&mut self, first: u64, bytes: Bytes, key: u64) -> Option<Delta> {
        let pages = first..first + bytes.len() as u64 / PAGE;
        if self.pages.range(pages.clone()).next().is_some()
            || self.buffers.overlaps(&bytes_of(pages))
        {
            return None;
        }
        let old = self.bytes;
        self.bytes += bytes.len() as u64;
        self.buffers.put(first * PAGE, bytes, key);
        Some(self.delta(old, self.dirty_bytes))
    }

    /// Visits for eviction the buffer that starts at page `first` and has `key`.
    pub(crate) fn evict_buffer(&mut self, first: u64, key: u64) -> Delta {
        let old = self.bytes;
        self.bytes -= self.buffers.evict(first * PAGE, key);
        self.delta(old, self.dirty_bytes)
    }

    /// Removes the clean pages in a range of bytes that the reader has consumed.
    pub(crate) fn drop_consumed(&mut self, bytes: Range<u64>) -> Delta {
        let old = self.bytes;
        let pages = bytes.start / PAGE..bytes.end / PAGE;
        let clean = self.pages.extract_if(pages, |_, page| page.dirty.is_none());
        self.bytes -= clean.map(|(_, page)| page.cost()).sum::<u64>() + self.buffers.take(bytes);
        self.delta(old, self.dirty_bytes)
    }

    /// Marks `page` as clean, unless it was changed again after the write with `sequence`.
    pub(crate) fn mark_written(&mut self, page: u64, sequence: u64) -> Delta {
        let old = self.dirty_bytes;
        let Some(found) = self.pages.get_mut(&page) else { return Delta::default() };
        self.unallocated -= u64::from(std::mem::take(&mut found.unallocated));
        if found.dirty == Some(sequence) {
            found.dirty = None;
            self.dirty_bytes -= found.cost();
            self.dirty_numbers.remove(&page);
        }
        self.delta(self.bytes, old)
    }

    /// Removes a page if it is clean.
    pub(crate) fn evict(&mut self, page: u64) -> Option<Delta> {
        let old_bytes = self.bytes;
        let old_dirty = self.dirty_bytes;
        let Entry::Occupied(entry) = self.pages.entry(page) else { return None };
        if entry.get().dirty.is_some() {
            return None;
        }
        self.bytes -= entry.remove().cost();
        Some(self.delta(old_bytes, old_dirty))
    }

    /// Removes everything from byte `size` on.
    pub(crate) fn truncate(&mut self, size: u64) -> Delta {
        let old_bytes = self.bytes;
        let old_dirty = self.dirty_bytes;
        self.bytes -= self.buffers.remove(size..u64::MAX);
        self.dirty_numbers.split_off(&size.div_ceil(PAGE));
        for page in self.pages.split_off(&size.div_ceil(PAGE)).into_values() {
            self.unallocated -= u64::from(page.unallocated);
            self.bytes -= page.cost();
            if page.dirty.is_some() {
                self.dirty_bytes -= page.cost();
            }
        }
        let keep = (size % PAGE) as usize;
        if keep > 0
            && let Some(page) = self.pages.get_mut(&(size / PAGE))
            && page.bytes.len() > keep
        {
            let removed = (page.bytes.len() - keep) as u64;
            page.bytes = Bytes::copy_from_slice(&page.bytes[..keep]);
            self.bytes -= removed;
            if page.dirty.is_some() {
                self.dirty_bytes -= removed;
            }
        }
        self.delta(old_bytes, old_dirty)
    }

    /// Removes the pages of a range, dirty or not.
    pub(crate) fn remove(&mut self, range: Range<u64>) -> Delta {
        let old_bytes = self.bytes;
        let old_dirty = self.dirty_bytes;
        self.bytes -= self.buffers.remove(bytes_of(range.clone()));
        let removed: Vec<u64> = self.pages.range(range).map(|(page, _)| *page).collect();
        for page in removed {
            self.dirty_numbers.remove(&page);
            let Some(page) = self.pages.remove(&page) else { continue };
            self.unallocated -= u64::from(page.unallocated);
            self.bytes -= page.cost();
            if page.dirty.is_some() {
                self.dirty_bytes -= page.cost();
            }
        }
        self.delta(old_bytes, old_dirty)
    }

    /// The first dirty page from `page` on.
    pub(crate) fn next_dirty(&self, page: u64) -> Option<u64> {
        self.dirty_numbers.range(page..).next().copied()
    }

    /// Removes everything.
    pub(crate) fn clear(&mut self) -> Delta {
        let delta = Delta { bytes: -(self.bytes as i64), dirty: -(self.dirty_bytes as i64) };
        *self = Self::default();
        delta
    }

    /// The dirty pages: the page number, the data, and the sequence number of the write.
    pub(crate) fn dirty_pages(&self) -> impl Iterator<Item = (u64, &Bytes, u64)> {
        self.dirty_numbers.iter().filter_map(|page| {
            let found = self.pages.get(page)?;
            Some((*page, &found.bytes, found.dirty?))
        })
    }

    fn delta(&self, bytes: u64, dirty: u64) -> Delta {
        Delta {
            bytes: self.bytes as i64 - bytes as i64,
            dirty: self.dirty_bytes as i64 - dirty as i64,
        }
    }
}

/// The byte range of a range of pages.
pub(crate) fn bytes_of(pages: Range<u64>) -> Range<u64> {
    pages.start * PAGE..pages.end * PAGE
}

/// Appends `length` bytes of a page, starting at `from`, to `out`.
pub(crate) fn slice(bytes: &Bytes, from: usize, length: usize, out: &mut Vec<Bytes>) {
    let have = bytes.len().saturating_sub(from).min(length);
    if have > 0 {
        out.push(bytes.slice(from..from + have));
    }
    if have < length {
        out.push(Bytes::from_static(&ZEROS).slice(..length - have));
    }
}

/// A copy of `page` with `data` written at `from`.
pub(crate) fn patch(page: &[u8], from: usize, data: &[u8]) -> Bytes {
    let mut new = vec![0; page.len().max(from + data.len())];
    new[..page.len()].copy_from_slice(page);
    new[from..from + data.len()].copy_from_slice(data);
    new.into()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deltas_add_up_to_the_totals() {
        let mut pages = FilePages::default();
        let mut sum = Delta::default();
        let mut add = |delta: Delta| {
            sum.bytes += delta.bytes;
            sum.dirty += delta.dirty;
            sum
        };
        add(pages.put(0, Bytes::from_static(&ZEROS), Some(1), 1));
        add(pages.put(1, Bytes::from_static(b"abc"), Some(2), 2));
        add(pages.put(1, Bytes::from_static(b"abcdef"), Some(3), 3));
        assert_eq!(pages.put_loaded(1, Bytes::new(), 4), None);
        add(pages.mark_written(1, 2));
        assert_eq!((pages.dirty_pages().count(), pages.get(1).unwrap().key), (2, 2));
        add(pages.mark_written(1, 3));
        let now = add(pages.truncate(4096 + 2));
        assert_eq!((now.bytes as u64, now.dirty as u64), (pages.bytes(), pages.dirty_bytes()));
        assert_eq!(pages.get(1).unwrap().bytes, "ab");
        assert_eq!(pages.evict(0), None);
        add(pages.evict(1).unwrap());
        let end = add(pages.truncate(0));
        assert_eq!((end.bytes, end.dirty, pages.bytes()), (0, 0, 0));
    }

    #[test]
    fn short_page_reads_as_zero_padded() {
        let mut out = Vec::new();
        slice(&Bytes::from_static(b"abcd"), 2, 6, &mut out);
        assert_eq!(out.concat(), b"cd\0\0\0\0");
        assert_eq!(patch(b"ab", 4, b"x"), Bytes::from_static(b"ab\0\0x"));
    }
}
