//! The parts of a volume that cannot be read from a backup.

use std::ops::Range;

use blockstore::PAGE;

use super::{address, block::pages_in};

/// The parts of a volume that cannot be read from a backup.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Damage {
    /// Their size.
    pub bytes: u64,
    /// Their ranges, in ascending order. A check reports the first 100,000.
    pub ranges: Vec<Range<u64>>,
}

impl Damage {
    /// Adds a range that starts after all earlier ones have started.
    pub(crate) fn add(&mut self, range: Range<u64>) {
        match self.ranges.last_mut() {
            Some(last) if range.start <= last.end => {
                self.bytes += range.end.saturating_sub(last.end);
                last.end = last.end.max(range.end);
            }
            _ => {
                self.bytes += range.end - range.start;
                self.ranges.push(range);
            }
        }
    }

    /// As [`Self::add`], for the `pages` of a block.
    pub(crate) fn add_pages(&mut self, chunk: u64, block: u16, pages: u16) {
        for start in pages_in(pages).map(|page| address(chunk, block) + page as u64 * PAGE) {
            self.add(start..start.saturating_add(PAGE));
        }
    }

    /// Adds ranges in any order.
    pub(crate) fn merge(&mut self, ranges: &[Range<u64>]) {
        let mut all = ranges.to_vec();
        let follows = |last: &Range<u64>| ranges.iter().all(|it| it.start >= last.start);
        if !self.ranges.last().is_none_or(follows) {
            all.extend(std::mem::take(self).ranges);
        }
        all.sort_by_key(|range| range.start);
        all.into_iter().for_each(|range| self.add(range));
    }

    pub(crate) fn overlaps(&self, range: &Range<u64>) -> bool {
        let first = self.ranges.partition_point(|it| it.end <= range.start);
        self.ranges.get(first).is_some_and(|it| it.start < range.end)
    }
}
