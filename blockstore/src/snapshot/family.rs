//! A base volume and its branches. They share one numbering of epochs, and their blocks are
//! collected together.
//!
//! Each member takes its epochs from a range of its own. The lineages of members that take
//! snapshots in turn would otherwise gain a gap with every snapshot. A member whose lineage has
//! many gaps reserves *spare epochs*, a little more each time, so the gaps grow logarithmically.

use super::{Catalog, History, Lineage};
use crate::ids::{Target, Volume};

/// The size and the alignment of a range of epochs. The base has the first range.
const RANGE_EPOCHS: u32 = 1 << 10;
/// A lineage with this many ranges gets spare epochs.
const MANY_RANGES: usize = 16;
/// The most epochs of one reservation. Those that are left when their volume is deleted are lost.
const MAX_SPARE_EPOCHS: u32 = 1 << 22;
const NO_EPOCH_LEFT: &str = "the volume and its clones have used up their numbers for snapshots and \
    clones; copy the data to a new cluster";

/// The views of a base volume and of its branches.
#[derive(Clone, Copy)]
pub(crate) struct Family<'a> {
    pub(super) catalog: &'a Catalog,
    base: Volume,
    /// The first epoch that is not reserved.
    pub(super) end: u32,
}

impl Catalog {
    /// The family of `volume`; `None` while the base is in its first epoch and has had no branch.
    pub(crate) fn family(&self, volume: Volume) -> Option<Family<'_>> {
        let base = volume.base();
        self.reserved_epochs.get(&base).map(|end| Family { catalog: self, base, end: *end })
    }

    /// Whether the next epoch of `volume` would add a gap to a lineage that has many.
    pub(crate) fn needs_spare_epochs(&self, volume: Volume) -> bool {
        let Some((history, family)) = self.volumes.get(&volume).zip(self.family(volume)) else {
            return false;
        };
        history.is_at_end_of_range()
            && history.spare_epochs.is_empty()
            && history.live.ranges() >= MANY_RANGES
            && history.live.last() + 1 != family.end
    }

    /// Whether any volume has reserved spare epochs, even if it has begun their last range.
    #[cfg(test)]
    pub(crate) fn has_spare_epochs(&self) -> bool {
        self.volumes.values().any(|history| history.spare_epochs.end > 0)
    }

    /// Reserves an eighth more epochs than the last range of the volume's lineage has, if the volume
    /// [needs](Self::needs_spare_epochs) them. Returns whether anything changed.
    pub(crate) fn reserve_spare_epochs(&mut self, volume: Volume) -> bool {
        let is_needed = self.needs_spare_epochs(volume);
        let history = self.volumes.get_mut(&volume).filter(|_| is_needed);
        let Some((history, end)) = history.zip(self.reserved_epochs.get_mut(&volume.base())) else {
            return false;
        };
        let used = history.live.last_range_len().min(MAX_SPARE_EPOCHS);
        let count = (used + used / 8).next_multiple_of(RANGE_EPOCHS).min(MAX_SPARE_EPOCHS);
        let Some((new_end, revision)) = end.checked_add(count).zip(self.revision.checked_add(1))
        else {
            return false;
        };
        history.spare_epochs = std::mem::replace(end, new_end)..new_end;
        self.revision = revision;
        true
    }

    /// Whether an overwrite in `volume` may need new space, because another view keeps the old data.
    pub(crate) fn shares_blocks(&self, volume: Volume) -> bool {
        let is_relative = |(other, history): (Volume, &History)| {
            other != volume && history.live.last() > 0 || !history.snapshots.is_empty()
        };
        self.family(volume).is_some_and(|family| family.members().any(is_relative))
    }
}

/// Reserves a range and returns its first epoch. `end` is the family's first epoch that is not
/// reserved, or 0.
pub(super) fn take_range(end: &mut u32) -> Result<u32, &'static str> {
    *end = RANGE_EPOCHS.max(*end);
    let new_end = end.checked_add(RANGE_EPOCHS).ok_or(NO_EPOCH_LEFT)?;
    Ok(std::mem::replace(end, new_end))
}

impl History {
    fn is_at_end_of_range(&self) -> bool {
        self.live.last() % RANGE_EPOCHS == RANGE_EPOCHS - 1
    }

    /// Returns the epoch that follows the current one. `end` is as for [`take_range`].
    pub(super) fn take_epoch(&mut self, end: &mut u32) -> Result<u32, &'static str> {
        *end = RANGE_EPOCHS.max(*end);
        if !self.is_at_end_of_range() {
            return Ok(self.live.last() + 1);
        }
        if self.spare_epochs.is_empty() {
            return take_range(end);
        }
        let first = self.spare_epochs.start;
        self.spare_epochs.start += RANGE_EPOCHS;
        Ok(first)
    }

    /// The epochs that are reserved for this volume and have not begun, as inclusive ranges.
    pub(super) fn reserved_ranges(&self) -> impl Iterator<Item = (u32, u32)> {
        let (last, spare) = (self.live.last(), &self.spare_epochs);
        let rest = (!self.is_at_end_of_range()).then(|| (last + 1, last | (RANGE_EPOCHS - 1)));
        rest.into_iter().chain((!spare.is_empty()).then(|| (spare.start, spare.end - 1)))
    }

    pub(super) const fn has_valid_spare_epochs(&self) -> bool {
        (self.spare_epochs.start | self.spare_epochs.end).is_multiple_of(RANGE_EPOCHS)
    }
}

impl<'a> Family<'a> {
    /// The base, then the branches.
    pub(super) fn members(self) -> impl Iterator<Item = (Volume, &'a History)> {
        let branches = self.base.with(Target::Branch(0))..=self.base.with(Target::Branch(u32::MAX));
        let volumes = &self.catalog.volumes;
        let members = volumes.get_key_value(&self.base).into_iter().chain(volumes.range(branches));
        members.map(|(volume, history)| (*volume, history))
    }

    /// The views of all members.
    pub(super) fn views(self) -> impl Iterator<Item = (Option<u32>, &'a Lineage)> {
        self.members().flat_map(|(_, history)| history.views())
    }

    /// Whether `epoch` begins only in a later revision of the catalog, if at all.
    pub(crate) fn is_future(self, epoch: u32) -> bool {
        let is_ahead = |history: &History| {
            history.reserved_ranges().any(|(first, last)| (first..=last).contains(&epoch))
        };
        epoch >= self.end || self.members().any(|(_, history)| is_ahead(history))
    }

    /// The lineage of the member that writes to `epoch`, unless that epoch has ended.
    pub(crate) fn writer_of(self, epoch: u32) -> Option<&'a Lineage> {
        self.members().map(|(_, history)| &history.live).find(|live| live.last() == epoch)
    }

    /// The epochs that `epoch` builds on, and `epoch` itself; `None` if it is in a later revision.
    pub(crate) fn lineage_of(self, epoch: u32) -> Option<Lineage> {
        match self.views().find(|(_, view)| view.contains(epoch)) {
            Some((_, view)) => Some(view.up_to(epoch)),
            // No view reads an epoch that a revert or a deletion has left, so any lineage will do.
            None => (!self.is_future(epoch)).then(Lineage::default),
        }
    }

    /// Whether another view reads every older version that the writer of `epoch` does. A write then
    /// leaves nothing to collect.
    pub(crate) fn keeps_overwritten_blocks(self, epoch: u32) -> bool {
        let parent = self.writer_of(epoch).and_then(Lineage::parent);
        self.views().any(|(_, view)| Some(view.last()) == parent)
    }
}
