//! The parts of a volume that cannot be read from a backup.

use std::ops::Range;

use blockstore::BLOCK;

use crate::{block_set::BlockSet, format::address};

const MAX_RANGES: usize = 100_000;

/// The parts of a volume that cannot be read from a backup.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Damage {
    /// Their size.
    pub bytes: u64,
    /// The first 100,000 of them, in ascending order.
    pub ranges: Vec<Range<u64>>,
}

impl Damage {
    /// Adds blocks that follow all earlier ones.
    pub(crate) fn add(&mut self, chunk: u64, blocks: &BlockSet) {
        if *blocks == BlockSet::Empty {
            return;
        }
        self.bytes += blocks.count() * BLOCK;
        for start in blocks.iter().map(|block| address(chunk, block)) {
            let (end, has_space) = (start.saturating_add(BLOCK), self.ranges.len() < MAX_RANGES);
            match self.ranges.last_mut() {
                Some(last) if last.end == start => last.end = end,
                _ if has_space => self.ranges.push(start..end),
                _ => {}
            }
        }
    }
}
