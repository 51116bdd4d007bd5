//! The inode numbers below `.snapshots`. They exist only in memory, and are the same on every mount,
//! because jobs and NFS handles carry them from one mount to another.
//!
//! A snapshot's id fills the 32 bits that an ordinary number leaves zero:
//!
//! ```text
//! bit 63 | 62-40: bits 0-22 of the id | 39-24: segment | 23-15: bits 23-31 of the id | 14-0: index
//! ```

use super::geometry::{BITMAP_BITS, InodeNo};

const INDEX_BITS: u32 = 15;
/// The bits of an id that lie above the ordinary number.
const LOW_ID_BITS: u32 = 23;
const _: () = assert!(BITMAP_BITS <= 1 << INDEX_BITS);

impl InodeNo {
    /// The bits that hold a snapshot's id.
    pub(super) const SNAPSHOT_MASK: u64 = Self(0).in_snapshot(u32::MAX).0;
    /// The directory `.snapshots`. No snapshot has an inode 0.
    pub(crate) const SNAPSHOTS: Self = Self(0).in_snapshot(u32::MAX);

    /// The number of this inode in the snapshot `id`.
    pub(crate) const fn in_snapshot(self, id: u32) -> Self {
        let high = id as u64 >> LOW_ID_BITS;
        let low = id as u64 & ((1 << LOW_ID_BITS) - 1);
        Self(low << Self::BITS | high << INDEX_BITS | self.0)
    }

    /// The snapshot's id and the number within the snapshot, for a file below `.snapshots`.
    pub(crate) const fn split_snapshot(self) -> Option<(u32, Self)> {
        if !self.is_in_snapshots() || self.0 == Self::SNAPSHOTS.0 {
            return None;
        }
        let id_bits = self.0 & Self::SNAPSHOT_MASK;
        let high = id_bits as u32 >> INDEX_BITS;
        let low = (id_bits >> Self::BITS) as u32;
        Some((high << LOW_ID_BITS | low, Self(self.0 ^ id_bits)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::geometry::{SEGMENTS, SegmentNo};

    #[test]
    fn every_id_gives_numbers_of_its_own() {
        let last_segment = SegmentNo::new(SEGMENTS - 1).unwrap();
        let last = InodeNo::new(last_segment, BITMAP_BITS - 1).unwrap();
        let near_powers = (1..32).flat_map(|bit| [(1 << bit) - 1, 1 << bit, (1 << bit) + 1]);
        for ino in [InodeNo::ROOT, last] {
            assert!(!ino.is_in_snapshots());
            for id in near_powers.clone().chain([u32::MAX]) {
                let number = ino.in_snapshot(id);
                assert_eq!(number.split_snapshot(), Some((id, ino)));
                assert!(!number.is_valid() && number.0 >> 63 == 0);
            }
        }
        assert!(InodeNo::SNAPSHOTS.is_in_snapshots());
        assert_eq!(InodeNo::SNAPSHOTS.split_snapshot(), None);
        assert_eq!(last.in_snapshot(5).0, 5 << 40 | last.0, "the number of earlier releases");
    }
}
