//! Decides which ranges the mount's [write intents](crate::layout::write_intents) must list.
//!
//! An extent is *unsettled* from its reservation until the checkpoint of the change that ends the
//! reservation. A crash may leave such an extent free, with data in it. A commit does not settle it,
//! because a recovery may have to give up the last commits.

use std::{collections::BTreeMap, ops::Range};

use blockstore::{CHUNK, Offset, PAGE};

use crate::{
    layout::{geometry::Extent, write_intents::MAX_RANGES},
    space::state::Allocator,
};

/// Ranges that are further apart than this are never joined to make the list fit.
const MAX_JOINED_GAP: u64 = 16 * CHUNK;

/// A range that is listed in advance, so that most write-backs find their extents listed.
struct AdvanceRange {
    range: Range<u64>,
    is_used: bool,
}

/// The start of a part of an extent.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PartStart {
    extent: Extent,
    address: u64,
}

/// Invariant: the list on the disk covers all data that this mount has written to, or has left in,
/// an unsettled extent.
#[derive(Default)]
pub(crate) struct WriteIntents {
    /// The extents whose reservation has ended, each with the sequence number of that change.
    unreserved: BTreeMap<Extent, u64>,
    /// The end of each part of an unsettled extent that may hold data.
    parts: BTreeMap<PartStart, u64>,
    /// The extents that reclaim is about to detach.
    truncated: Vec<Extent>,
    /// By bitmap address.
    advance_ranges: BTreeMap<Offset, AdvanceRange>,
    /// The ranges of the list on the disk, ascending and disjoint. While the list is rewritten, and
    /// after a failed write, only those that both versions cover.
    listed: Vec<Range<u64>>,
    /// The changes up to this sequence number were checkpointed at the last call of `settle`.
    checkpointed: u64,
}

impl WriteIntents {
    /// Records that change number `change` has ended the reservation of `extent`.
    pub(crate) fn on_unreserved(&mut self, extent: Extent, change: u64) {
        self.unreserved.insert(extent, change);
    }

    /// Forgets the extents that the checkpoint of the changes up to `checkpointed` has settled.
    pub(crate) fn settle(&mut self, allocator: &Allocator, checkpointed: u64) {
        if std::mem::replace(&mut self.checkpointed, checkpointed) != checkpointed {
            self.unreserved.retain(|_, change| *change > checkpointed);
            self.parts.retain(|part, _| is_unsettled(&self.unreserved, allocator, part.extent));
        }
    }

    /// Records that `part` of `extent` is about to be written. Returns whether the write may start.
    pub(crate) fn add_write(
        &mut self,
        allocator: &Allocator,
        extent: Extent,
        part: &Range<u64>,
    ) -> bool {
        if !is_unsettled(&self.unreserved, allocator, extent) {
            return true;
        }
        self.add_part(extent, part);
        if let Some(advance_range) = self.advance_ranges.get_mut(&extent.map()) {
            advance_range.is_used = true;
        }
        covers(&self.listed, part)
    }

    /// Records that the reserved `extent` holds the data of a truncated file.
    pub(crate) fn add_detached(&mut self, extent: Extent) {
        assert!(self.lists(extent), "a detached extent is not in the write intents");
        self.add_part(extent, &range_of(extent));
    }

    fn add_part(&mut self, extent: Extent, part: &Range<u64>) {
        let end = self.parts.entry(PartStart { extent, address: part.start }).or_default();
        *end = part.end.max(*end);
    }

    /// Keeps `extents` in all further lists, until the next call.
    pub(crate) fn set_truncated(&mut self, extents: Vec<Extent>) {
        self.truncated = extents;
    }

    /// Whether reclaim waits for a new list.
    pub(crate) fn lacks_truncated(&self) -> bool {
        !self.truncated.iter().all(|extent| self.lists(*extent))
    }

    /// Whether the list on the disk covers all of `extent`.
    pub(crate) fn lists(&self, extent: Extent) -> bool {
        covers(&self.listed, &range_of(extent))
    }

    /// Replaces the advance range of the extent bitmap at `bitmap`.
    pub(crate) fn set_advance_range(&mut self, bitmap: Offset, range: Range<u64>) {
        self.advance_ranges.insert(bitmap, AdvanceRange { range, is_used: true });
    }

    /// Drops the advance ranges that were not used since the last call.
    pub(crate) fn drop_idle_advance_ranges(&mut self) {
        self.advance_ranges.retain(|_, advance_range| std::mem::take(&mut advance_range.is_used));
    }

