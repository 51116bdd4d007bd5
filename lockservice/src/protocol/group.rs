//! Lock groups partition the name space (Frangipani, section 6).
//!
//! Each group is served by one shard, a replicated lock table, and can move to another. All names
//! of a segment are in one group, so the owner of a segment talks to one shard. `table::directory`
//! and `table::slots` track where each group is.

use std::collections::BTreeSet;

use crate::protocol::name::{Name, Span};

/// One partition of the lock name space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LockGroup(u8);

/// A replicated table that serves some of the groups.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Shard(pub u32);

/// Identifies a move of a lock group. IDs increase across all groups; 0 means the initial
/// placement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct MoveId(pub u64);

impl Shard {
    /// The home shard stores the sessions, the registry and the group assignment. All groups start
    /// there.
    pub const HOME: Self = Self(0);
    /// The maximum number of shards: one per lock group.
    pub const MAX_COUNT: u32 = LockGroup::COUNT as u32;
}

/// A span with more segments than this is assumed to touch every group.
const MAX_SCANNED_SEGMENTS: u64 = 4096;

fn segment(name: Name) -> u64 {
    name.0 >> Name::INDEX_BITS
}

impl LockGroup {
    /// The number of lock groups, as in the Frangipani paper.
    pub const COUNT: u8 = 100;

    /// Returns `None` unless `number` is below [`LockGroup::COUNT`].
    #[must_use]
    pub const fn new(number: u8) -> Option<Self> {
        if number < Self::COUNT { Some(Self(number)) } else { None }
    }

    /// The group's number.
    #[must_use]
    pub const fn number(self) -> u8 {
        self.0
    }

    /// Iterates over all groups.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..Self::COUNT).map(Self)
    }

    /// The group of `name`: a hash of its kind and segment, which spreads adjacent segments.
    #[must_use]
    pub const fn of(name: Name) -> Self {
        // The SplitMix64 finalizer. Stored tables depend on this function: never change it.
        let mut mixed = (name.0 >> Name::INDEX_BITS).wrapping_add(0x9e37_79b9_7f4a_7c15);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        Self(((mixed ^ (mixed >> 31)) % Self::COUNT as u64) as u8)
    }

    /// The groups that have a name in `span`.
    #[must_use]
    pub fn touched(span: Span) -> BTreeSet<Self> {
        let (first, last) = segments(span);
        if last - first >= MAX_SCANNED_SEGMENTS {
            return Self::all().collect();
        }
        (first..=last).map(|segment| Self::of(Name(segment << Name::INDEX_BITS))).collect()
    }

    /// The group of `span`, if the span lies within a single segment.
    #[must_use]
    pub fn only(span: Span) -> Option<Self> {
        let (first, last) = segments(span);
        (first == last).then(|| Self::of(span.start()))
    }
}

fn segments(span: Span) -> (u64, u64) {
    (segment(span.start()), segment(Name(span.end().0 - 1)))
}

/// The part of `wish` that lies in the segments of `need`.
#[must_use]
pub(crate) fn clip(need: Span, wish: Span) -> Span {
    let (first, last) = segments(need);
    let start = first << Name::INDEX_BITS;
    let end = (last + 1).saturating_mul(1 << Name::INDEX_BITS);
    let hull = Span::new(Name(start), Name(end)).and_then(|hull| hull.intersection(wish));
    hull.unwrap_or(need)
}

/// Whether `name` is the first name of a segment.
pub(crate) const fn is_segment_start(name: Name) -> bool {
    name.index() == 0
}

#[cfg(test)]
mod tests {
    use super::{LockGroup, clip, is_segment_start};
    use crate::protocol::name::{Name, Span};

    #[test]
    fn segments_spread_evenly_over_groups() {
        let mut counts = [0_u32; LockGroup::COUNT as usize];
        for segment in 0..10_000 {
            let group = LockGroup::of(Name::new(1, segment, 0));
            assert_eq!(group, LockGroup::of(Name::new(1, segment, (1 << 24) - 1)));
            assert_eq!(LockGroup::only(Span::segment(1, segment, 1 << 24)), Some(group));
            counts[group.number() as usize] += 1;
        }
        let (min_count, max_count) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
        assert!(*min_count > 60 && *max_count < 150, "{min_count}..{max_count}");
    }

    #[test]
    fn group_hash_is_stable() {
        let groups = [(1, 0), (1, 1), (2, 0), (3, 77)]
            .map(|(kind, segment)| LockGroup::of(Name::new(kind, segment, 0)).number());
        assert_eq!(groups, [56, 67, 82, 43], "stored tables depend on this hash");
    }

    #[test]
    fn wide_span_touches_several_groups() {
        let (one, two) = (Name::new(1, 5, 3), Name::new(1, 6, 3));
        let span = Span::new(one, two).unwrap();
        assert_eq!(LockGroup::only(span), None);
        assert_eq!(LockGroup::touched(span), [one, two].map(LockGroup::of).into());
        let all = Span::new(Name(0), Name(u64::MAX)).unwrap();
        assert_eq!(LockGroup::touched(all).len(), 100);
        assert!(LockGroup::new(100).is_none());
    }

    #[test]
    fn wish_is_clipped_to_needed_segments() {
        let need = Span::one(Name::new(1, 5, 3));
        let all = Span::new(Name(0), Name(u64::MAX)).unwrap();
        assert_eq!(clip(need, all), Span::segment(1, 5, 1 << 24));
        let part = Span::segment(1, 5, 10);
        assert_eq!(clip(need, part), part);
        let last = Span::one(Name(u64::MAX - 1));
        assert_eq!(clip(last, all).end(), Name(u64::MAX));
        assert!(is_segment_start(Name::new(1, 6, 0)) && !is_segment_start(Name::new(1, 6, 1)));
    }
}
