//! The inode numbers below `.snapshots`. They exist only in memory, and are the same on every mount,
//! because jobs and NFS handles carry them from one mount to another.
//!
//! A snapshot's id fills the 32 bits that an ordinary number leaves zero:
//!
//! ```text
//! bit 63 | 62-40: bits 0-22 of the id | 39-24: segment | 23-15: bits 23-31 of the id | 14-0: index
//! ```
//!
//! A snapshot can also be entered from any directory. The kernel allows a directory only one name, so
//! the files then have *detached* numbers: bit 63 is set, and the bits of the id are inverted. The
//! aliases of a read replica have that bit too, but read as ids above [`MAX_ID`].

use super::geometry::{BITMAP_BITS, InodeNo};

const INDEX_BITS: u32 = 15;
/// The bits of an id that lie above the ordinary number.
const LOW_ID_BITS: u32 = 23;
/// The catalog adds no snapshot after this revision.
const MAX_ID: u32 = u32::MAX - (1 << 22);
const DETACHED: u64 = 1 << 63;
const _: () = assert!(BITMAP_BITS <= 1 << INDEX_BITS);

impl InodeNo {
    /// The bits that hold a snapshot's id.
    const SNAPSHOT_MASK: u64 = Self(0).in_snapshot(u32::MAX).0;
    /// The directory `.snapshots`. No snapshot has an inode 0.
    pub(crate) const SNAPSHOTS: Self = Self(0).in_snapshot(u32::MAX);

    /// The number of this inode in the snapshot `id`.
    pub(crate) const fn in_snapshot(self, id: u32) -> Self {
        let high = id as u64 >> LOW_ID_BITS;
        let low = id as u64 & ((1 << LOW_ID_BITS) - 1);
        Self(low << Self::BITS | high << INDEX_BITS | self.0)
    }

    /// As [`Self::in_snapshot`], for the detached number.
    pub(crate) const fn detached_in_snapshot(self, id: u32) -> Self {
        Self(self.in_snapshot(!id).0 | DETACHED)
    }

    /// The number of this inode in the snapshot of `other`. It is detached if `other` is.
    pub(crate) const fn beside(self, other: Self) -> Self {
        Self(other.0 & (DETACHED | Self::SNAPSHOT_MASK) | self.0)
    }

    /// The snapshot's id and the number within the snapshot, for a file in a snapshot.
    pub(crate) const fn split_snapshot(self) -> Option<(u32, Self)> {
        let id_bits = self.0 & Self::SNAPSHOT_MASK;
        let high = id_bits as u32 >> INDEX_BITS;
        let stored = high << LOW_ID_BITS | (id_bits >> Self::BITS) as u32;
        let (id, max_id) =
            if self.0 & DETACHED == 0 { (stored, u32::MAX) } else { (!stored, MAX_ID) };
        if id == 0 || id > max_id || self.0 == Self::SNAPSHOTS.0 {
            return None;
        }
        Some((id, Self(self.0 & !(DETACHED | Self::SNAPSHOT_MASK))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::geometry::{SEGMENTS, SegmentNo};

    #[test]
    fn detached_numbers_differ_from_all_others() {
        let (ino, other) = (InodeNo::ROOT, InodeNo(2));
        for id in [1, 1 << 22, 1 << 23, 1 << 31, MAX_ID] {
            let number = ino.detached_in_snapshot(id);
            assert_eq!(number.split_snapshot(), Some((id, ino)));
            assert_ne!(number, ino.in_snapshot(id));
            assert_eq!(other.beside(number), other.detached_in_snapshot(id));
        }
        for count in [0, 1, (1 << 22) - 1] {
            assert!(!InodeNo(DETACHED | count << InodeNo::BITS | ino.0).is_in_snapshots());
        }
    }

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
