//! The tree of digests with which the members of a chain find the chunks that differ.
//!
//! A node of the tree covers the chunks whose hashes share a prefix. Its digest is the wrapping sum of
//! one hash for each block, so a change of one block updates the digest without reading the others.
//! Digests are stored and compared across servers: never change the function or the levels.

use std::collections::BTreeMap;

use super::{DigestLevel, StoreError};
use crate::ids::{BlockId, BlockVersion, combine};

/// Blocks listed at a time.
const LIST_PAGE: usize = 4096;

/// The share of one block in the digests of its nodes.
pub(crate) fn of_block(block: BlockId, version: BlockVersion) -> u64 {
    combine(combine(block.volume.0, block.block), combine(version.chain.0, version.order.0))
}

/// Computes the digests of `level` from the pages of [`super::Store::list`].
pub(crate) fn by_listing(
    level: DigestLevel,
    list: impl Fn(Option<BlockId>, usize) -> Result<(Vec<(BlockId, BlockVersion)>, bool), StoreError>,
) -> Result<BTreeMap<u64, u64>, StoreError> {
    let (mut digests, mut after) = (BTreeMap::<u64, u64>::new(), None);
    loop {
        let (blocks, more) = list(after, LIST_PAGE)?;
        for (block, version) in &blocks {
            let digest = digests.entry(level.node(block.hash()).first).or_default();
            *digest = digest.wrapping_add(of_block(*block, *version));
        }
        after = blocks.last().map(|(block, _)| *block);
        if !more || after.is_none() {
            return Ok(digests);
        }
    }
}
