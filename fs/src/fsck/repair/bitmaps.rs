//! Reads the extent bitmaps, allocates extents for the repair, and computes all bitmaps from the
//! repaired inodes.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{Offset, PAGE};

use super::planner::{AllocationHint, Planner};
use crate::{
    error::Error,
    layout::{
        bitmap::Bitmap,
        geometry::{
            Block, Extent, ExtentKind, InodeNo, MAX_CLASS, SEGMENTS, SegmentNo, class_slots,
        },
    },
};

/// The scan stops after this many consecutive blank space segments, as that of the check does.
const MAX_BLANK_SEGMENTS: u32 = 64;
/// Bytes of bitmap space per segment.
const SEGMENT_BITMAP_BYTES: u64 = 64 * PAGE;

/// The new contents of a bitmap.
pub(super) struct NewBitmap {
    /// While the inodes are rewritten: marks what an old or a new inode uses.
    pub during: Bitmap,
    pub after: Bitmap,
}

impl Planner {
    pub(super) async fn scan_extent_bitmaps(&mut self) -> Result<(), Error> {
        let ends = self.claimed.keys().map(|extent| extent.segment().get() + 1);
        self.space_segments = ends.max().unwrap_or(0);
        let mut next = 0;
        while let Some(segment) = SegmentNo::new(next)
            && next < self.space_segments + MAX_BLANK_SEGMENTS
        {
            next += 1;
            let head = segment.space_head();
            let pages = self.disk.read(head, SEGMENT_BITMAP_BYTES).await?;
            for (number, page) in (0..).zip(pages.as_chunks::<{ PAGE as usize }>().0) {
                let at = Offset(head.0 + number * PAGE);
                if Block::at(at).is_some() && self.add_bitmap(at, page) {
                    self.space_segments = self.space_segments.max(next);
                }
            }
        }
        for (extent, ino) in &self.claimed {
            if self.may_hold_stale_data(*extent) {
                self.contested.entry(*extent).or_default().insert(*ino);
            }
        }
        Ok(())
    }

    /// Whether `extent` is marked free in a segment where a crashed mount may have written the data
    /// of any file to free extents.
    fn may_hold_stale_data(&self, extent: Extent) -> bool {
        let stored = |at: Offset| self.bitmaps.get(&at).and_then(Option::as_ref);
        extent.kind() == ExtentKind::Data
            && stored(extent.segment().space_head()).is_some_and(Bitmap::is_dirty)
            && stored(extent.map()).is_some_and(|bitmap| !bitmap.get(extent.slot()))
    }

    /// Allocates a metadata extent that is unused before the repair too.
    pub(super) fn allocate_extent(&mut self, ino: InodeNo, class: u8) -> Result<Extent, Error> {
        let AllocationHint { mut segment, mut slot } = self.allocation_hints[usize::from(class)];
        loop {
            if slot == class_slots(class) {
                (segment, slot) = (segment + 1, 0);
            }
            let number = SegmentNo::new(segment).ok_or(Error::NoSpace)?;
            let extent = Extent::new(ExtentKind::Metadata, class, number, slot);
            let extent = extent.ok_or(Error::NoSpace)?;
            slot += 1;
            if !self.claimed.contains_key(&extent) && !self.is_marked(extent.map(), extent.slot()) {
                self.allocation_hints[usize::from(class)] = AllocationHint { segment, slot };
                self.claimed.insert(extent, ino);
                return Ok(extent);
            }
        }
    }

    /// The bitmaps that are damaged or wrong.
    pub(super) fn new_bitmaps(&self) -> BTreeMap<Offset, NewBitmap> {
        let mut all: BTreeMap<Offset, NewBitmap> = BTreeMap::new();
        for (at, stored) in &self.bitmaps {
            let mut after = Bitmap::blank();
            after.set_dirty(stored.as_ref().is_some_and(Bitmap::is_dirty));
            // A mount frees what an orphan bitmap marks, so wrong bits there must not stay.
            let is_orphan_map = matches!(Block::at(*at), Some(Block::OrphanMap(_)));
            let during = stored.clone().filter(|_| !is_orphan_map).unwrap_or_else(|| after.clone());
            all.insert(*at, NewBitmap { during, after });
        }
        let mut mark = |at: Offset, bit: u32, is_kept: bool| {
            let blank = || NewBitmap { during: Bitmap::blank(), after: Bitmap::blank() };
            let new = all.entry(at).or_insert_with(blank);
            new.during.put(bit, true);
            new.after.put(bit, is_kept);
        };
        self.nodes.keys().for_each(|ino| mark(ino.segment().inode_map(), ino.index(), true));
        self.orphans.iter().for_each(|ino| mark(ino.segment().orphan_map(), ino.index(), true));
        for extent in self.claimed.keys() {
            mark(extent.map(), extent.slot(), !self.released.contains(extent));
        }
        all.retain(|at, new| match self.bitmaps.get(at) {
            Some(Some(stored)) => !is_same(stored, &new.during) || !is_same(stored, &new.after),
            _ => true,
        });
        all
    }

    /// The ranges of the data extents that are free after the repair. A damaged bitmap or inode
    /// hides which of them hold data, and a free extent must read as zeros.
    pub(super) fn free_data_ranges(&self) -> Vec<(Offset, u64)> {
        let mut ranges = Vec::new();
        for segment in (0..self.space_segments.min(SEGMENTS)).filter_map(SegmentNo::new) {
            for class in 0..=MAX_CLASS {
                let extent = |slot| Extent::new(ExtentKind::Data, class, segment, slot);
                let (Some(first), Some(last)) = (extent(0), extent(class_slots(class) - 1)) else {
                    continue;
                };
                let claimed = self.claimed.range(first..=last).map(|(extent, _)| extent);
                // Discarding the terabytes of a class that was never used takes long.
                let is_used =
                    self.bitmaps.contains_key(&first.map()) || claimed.clone().count() > 0;
                if !is_used && !self.may_lack_inodes {
                    continue;
                }
                let kept = claimed.filter(|extent| !self.released.contains(extent));
                let mut from = 0;
                for slot in kept.map(|extent| extent.slot()).chain([class_slots(class)]) {
                    if let Some(free) = extent(from).filter(|_| from < slot) {
                        ranges.push((free.address(), u64::from(slot - from) * free.bytes()));
                    }
                    from = slot + 1;
                }
            }
        }
        ranges
    }
}

/// The metadata extents that `bitmaps` free.
pub(super) fn freed_metadata(bitmaps: &BTreeMap<Offset, NewBitmap>) -> BTreeSet<Extent> {
    let mut freed = BTreeSet::new();
    for (at, NewBitmap { during, after }) in bitmaps {
        if let Some(Block::RunMap(segment, kind @ ExtentKind::Metadata, class)) = Block::at(*at) {
            let slots = during.ones().filter(|slot| !after.get(*slot));
            freed.extend(slots.filter_map(|slot| Extent::new(kind, class, segment, slot)));
        }
    }
    freed
}

/// Whether two bitmaps have the same bits.
pub(super) fn is_same(one: &Bitmap, other: &Bitmap) -> bool {
    one.count() == other.count() && one.ones().eq(other.ones())
}
