//! The inode numbers below `.snapshots`. They exist only in memory: a snapshot's id above the 40 bits
//! of an ordinary number.

use super::geometry::InodeNo;

impl InodeNo {
    /// The highest id of a snapshot that can be shown.
    pub(crate) const MAX_SNAPSHOT_ID: u32 = (1 << 23) - 2;
    /// The directory `.snapshots`.
    pub(crate) const SNAPSHOTS: Self = Self::ROOT.in_snapshot(Self::MAX_SNAPSHOT_ID + 1);

    /// The number of this inode in the snapshot `id`.
    pub(crate) const fn in_snapshot(self, id: u32) -> Self {
        Self((id as u64) << Self::BITS | self.0)
    }

    /// The snapshot's id and the number within the snapshot, for a file below `.snapshots`.
    pub(crate) const fn split_snapshot(self) -> Option<(u32, Self)> {
        if !self.is_in_snapshots() || self.0 == Self::SNAPSHOTS.0 {
            return None;
        }
        Some(((self.0 >> Self::BITS) as u32, Self(self.0 & ((1 << Self::BITS) - 1))))
    }
}
