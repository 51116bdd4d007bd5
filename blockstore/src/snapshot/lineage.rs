//! The epochs whose blocks one view of a volume reads.

/// A set of epochs that includes 0. Each revert leaves a gap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Lineage {
    /// The first and the last epoch of each range, ascending. The first range starts at 0.
    ranges: Vec<(u32, u32)>,
}

impl Default for Lineage {
    fn default() -> Self {
        Self { ranges: vec![(0, 0)] }
    }
}

impl Lineage {
    /// The inverse of [`Self::bounds`]. Returns `None` for an invalid list.
    pub(super) fn from_bounds(bounds: &[u32]) -> Option<Self> {
        let (pairs, []) = bounds.as_chunks() else { return None };
        let ranges = pairs.iter().map(|&[first, last]| (first, last)).collect();
        (bounds.first() == Some(&0) && bounds.is_sorted()).then_some(Self { ranges })
    }

    /// [`Self::each_range`] as one list.
    pub(super) fn bounds(&self) -> Vec<u32> {
        self.each_range().flat_map(<[u32; 2]>::from).collect()
    }

    /// The first and the last epoch of each range.
    pub(super) fn each_range(&self) -> impl Iterator<Item = (u32, u32)> {
        self.ranges.iter().copied()
    }

    pub(crate) fn contains(&self, epoch: u32) -> bool {
        let after = self.ranges.partition_point(|(first, _)| *first <= epoch);
        self.ranges[..after].last().is_some_and(|(_, last)| epoch <= *last)
    }

    /// The newest epoch.
    pub(crate) fn last(&self) -> u32 {
        self.ranges.last().map_or(0, |(_, last)| *last)
    }

    /// The number of ranges.
    pub(super) const fn ranges(&self) -> usize {
        self.ranges.len()
    }

    /// The number of epochs in the newest range.
    pub(super) fn last_range_len(&self) -> u32 {
        self.ranges.last().map_or(0, |(first, last)| (last - first).saturating_add(1))
    }

    /// The epoch before the newest.
    pub(super) fn parent(&self) -> Option<u32> {
        match self.ranges[..] {
            [.., (first, last)] if first < last => Some(last - 1),
            [.., (_, last), _] => Some(last),
            _ => None,
        }
    }

    /// This lineage and `epoch`, which must be newer than all of it.
    pub(super) fn followed_by(&self, epoch: u32) -> Self {
        let mut ranges = self.ranges.clone();
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == epoch => *last = epoch,
            _ => ranges.push((epoch, epoch)),
        }
        Self { ranges }
    }

    /// The newest epoch that both lineages have.
    pub(super) fn last_common(&self, other: &Self) -> u32 {
        // Lineages branch from each other, so they agree up to some epoch.
        let pairs = self.ranges.iter().zip(&other.ranges);
        pairs
            .take_while(|(own, other)| own.0 == other.0)
            .last()
            .map_or(0, |(own, other)| own.1.min(other.1))
    }

    /// The part of this lineage that is not newer than `epoch`.
    pub(super) fn up_to(&self, epoch: u32) -> Self {
        let older = self.ranges.iter().filter(|(first, _)| *first <= epoch);
        Self { ranges: older.map(|&(first, last)| (first, last.min(epoch))).collect() }
    }
}
