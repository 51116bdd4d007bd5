//! Images of the metadata blocks that are journaled and not checkpointed yet.

use std::collections::BTreeMap;

use blockstore::Offset;
use bytes::Bytes;
use lockservice::{Name, Span};

use crate::layout::record::Lsn;

/// Approximate bytes of memory for a block, besides its image.
const OVERHEAD: u64 = 128;

/// A metadata block that awaits a checkpoint.
pub(crate) struct JournaledBlock {
    /// The start of the block's first record since its last checkpoint.
    pub lsn: Lsn,
    /// The lock that protects the block.
    pub lock: Name,
    /// The newest content.
    pub image: Bytes,
}

/// Journaled blocks, by address.
#[derive(Default)]
pub(crate) struct JournaledBlocks {
    blocks: BTreeMap<Offset, JournaledBlock>,
    bytes: u64,
}

impl JournaledBlocks {
    /// Adds or replaces an image. A replaced image keeps its position, because the later record is
    /// only a delta against the earlier one.
    pub(crate) fn put(&mut self, at: Offset, block: JournaledBlock) {
        let lsn = self.get(at).map_or(block.lsn, |earlier| earlier.lsn);
        assert!(lsn <= block.lsn, "an image replaces a newer one");
        self.bytes += block.image.len() as u64;
        if let Some(earlier) = self.blocks.insert(at, JournaledBlock { lsn, ..block }) {
            self.bytes -= earlier.image.len() as u64;
        }
    }

    pub(crate) fn get(&self, at: Offset) -> Option<&JournaledBlock> {
        self.blocks.get(&at)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Whether `span` protects any of the blocks.
    pub(crate) fn any_in(&self, span: Span) -> bool {
        self.blocks.values().any(|block| span.contains(block.lock))
    }

    /// The start of the oldest record that the blocks need.
    pub(crate) fn first_lsn(&self) -> Option<Lsn> {
        self.blocks.values().map(|block| block.lsn).min()
    }

    /// The images, in address order.
    pub(crate) fn images(&self) -> Vec<(Offset, Bytes)> {
        self.blocks.iter().map(|(at, block)| (*at, block.image.clone())).collect()
    }

    /// The total size of the images.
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

    /// A block can be journaled twice during one checkpoint. Its second record is useless without
    /// the first, so the trim must keep both.
    #[test]
    fn block_keeps_its_first_record() {
        let mut blocks = JournaledBlocks::default();
        let at = Offset(4096);
        let lock = Name::new(1, 0, 1);
        let block =
            |lsn, byte| JournaledBlock { lsn: Lsn(lsn), lock, image: Bytes::from(vec![byte; 8]) };
        blocks.put(at, block(100, 1));
        blocks.put(at, block(200, 2));
        assert_eq!((blocks.first_lsn(), blocks.bytes()), (Some(Lsn(100)), 8));
        assert_eq!(blocks.images(), [(at, Bytes::from(vec![2; 8]))]);
    }
}
