//! Reading a file in order: how far to load ahead of its reader, and what was loaded for one who streams it. That is kept in extents,
//! as the disk gave it: to cut it into pages and put these together again costs more than to fetch it.
//!
//! An extent is never changed: it goes whole when any page of it does change. Where pages lie is not known here.

use std::{collections::BTreeMap, ops::Range};

use blockstore::PAGE;
use bytes::Bytes;

/// The least and the most pages that are loaded ahead of a sequential reader.
pub(crate) const LEAST_AHEAD: u64 = 32;
const MOST_AHEAD: u64 = 2048;
/// So many pages are worth a request, however many are ahead already.
const STEP: u64 = 256;

/// Where the reader of a file is.
#[derive(Default)]
pub(crate) struct Cursor {
    /// The byte with which he would go on.
    next: u64,
    /// Pages to be ahead of him, and up to which page they were asked for.
    window: u64,
    asked: u64,
}

impl Cursor {
    pub(crate) fn is_at(&self, offset: u64) -> bool {
        offset == self.next
    }

    /// These `bytes` were read: which pages to load ahead, into a cache of `cap` bytes. The kernel has several reads under way
    /// for one reader, and they may come in another order.
    pub(crate) fn advance(&mut self, bytes: Range<u64>, cap: u64) -> Option<Range<u64>> {
        let length = bytes.end - bytes.start;
        if bytes.start.abs_diff(self.next) > 2 * length {
            *self = Self { next: bytes.end, ..Self::default() };
            return None;
        }
        self.next = self.next.max(bytes.end);
        self.window = (2 * self.window.max(length / PAGE)).clamp(LEAST_AHEAD, widest(cap));
        let from = self.next.div_ceil(PAGE);
        let pages = self.asked.max(from)..from + self.window;
        // Who reads a little at the start may want no more.
        let goes_on = bytes.start > 0 || length >= LEAST_AHEAD * PAGE;
        (goes_on && pages.start + STEP.min(self.window / 2) <= pages.end).then(|| {
            self.asked = pages.end;
            pages
        })
    }

    /// Whether what lies at `offset` is part of a stream: so far into the file that it would push other things out of the cache.
    pub(crate) fn streams(&self, offset: u64, cap: u64) -> bool {
        self.window == widest(cap) && offset >= cap / 64
    }
}

fn widest(cap: u64) -> u64 {
    (cap / 8 / PAGE).clamp(LEAST_AHEAD, MOST_AHEAD)
}

/// Whole pages side by side, as the disk has them.
struct Extent {
    bytes: Bytes,
    /// So many of them the reader has not taken away yet.
    left: u64,
    /// Its key in the evictor's clock.
    key: u64,
    /// The evictor has not come by yet.
    new: bool,
}

/// The extents of a file, by their first byte. No two overlap.
#[derive(Default)]
pub(crate) struct Extents(BTreeMap<u64, Extent>);

impl Extents {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the extent at `offset` is the one that got `key`.
    pub(crate) fn has(&self, offset: u64, key: u64) -> bool {
        self.0.get(&offset).is_some_and(|extent| extent.key == key)
    }

    /// Whether any of these bytes is here.
    pub(crate) fn meets(&self, bytes: &Range<u64>) -> bool {
        self.last_in(bytes).is_some()
    }

    /// As much from the start of these `bytes` as one extent has.
    pub(crate) fn get(&self, bytes: Range<u64>) -> Option<Bytes> {
        let found = self.last_in(&(bytes.start..bytes.start + 1))?;
        let within = |at: u64| (at.min(found.end) - found.start) as usize;
        Some(self.0[&found.start].bytes.slice(within(bytes.start)..within(bytes.end)))
    }

    /// Nothing of it may be here.
    pub(crate) fn put(&mut self, offset: u64, bytes: Bytes, key: u64) {
        self.0.insert(offset, Extent { left: bytes.len() as u64, bytes, key, new: true });
    }

    /// Removes the extents that have any of these bytes. Returns their size.
    pub(crate) fn remove(&mut self, bytes: Range<u64>) -> u64 {
        self.remove_if(bytes, |_, _| true)
    }

    /// Removes the extent at `offset` that got `key`, but passes over it once, as over a new page. Returns its size.
    pub(crate) fn evict(&mut self, offset: u64, key: u64) -> u64 {
        self.remove_if(offset..offset + 1, |extent, _| {
            extent.key == key && !std::mem::take(&mut extent.new)
        })
    }

    /// The reader has taken these bytes away: removes the extents of which he has all. Returns their size.
    pub(crate) fn take(&mut self, bytes: Range<u64>) -> u64 {
        self.remove_if(bytes, |extent, taken| {
            extent.left = extent.left.saturating_sub(taken);
            extent.left == 0
        })
    }

    /// `goes` is told how many of the bytes an extent has.
    fn remove_if(&mut self, mut bytes: Range<u64>, goes: impl Fn(&mut Extent, u64) -> bool) -> u64 {
        let mut freed = 0;
        while let Some(found) = self.last_in(&bytes) {
            let met = found.end.min(bytes.end) - found.start.max(bytes.start);
            if self.0.get_mut(&found.start).is_some_and(|extent| goes(extent, met)) {
                self.0.remove(&found.start);
                freed += found.end - found.start;
            }
            bytes.end = found.start;
        }
        freed
    }

    /// Where the last extent lies that has any of these bytes.
    fn last_in(&self, bytes: &Range<u64>) -> Option<Range<u64>> {
        let (start, extent) = self.0.range(..bytes.end).next_back()?;
        let end = start + extent.bytes.len() as u64;
        (end > bytes.start && !bytes.is_empty()).then_some(*start..end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn each_page_is_asked_for_once_though_reads_overtake_each_other_and_none_after_a_jump() {
        let mut cursor = Cursor::default();
        let mut read = |mib: u64| {
            let pages = cursor.advance(mib * MIB..(mib + 1) * MIB, 512 * MIB)?;
            Some(pages.start * PAGE / MIB..pages.end * PAGE / MIB)
        };
        let asked = [Some(1..3), Some(3..6), Some(6..11), Some(11..13), None, Some(13..14), None];
        assert_eq!([0, 1, 2, 4, 3, 5, 90].map(&mut read), asked);
    }

    #[test]
    fn an_extent_goes_when_all_of_it_is_taken_or_any_of_it_is_removed() {
        let mut extents = Extents::default();
        extents.put(10, Bytes::from_static(b"abcd"), 1);
        extents.put(14, Bytes::from_static(b"efg"), 2);
        assert_eq!(extents.get(12..16).unwrap(), "cd");
        assert_eq!([extents.get(9..16), extents.get(17..18)], [None, None]);
        assert_eq!([extents.take(12..16), extents.take(0..12)], [0, 4]);
        assert_eq!(
            [extents.remove(15..15), extents.remove(17..30), extents.remove(15..16)],
            [0, 0, 3]
        );
        assert!(extents.is_empty());
    }
}
