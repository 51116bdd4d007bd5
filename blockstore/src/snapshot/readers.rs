//! Attributes the stored versions of a block to the volumes that read them.

use std::collections::{BTreeMap, BTreeSet};

use super::{Family, visibility::visible};
use crate::{disk::BLOCK, ids::Volume};

/// The space of one volume, in whole blocks and counting one copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VolumeBytes {
    /// The blocks of the current content.
    pub used: u64,
    /// The blocks that the volume's snapshots have, and its current content has not.
    pub in_snapshots: u64,
    /// The part of both that another volume has too: a clone, or the source of one.
    pub shared: u64,
}

impl VolumeBytes {
    /// One block of a volume that has neither snapshots nor clones.
    pub(crate) const ONE_BLOCK: Self = Self { used: BLOCK, in_snapshots: 0, shared: 0 };

    pub(crate) const fn times(self, count: u64) -> Self {
        let Self { used, in_snapshots, shared } = self;
        Self { used: used * count, in_snapshots: in_snapshots * count, shared: shared * count }
    }

    pub(crate) const fn add(&mut self, other: Self) {
        self.used = self.used.saturating_add(other.used);
        self.in_snapshots = self.in_snapshots.saturating_add(other.in_snapshots);
        self.shared = self.shared.saturating_add(other.shared);
    }
}

/// The space of each volume that has any.
pub(crate) type BytesByVolume = BTreeMap<Volume, VolumeBytes>;

/// For the epoch of each version of a block, what that version adds to each volume that reads it.
pub(crate) type Charges = BTreeMap<u32, Vec<(Volume, VolumeBytes)>>;

impl Family<'_> {
    /// The charges for a block that a store has in `epochs`, which are in ascending order.
    pub(crate) fn charges(self, epochs: &[u32]) -> Charges {
        let mut charges = Charges::new();
        for (volume, history) in self.members() {
            let current = visible(&history.live, epochs);
            let read: BTreeSet<u32> =
                history.views().filter_map(|(_, view)| visible(view, epochs)).collect();
            for epoch in read {
                let used = if current == Some(epoch) { BLOCK } else { 0 };
                let bytes = VolumeBytes { used, in_snapshots: BLOCK - used, shared: 0 };
                charges.entry(epoch).or_default().push((volume, bytes));
            }
        }
        for readers in charges.values_mut().filter(|readers| readers.len() > 1) {
            readers.iter_mut().for_each(|(_, bytes)| bytes.shared = BLOCK);
        }
        charges
    }
}
