//! The segments that a mount allocates from, and the extents that are reserved.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use blockstore::Offset;
use lockservice::Span;

use crate::{
    layout::geometry::{Block, Extent, ExtentKind, SegmentNo},
    search::Search,
};

/// After this many allocations from a space segment, the search for the next one starts afresh.
const USEFUL_ALLOCATIONS: usize = 64;

/// Identifies one extent bitmap of a space segment: the extents' use and their size class.
pub(crate) type ExtentClass = (ExtentKind, u8);

/// The bit that says whether an extent is in use.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BitmapBit {
    pub bitmap: Offset,
    pub bit: u32,
}

impl BitmapBit {
    pub(crate) fn of(extent: Extent) -> Self {
        Self { bitmap: extent.map(), bit: extent.slot() }
    }
}

/// The allocation state of a mount. The bitmaps themselves are pages in the cache.
///
/// Invariant: a reserved extent is free in its bitmap but may hold data. It is not allocated again,
/// and its segment's lock is not released, until its bit is set or its data is discarded.
#[derive(Default)]
pub(crate) struct Allocator {
    inode_segment: Option<SegmentNo>,
    /// The bit at which the search for a free inode starts.
    inode_hint: u32,
    space_segment: Option<SegmentNo>,
    /// The search that found `space_segment`.
    space_search: Search,
    /// The allocations since that search.
    allocations: usize,
    /// The bit at which the search for a free extent of each class starts.
    extent_hints: BTreeMap<ExtentClass, u32>,
    /// Reserved extents. They may lie in earlier space segments.
    reserved: BTreeSet<BitmapBit>,
}

impl Allocator {
    pub(crate) const fn inode_segment(&self) -> Option<SegmentNo> {
        self.inode_segment
    }

    pub(crate) const fn use_inode_segment(&mut self, segment: SegmentNo) {
        self.inode_segment = Some(segment);
        self.inode_hint = 1;
    }

    /// The bit at which to start searching. Bit 0 is not an inode.
    pub(crate) fn inode_hint(&self) -> u32 {
        static REUSES_AT_ONCE: LazyLock<bool> = LazyLock::new(|| {
            world::test_switch("PLUMERIA_TEST_REUSE_INODES").is_some_and(|it| it == "1")
        });
        if *REUSES_AT_ONCE { 1 } else { self.inode_hint.max(1) }
    }

    pub(crate) const fn set_inode_hint(&mut self, bit: u32) {
        self.inode_hint = bit;
    }

    pub(crate) const fn space_segment(&self) -> Option<SegmentNo> {
        self.space_segment
    }

    /// Where the search for the next space segment continues.
    pub(crate) fn space_search(&self) -> (Search, Option<SegmentNo>) {
        let continues = self.allocations < USEFUL_ALLOCATIONS && self.space_segment.is_some();
        (if continues { self.space_search } else { Search::default() }, self.space_segment)
    }

    pub(crate) fn restart_space_search(&mut self) {
        self.space_search = Search::default();
        self.allocations = 0;
    }

    pub(crate) fn use_space_segment(&mut self, segment: SegmentNo, search: Search) {
        self.space_search = search;
        self.allocations = 0;
        self.space_segment = Some(segment);
        self.extent_hints.clear();
    }

    pub(crate) fn extent_hint(&self, class: ExtentClass) -> u32 {
        self.extent_hints.get(&class).copied().unwrap_or(0)
    }

    /// Applies the reservations and the search hints of a successful transaction.
    pub(crate) fn apply(&mut self, reservations: Vec<BitmapBit>, hints: Vec<(ExtentClass, u32)>) {
        for reservation in reservations {
            assert!(self.reserved.insert(reservation), "an extent was reserved twice");
        }
        self.allocations += hints.len();
        self.extent_hints.extend(hints);
    }

    pub(crate) fn is_reserved(&self, bitmap: Offset, bit: u32) -> bool {
        self.reserved.contains(&BitmapBit { bitmap, bit })
    }

    /// Returns whether the extent was reserved.
    pub(crate) fn unreserve(&mut self, extent: Extent) -> bool {
        self.reserved.remove(&BitmapBit::of(extent))
    }

    /// Whether an extent is reserved in a segment whose lock is in `span`.
    pub(crate) fn has_reservations_in(&self, span: Span) -> bool {
        self.reserved.iter().any(|it| {
            Block::at(it.bitmap).and_then(Block::lock).is_some_and(|lock| span.contains(lock))
        })
    }

    /// Stops allocating from the segments that are lost with the locks in `span`.
    pub(crate) fn drop_segments(&mut self, span: Span) {
        if self.space_segment.is_some_and(|segment| span.contains(segment.space_lock())) {
            self.space_segment = None;
            self.extent_hints.clear();
        }
        if self.inode_segment.is_some_and(|segment| span.covers(segment.inode_locks())) {
            self.inode_segment = None;
        }
    }
}
