//! A set of the blocks of one chunk. The empty and the full set, which are the usual ones in a large
//! volume, take no memory on the heap.

use std::ops::Range;

use blockstore::{BLOCK, CHUNK};

use crate::format::BLOCKS_PER_CHUNK;

const WORDS: usize = BLOCKS_PER_CHUNK as usize / 64;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) enum BlockSet {
    #[default]
    Empty,
    Some(Box<[u64; WORDS]>),
    Full,
}

impl BlockSet {
    /// The blocks of `chunk` that `ranges` of the disk touch.
    pub(crate) fn touched_by(chunk: u64, ranges: impl Iterator<Item = Range<u64>>) -> Self {
        let within = move |offset: u64| offset.saturating_sub(chunk * CHUNK).min(CHUNK);
        let blocks = ranges.filter(|range| !range.is_empty()).flat_map(|range| {
            (within(range.start) / BLOCK) as u16..within(range.end).div_ceil(BLOCK) as u16
        });
        blocks.collect()
    }

    /// As [`Self::touched_by`], for many ranges that are ascending and disjoint.
    pub(crate) fn of_sorted(chunk: u64, ranges: &[Range<u64>]) -> Self {
        let first = ranges.partition_point(|range| range.end <= chunk * CHUNK);
        let within = ranges[first..].iter().take_while(|range| range.start / CHUNK <= chunk);
        Self::touched_by(chunk, within.cloned())
    }

    pub(crate) fn contains(&self, block: u16) -> bool {
        match self {
            Self::Empty => false,
            Self::Some(words) => words[usize::from(block / 64)] & (1 << (block % 64)) != 0,
            Self::Full => true,
        }
    }

    pub(crate) fn count(&self) -> u64 {
        match self {
            Self::Empty => 0,
            Self::Some(words) => words.iter().map(|word| u64::from(word.count_ones())).sum(),
            Self::Full => BLOCKS_PER_CHUNK.into(),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u16> {
        (0..BLOCKS_PER_CHUNK).filter(|block| self.contains(*block))
    }
}

impl FromIterator<u16> for BlockSet {
    fn from_iter<I: IntoIterator<Item = u16>>(blocks: I) -> Self {
        let mut words = [0_u64; WORDS];
        for block in blocks {
            words[usize::from(block / 64)] |= 1 << (block % 64);
        }
        if words == [0; WORDS] {
            Self::Empty
        } else if words == [u64::MAX; WORDS] {
            Self::Full
        } else {
            Self::Some(Box::new(words))
        }
    }
}
