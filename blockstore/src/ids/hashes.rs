//! Ranges of chunk hashes.

/// The length of the prefix at each level. Part of the stored format.
const PREFIX_BITS: [u32; 6] = [6, 12, 18, 24, 30, u64::BITS];

/// An inclusive range of chunk hashes: a group, or a single chunk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HashRange {
    /// The first hash.
    pub first: u64,
    /// The last hash.
    pub last: u64,
}

impl HashRange {
    /// The range of all hashes.
    pub const ALL: Self = Self { first: 0, last: u64::MAX };

    /// Whether the ranges share a hash.
    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    /// Whether `hash` is in the range.
    #[must_use]
    pub fn contains(self, hash: u64) -> bool {
        self.first <= hash && hash <= self.last
    }
}

/// A level of the tree of digests.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DigestLevel(u8);

impl DigestLevel {
    /// The leaves, which are single chunks.
    pub const CHUNKS: Self = Self(PREFIX_BITS.len() as u8 - 1);

    /// All levels, from the top.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..=Self::CHUNKS.0).map(Self)
    }

    pub(crate) fn from_number(number: u32) -> Option<Self> {
        Self::all().nth(number as usize)
    }

    pub(crate) const fn number(self) -> u8 {
        self.0
    }

    /// The highest level whose nodes are smaller than `range`.
    pub(crate) fn below(range: HashRange) -> Self {
        let is_smaller = |level: &Self| level.suffix_mask() < range.last - range.first;
        Self::all().find(is_smaller).unwrap_or(Self::CHUNKS)
    }

    /// The level of the children; `None` for the leaves.
    pub(crate) fn children(self) -> Option<Self> {
        (self != Self::CHUNKS).then(|| Self(self.0 + 1))
    }

    /// The hashes of the node that contains `hash`. The first one identifies the node.
    pub(crate) fn node(self, hash: u64) -> HashRange {
        HashRange { first: hash & !self.suffix_mask(), last: hash | self.suffix_mask() }
    }

    /// Whether `range` consists of whole nodes.
    pub(crate) fn divides(self, range: HashRange) -> bool {
        range.first <= range.last
            && self.node(range.first).first == range.first
            && self.node(range.last).last == range.last
    }

    /// The number of nodes in `range`, including empty ones.
    pub(crate) fn nodes_in(self, range: HashRange) -> u64 {
        ((range.last - range.first) >> self.suffix_mask().count_ones()).saturating_add(1)
    }

    fn suffix_mask(self) -> u64 {
        u64::MAX.checked_shr(PREFIX_BITS[usize::from(self.0)]).unwrap_or(0)
    }
}
