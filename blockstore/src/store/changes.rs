//! Finds the blocks and pages that two views of a store read differently.

use super::{
    HashRange, Store, StoreError,
    epochs::{self, Blocks},
    overlay::PAGE_BYTES,
};
use crate::{
    bug::InternalBug,
    changes::{ChangePage, ChangedChunk, ChangedRange, Granularity},
    disk::{BLOCK, PAGE},
    ids::{BlockId, Volume},
    protocol::message::BlockContent,
    snapshot::{Lineage, visibility::visible},
};

/// A listing ends with the chunk in which its work reaches this limit. The unit is one index row.
const MAX_WORK: u64 = 1 << 16;
/// The work of finding a chunk, and of reading two versions of a block.
const CHUNK_WORK: u64 = 16;
const COMPARISON_WORK: u64 = 64;

/// Two views of one family of volumes.
pub(crate) struct Views {
    pub(crate) base: Volume,
    /// `None` stands for a volume of zeros.
    pub(crate) from: Option<Lineage>,
    pub(crate) to: Lineage,
    pub(crate) granularity: Granularity,
}

impl Views {
    /// Lists the differences in the first chunks of `hashes`. Blocks.
    pub(crate) fn list(
        &self,
        store: &dyn Store,
        hashes: HashRange,
    ) -> Result<ChangePage, StoreError> {
        let (mut chunks, mut rest, mut work) = (Vec::new(), Some(hashes), 0);
        while work < MAX_WORK
            && let Some(chunk) = epochs::next_chunk(store, &mut rest)?
        {
            work += CHUNK_WORK;
            if chunk.volume == self.base {
                let changed = self.list_chunk(store, chunk, &mut work)?;
                chunks.extend((!changed.ranges.is_empty()).then_some(changed));
            }
        }
        Ok(ChangePage { chunks, last_hash: rest.map_or(hashes.last, |rest| rest.first - 1) })
    }

    fn list_chunk(
        &self,
        store: &dyn Store,
        chunk: Blocks,
        work: &mut u64,
    ) -> Result<ChangedChunk, StoreError> {
        let mut changed = ChangedChunk::new(chunk.number(), Vec::new());
        for (block, epochs) in chunk.versions(store)? {
            *work += epochs.len() as u64;
            let before = self.from.as_ref().and_then(|view| visible(view, &epochs));
            let after = visible(&self.to, &epochs);
            if before == after || (before > after && InternalBug::ListOnlyNewer.is_enabled()) {
                continue;
            }
            let stored = |epoch| with_pages(store, chunk, block, epoch);
            match (stored(before)?, stored(after)?) {
                (None, None) => {}
                (Some(_), None) if InternalBug::ListNoDiscards.is_enabled() => {}
                (Some(old), Some(new)) if self.granularity == Granularity::Page => {
                    *work += COMPARISON_WORK;
                    compare(store, old, new, &mut changed)?;
                }
                (_, new) => changed.push(ChangedRange::new(block * BLOCK, BLOCK, new.is_some())),
            }
        }
        Ok(changed)
    }
}

/// The version of `block` from `epoch`, unless there is none or it is a whiteout.
fn with_pages(
    store: &dyn Store,
    chunk: Blocks,
    block: u64,
    epoch: Option<u32>,
) -> Result<Option<BlockId>, StoreError> {
    let Some(epoch) = epoch else { return Ok(None) };
    let version = chunk.version(block, epoch);
    // The first epoch has no whiteouts.
    Ok((epoch == 0 || store.has_pages(version)?).then_some(version))
}

/// Adds the pages that differ between two versions of a block. The bytes decide, because two pages
/// can have the same checksum. A page that this store has lost counts as different.
fn compare(
    store: &dyn Store,
    old: BlockId,
    new: BlockId,
    changed: &mut ChangedChunk,
) -> Result<(), StoreError> {
    let fetch = |block| match store.fetch(block) {
        Err(StoreError::Damaged { .. }) => {
            Ok(BlockContent { lost: u16::MAX, ..Default::default() })
        }
        fetched => fetched,
    };
    let (before, after) = (fetch(old)?, fetch(new)?);
    for page in 0..u16::BITS {
        let is_lost = (before.lost | after.lost) >> page & 1 == 1;
        let data = nonzero_page(&after, page);
        if is_lost || data != nonzero_page(&before, page) {
            let offset = new.start() + u64::from(page) * PAGE;
            changed.push(ChangedRange::new(offset, PAGE, is_lost || data.is_some()));
        }
    }
    Ok(())
}

fn nonzero_page(content: &BlockContent, page: u32) -> Option<&[u8]> {
    let position = (content.pages & ((1 << page) - 1)).count_ones() as usize;
    let bytes = content.body.chunks_exact(PAGE_BYTES).nth(position)?;
    (content.pages >> page & 1 == 1 && bytes.iter().any(|byte| *byte != 0)).then_some(bytes)
}
