//! Which views read which versions of a block, as pure functions. The argument `epochs` lists the
//! epochs in which a store has the block, in ascending order.

use super::{Family, History, Lineage};
use crate::bug::Bug;

/// The epoch of the version that `view` reads.
pub(crate) fn visible(view: &Lineage, epochs: &[u32]) -> Option<u32> {
    epochs.iter().copied().rfind(|epoch| view.contains(*epoch))
}

impl Family<'_> {
    /// The versions that no view reads. No later view can read them either, because a new view
    /// starts as a copy of another.
    pub(crate) fn unreferenced(self, epochs: &[u32]) -> Vec<u32> {
        let is_seen = |(snapshot, _): &(Option<u32>, &Lineage)| {
            snapshot.is_none() || !Bug::CollectSnapshotBlocks.is_enabled()
        };
        let count = if Bug::CollectCloneBlocks.is_enabled() { 1 } else { usize::MAX };
        let members = self.members().take(count).map(|(_, history)| history);
        let views = members.flat_map(History::views).filter(is_seen);
        let mut read: Vec<u32> = views.filter_map(|(_, view)| visible(view, epochs)).collect();
        read.dedup();
        let is_unreferenced = |epoch: &u32| !read.contains(epoch) && !self.is_future(*epoch);
        epochs.iter().copied().filter(is_unreferenced).collect()
    }

    /// Whether another view reads the version that `view` reads, so that overwriting it takes space.
    pub(crate) fn is_shared(self, view: &Lineage, epochs: &[u32]) -> bool {
        let version = visible(view, epochs);
        self.views().any(|(_, other)| other != view && visible(other, epochs) == version)
    }

    /// The versions that hide no older one. If such a version is a whiteout, it is not needed.
    pub(crate) fn oldest_versions(self, epochs: &[u32]) -> Vec<u32> {
        let hides_nothing = |(position, epoch): &(usize, u32)| {
            let older = &epochs[..*position];
            self.lineage_of(*epoch).is_some_and(|lineage| visible(&lineage, older).is_none())
                || Bug::PurgeNeededWhiteout.is_enabled()
        };
        epochs.iter().copied().enumerate().filter(hides_nothing).map(|(_, epoch)| epoch).collect()
    }

    /// The versions that only one snapshot reads, each with the id of that snapshot.
    pub(crate) fn exclusive(self, epochs: &[u32]) -> Vec<(u32, u32)> {
        let read: Vec<_> = self.views().map(|(id, view)| (id, visible(view, epochs))).collect();
        let sole_reader = |epoch: &u32| {
            let mut readers = read.iter().filter(|(_, version)| *version == Some(*epoch));
            let (snapshot, _) = readers.next().filter(|_| readers.next().is_none())?;
            Some((*epoch, (*snapshot)?))
        };
        epochs.iter().filter_map(sole_reader).collect()
    }
}
