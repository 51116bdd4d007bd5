//! Metadata blocks that the log has and their places have not, and the memory that they take. When they are written is not known here.

use std::collections::BTreeMap;

use blockstore::Offset;
use bytes::Bytes;
use lockservice::{Name, Span};

use crate::layout::record::Lsn;

/// What a block costs in memory besides its bytes, about.
const OVERHEAD: u64 = 128;

/// A metadata block that is in the log and not in place.
pub(crate) struct Home {
    /// Where the first record of it begins that is not in place.
    pub lsn: Lsn,
    /// The lock that protects it.
    pub lock: Name,
    /// The block.
    pub image: Bytes,
}

/// Such blocks, by their places.
#[derive(Default)]
pub(crate) struct Homes {
    blocks: BTreeMap<Offset, Home>,
    bytes: u64,
}

impl Homes {
    /// If an earlier image of the block is here, the log must keep the earlier record: the later one says only what has changed
    /// since.
    pub(crate) fn put(&mut self, at: Offset, home: Home) {
        let lsn = self.get(at).map_or(home.lsn, |earlier| earlier.lsn);
        self.bytes += home.image.len() as u64;
        if let Some(earlier) = self.blocks.insert(at, Home { lsn, ..home }) {
            self.bytes -= earlier.image.len() as u64;
        }
    }

    pub(crate) fn get(&self, at: Offset) -> Option<&Home> {
        self.blocks.get(&at)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Whether `span` protects any of them.
    pub(crate) fn any_in(&self, span: Span) -> bool {
        self.blocks.values().any(|home| span.contains(home.lock))
    }

    /// From where on the log is needed for them.
    pub(crate) fn first(&self) -> Option<Lsn> {
        self.blocks.values().map(|home| home.lsn).min()
    }

    /// In the order of their places.
    pub(crate) fn images(&self) -> Vec<(Offset, Bytes)> {
        self.blocks.iter().map(|(at, home)| (*at, home.image.clone())).collect()
    }

    /// Bytes that are to be written.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Bytes of memory.
    pub(crate) fn cost(&self) -> u64 {
        self.bytes + self.blocks.len() as u64 * OVERHEAD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Found by a simulated cluster (`sim fs`, seed 42): a block was logged twice while others were written in place,
    /// and the log was cut before its second record, which was worth nothing without the first.
    #[test]
    fn the_log_is_kept_from_the_first_record_of_a_block_that_is_not_in_place() {
        let mut homes = Homes::default();
        let (at, lock) = (Offset(4096), Name::new(1, 0, 1));
        let home = |lsn, byte| Home { lsn: Lsn(lsn), lock, image: Bytes::from(vec![byte; 8]) };
        homes.put(at, home(100, 1));
        homes.put(at, home(200, 2));
        assert_eq!((homes.first(), homes.bytes()), (Some(Lsn(100)), 8));
        assert_eq!(homes.images(), [(at, Bytes::from(vec![2; 8]))]);
    }
}