    /// Returns the list to write, unless the disk has it. A list that only drops ranges is returned
    /// only with `may_shrink`. One write may be in progress at a time.
    pub(crate) fn begin_write(&mut self, may_shrink: bool) -> Option<Vec<Range<u64>>> {
        let parts = self.parts.iter().map(|(start, end)| start.address..*end);
        let advance_ranges =
            self.advance_ranges.values().map(|advance_range| advance_range.range.clone());
        let mut list: Vec<Range<u64>> = parts
            .chain(advance_ranges)
            .chain(self.truncated.iter().copied().map(range_of))
            .collect();
        if !may_shrink && list.iter().all(|range| covers(&self.listed, range)) {
            return None;
        }
        list.sort_unstable_by_key(|range| range.start);
        join(&mut list, 0);
        let mut max_gap = PAGE;
        while list.len() > MAX_RANGES && max_gap <= MAX_JOINED_GAP {
            join(&mut list, max_gap);
            max_gap *= 4;
        }
        if list == self.listed {
            return None;
        }
        self.listed = intersection(&self.listed, &list);
        Some(list)
    }

    /// Records that `list` is durable. One that is too long for the disk is stored as no list, which
    /// covers everything.
    pub(crate) fn finish_write(&mut self, list: Vec<Range<u64>>) {
        self.listed = list;
    }
}

/// The part of `extent` around the address `at` that is listed as a whole: at most one chunk, which
/// is on one chain.
pub(crate) fn part_around(extent: Extent, at: Offset) -> Range<u64> {
    let length = extent.bytes().min(CHUNK);
    let start = at.0 / length * length;
    start..start + length
}

fn is_unsettled(unreserved: &BTreeMap<Extent, u64>, allocator: &Allocator, extent: Extent) -> bool {
    allocator.is_reserved(extent.map(), extent.slot()) || unreserved.contains_key(&extent)
}

fn range_of(extent: Extent) -> Range<u64> {
    extent.address().0..extent.address().0 + extent.bytes()
}

fn covers(list: &[Range<u64>], range: &Range<u64>) -> bool {
    let found = list.get(list.partition_point(|listed| listed.end <= range.start));
    found.is_some_and(|listed| listed.start <= range.start && range.end <= listed.end)
}

/// Joins the sorted ranges that are at most `max_gap` apart.
fn join(list: &mut Vec<Range<u64>>, max_gap: u64) {
    list.dedup_by(|next, last| {
        let is_near = next.start <= last.end + max_gap;
        if is_near {
            last.end = last.end.max(next.end);
        }
        is_near
    });
}

fn intersection(one: &[Range<u64>], other: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut both = Vec::new();
    for range in one {
        let first = other.partition_point(|it| it.end <= range.start);
        let overlapping = other[first..].iter().take_while(|it| it.start < range.end);
        both.extend(overlapping.map(|it| it.start.max(range.start)..it.end.min(range.end)));
    }
    both
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::geometry::{ExtentKind, SegmentNo};

    fn extent(slot: u32) -> Extent {
        Extent::new(ExtentKind::Data, 0, SegmentNo::default(), slot).unwrap()
    }

    fn add_write(intents: &mut WriteIntents, slot: u32) -> bool {
        intents.add_write(&Allocator::default(), extent(slot), &range_of(extent(slot)))
    }

    #[test]
    fn extent_is_listed_until_its_checkpoint() {
        let mut intents = WriteIntents::default();
        intents.on_unreserved(extent(3), 10);
        assert!(add_write(&mut intents, 4), "a settled extent needs no intent");
        assert!(!add_write(&mut intents, 3));
        let list = intents.begin_write(false).unwrap();
        assert!(!add_write(&mut intents, 3), "the list is not durable yet");
        intents.finish_write(list);
        assert!(add_write(&mut intents, 3));
        intents.settle(&Allocator::default(), 9);
        assert_eq!(intents.begin_write(true), None);
        intents.settle(&Allocator::default(), 10);
        assert_eq!(intents.begin_write(false), None);
        assert_eq!(intents.begin_write(true), Some(Vec::new()));
    }

    #[test]
    fn range_that_a_running_write_drops_is_not_listed() {
        let mut intents = WriteIntents::default();
        intents.set_advance_range(extent(0).map(), extent(0).address().0..extent(9).address().0);
        let list = intents.begin_write(false).unwrap();
        intents.finish_write(list);
        intents.set_advance_range(extent(0).map(), extent(5).address().0..extent(20).address().0);
        intents.begin_write(false).unwrap();
        assert_eq!(
            [4, 5, 8, 9].map(|slot| intents.lists(extent(slot))),
            [false, true, true, false]
        );
    }

    #[test]
    fn scattered_extents_are_joined_to_fit() {
        let mut intents = WriteIntents::default();
        let extents: Vec<Extent> = (0..3000).map(|i| extent(i * 10)).collect();
        intents.set_truncated(extents.clone());
        let list = intents.begin_write(false).unwrap();
        assert!(list.len() <= MAX_RANGES);
        intents.finish_write(list);
        assert!(extents.iter().all(|extent| intents.lists(*extent)));
    }
}
