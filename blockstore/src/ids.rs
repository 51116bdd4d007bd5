//! Identifiers of volumes, blocks, groups and servers, and the mapping from offsets to groups.

pub(crate) mod hashes;
mod volume;

use std::fmt;

pub(crate) use self::volume::Target;
pub use self::volume::Volume;
use crate::disk::{BLOCK, CHUNK};
pub use crate::version::{BlockVersion, ChainVersion, Order};

/// The configured number of a block server. Never zero.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct ServerId(pub u64);

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// One registration of a block server. The map assigns a higher number to each new registration.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Incarnation(pub u64);

/// A group of chunks that share a chain of servers: the top bits of the chunk's hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Group(pub u32);

/// A client's number for a mutation, counted from 1. A retry reuses the number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Sequence(pub u64);

/// A block of a volume.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct BlockId {
    /// The volume.
    pub volume: Volume,
    /// The block's number: its first byte divided by [`BLOCK`].
    pub block: u64,
}

impl BlockId {
    /// The block that contains byte `offset` of `volume`.
    #[must_use]
    pub fn containing(volume: Volume, offset: u64) -> Self {
        Self { volume, block: offset / BLOCK }
    }

    /// The offset of the block's first byte.
    #[must_use]
    pub fn start(self) -> u64 {
        self.block.wrapping_mul(BLOCK)
    }

    /// The hash of the block's chunk, which determines the group.
    #[must_use]
    pub fn hash(self) -> u64 {
        chunk_hash(self.volume, self.block / (CHUNK / BLOCK))
    }
}

/// The hash of a chunk (`chunk` is its offset divided by [`CHUNK`]). The hash determines placement,
/// so it is part of the on-disk format.
#[must_use]
pub fn chunk_hash(volume: Volume, chunk: u64) -> u64 {
    combine(volume.base().0, chunk)
}

/// Hashes two numbers. Two rounds of the SplitMix64 finalizer separate adjacent values.
pub(crate) fn combine(first: u64, second: u64) -> u64 {
    mix(mix(first.wrapping_add(0x9e37_79b9_7f4a_7c15)) ^ second)
}

fn mix(mut z: u64) -> u64 {
    z = z.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Log2 of the number of groups, at most 24. One more bit splits every group in two.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct GroupBits(pub u8);

impl GroupBits {
    /// The largest supported value.
    pub const MAX: Self = Self(24);

    /// The fewest groups that give each server at least `spread` replicas.
    #[must_use]
    pub fn for_spread(spread: u64, servers: u64, copies: u8) -> Self {
        let copies = u64::from(copies).clamp(1, servers.max(1));
        let enough = |bits: &u8| (copies << bits) >= spread * servers;
        Self((0..Self::MAX.0).find(enough).unwrap_or(Self::MAX.0))
    }

    /// The groups that `group` is split into when the number of bits grows to `more`.
    pub fn parts(self, group: Group, more: Self) -> impl Iterator<Item = Group> {
        let extra_bits = more.0.saturating_sub(self.0);
        (group.0 << extra_bits..(group.0 + 1) << extra_bits).map(Group)
    }

    /// The number of groups.
    #[must_use]
    pub fn groups(self) -> u32 {
        1 << self.0
    }

    /// The group of a chunk hash. Using the top bits keeps a group's index rows adjacent.
    #[must_use]
    pub fn of_hash(self, hash: u64) -> Group {
        if self.0 == 0 {
            return Group(0);
        }
        Group(u32::try_from(hash >> (64 - u32::from(self.0))).expect("at most 24 bits are left"))
    }

    /// The group of the chunk that contains byte `offset` of `volume`.
    #[must_use]
    pub fn of(self, volume: Volume, offset: u64) -> Group {
        self.of_hash(chunk_hash(volume, offset / CHUNK))
    }

    /// The first and the last chunk hash of a group.
    #[must_use]
    pub fn hashes(self, group: Group) -> (u64, u64) {
        if self.0 == 0 {
            return (0, u64::MAX);
        }
        let shift = 64 - u32::from(self.0);
        let first = u64::from(group.0) << shift;
        (first, first | ((1 << shift) - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_range_contains_its_hashes() {
        for bits in [0, 1, 6, 24] {
            let bits = GroupBits(bits);
            for chunk in 0..200 {
                let hash = chunk_hash(Volume(7), chunk);
                let (first, last) = bits.hashes(bits.of_hash(hash));
                assert!(first <= hash && hash <= last);
            }
        }
    }

    #[test]
    fn split_groups_cover_the_parent() {
        let (few, many) = (GroupBits(3), GroupBits(5));
        let parts: Vec<Group> = few.parts(Group(6), many).collect();
        assert_eq!(parts, [24, 25, 26, 27].map(Group));
        assert_eq!(many.hashes(parts[0]).0, few.hashes(Group(6)).0);
        assert_eq!(many.hashes(parts[3]).1, few.hashes(Group(6)).1);
    }

    #[test]
    fn group_count_meets_the_spread() {
        assert_eq!(GroupBits::for_spread(100, 3, 3), GroupBits(7));
        assert_eq!(GroupBits::for_spread(100, 1, 3), GroupBits(7));
        assert_eq!(GroupBits::for_spread(100, 100, 3), GroupBits(12));
        assert_eq!(GroupBits::for_spread(0, 100, 3), GroupBits(0));
    }

    #[test]
    fn adjacent_chunks_spread_over_groups() {
        let bits = GroupBits(6);
        let mut seen = std::collections::BTreeMap::new();
        for chunk in 0..6400 {
            *seen.entry(bits.of(Volume(1), chunk * CHUNK)).or_insert(0_u32) += 1;
        }
        assert_eq!(seen.len(), 64);
        assert!(seen.values().all(|count| (50..160).contains(count)), "{seen:?}");
    }
}
