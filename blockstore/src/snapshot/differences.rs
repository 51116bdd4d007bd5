//! The epochs in which views differ. Two views read a block differently only if it has a version from
//! such an epoch, so work on their difference need not look at other blocks.

use std::cmp::Reverse;

use super::{Catalog, Family, Lineage};
use crate::{bug::Bug, ids::Volume};

/// A set of epochs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EpochSet(Vec<(u32, u32)>);

impl EpochSet {
    /// The union of ranges, each given by its first and its last epoch.
    pub(crate) fn new(ranges: impl IntoIterator<Item = (u32, u32)>) -> Self {
        let mut ranges: Vec<_> = ranges.into_iter().filter(|(first, last)| first <= last).collect();
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let is_joined = next.0 <= kept.1.saturating_add(1);
            kept.1 = if is_joined { kept.1.max(next.1) } else { kept.1 };
            is_joined
        });
        Self(ranges)
    }

    /// The epochs that only one of two views has. `None` stands for a view without any.
    pub(crate) fn between(one: Option<&Lineage>, other: &Lineage) -> Self {
        let ranges = one.into_iter().chain([other]).flat_map(Lineage::each_range);
        let mut edges: Vec<u64> =
            ranges.flat_map(|(first, last)| [first.into(), u64::from(last) + 1]).collect();
        edges.sort_unstable();
        let pairs = edges.as_chunks().0.iter().filter(|[start, end]| start < end);
        Self::new(pairs.map(|[start, end]| (*start as u32, (end - 1) as u32)))
    }

    /// The ranges, ascending.
    pub(crate) fn ranges(&self) -> &[(u32, u32)] {
        &self.0
    }

    pub(crate) fn contains(&self, epoch: u32) -> bool {
        let after = self.0.partition_point(|(first, _)| *first <= epoch);
        self.0[..after].last().is_some_and(|(_, last)| epoch <= *last)
    }
}

impl Family<'_> {
    /// The epochs in which a snapshot differs from the current content of its volume.
    pub(crate) fn epochs_that_differ(self) -> EpochSet {
        EpochSet::new(self.members().flat_map(|(_, history)| {
            let views = history.views();
            views.flat_map(|(_, view)| EpochSet::between(Some(view), &history.live).0)
        }))
    }

    /// See [`Catalog::suspect_epochs`].
    fn suspect_epochs(self, before: Option<Self>) -> EpochSet {
        let Some(before) = before else { return EpochSet::new([(1, u32::MAX)]) };
        // A view that has come and gone may have kept what these epochs have replaced.
        let mut ranges = Vec::from_iter((before.end != self.end).then_some((before.end, u32::MAX)));
        for (volume, old) in before.members() {
            let new = self.catalog.volumes.get(&volume);
            if new == Some(old) {
                continue;
            }
            ranges.extend(old.reserved_ranges());
            let kept: Vec<_> = new.iter().flat_map(|it| it.views()).map(|(_, it)| it).collect();
            for (_, ended) in old.views().filter(|(_, view)| !kept.contains(view)) {
                // What only that view read, it read differently from each of the others.
                let views = self.views().map(|(_, view)| view);
                let nearest = views.max_by_key(|it| (it.last_common(ended), Reverse(it.last())));
                if !Bug::ForgetEndedViews.is_enabled() {
                    ranges.extend(EpochSet::between(nearest, ended).0);
                }
            }
        }
        EpochSet::new(ranges)
    }
}

impl Catalog {
    /// For each base, some epochs. A block that had no garbage in the earlier revision `before` has
    /// none now, unless it has a version from one of them.
    pub(crate) fn suspect_epochs(&self, before: &Self) -> Vec<(Volume, EpochSet)> {
        let suspects = |base: &Volume| {
            let epochs = self.family(*base)?.suspect_epochs(before.family(*base));
            (!epochs.0.is_empty()).then_some((*base, epochs))
        };
        self.reserved_epochs.keys().filter_map(suspects).collect()
    }
}
