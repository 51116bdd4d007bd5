//! A second copy of a volume's first block, in the manifest. No file can be reached without the
//! superblock, and all backups of a volume share its frame.

use serde::{Deserialize, Serialize};

use super::block::BLOCK_BYTES;

const MAX_NONZERO_BYTES: usize = 200;

/// The offsets and values of the bytes that are not zero.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct FirstBlock(Vec<(u16, u8)>);

impl FirstBlock {
    /// Returns `None` if `block` is empty, or has too much data for a summary.
    pub(crate) fn new(block: &[u8]) -> Option<Self> {
        let bytes = (0..=u16::MAX).zip(block.iter().copied()).filter(|(_, byte)| *byte != 0);
        Some(Self(bytes.collect())).filter(|it| (1..=MAX_NONZERO_BYTES).contains(&it.0.len()))
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut block = vec![0; BLOCK_BYTES];
        for (offset, byte) in &self.0 {
            block[usize::from(*offset)] = *byte;
        }
        block
    }
}
