//! Finds the blocks and pages that two views of a store read differently.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    HashRange, Store, StoreError,
    chunks::{self, StoredChunk},
    overlay::PAGE_BYTES,
};
use crate::{
    bug::Bug,
    changes::{ChangePage, ChangedChunk, ChangedRange, Granularity},
    disk::{BLOCK, PAGE},
    ids::{BlockId, Volume},
    protocol::message::BlockContent,
    snapshot::{Catalog, EpochSet, Lineage, visibility::visible},
};

/// A listing ends with the chunk in which its work reaches this limit. The unit is one block.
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
    /// Leaves out the blocks that `to` shares with another view of this catalog.
    pub(crate) except_shared: Option<Arc<Catalog>>,
}

impl Views {
    /// Lists the differences in the first chunks of `hashes`. Blocks.
    pub(crate) fn list(
        &self,
        store: &dyn Store,
        hashes: HashRange,
    ) -> Result<ChangePage, StoreError> {
        let epochs = EpochSet::between(self.from.as_ref(), &self.to);
        let (mut chunks, mut work) = (Vec::new(), 0);
        for hash in chunks::chunks_in(store, hashes, self.base, &epochs)? {
            if work >= MAX_WORK {
                return Ok(ChangePage { chunks, last_hash: hash - 1 });
            }
            work += CHUNK_WORK;
            let Some(stored) = chunks::chunk_at(store, self.base, hash)? else { continue };
            let changed = self.list_chunk(store, &stored, &mut work)?;
            chunks.extend((!changed.ranges.is_empty()).then_some(changed));
        }
        Ok(ChangePage { chunks, last_hash: hashes.last })
    }

    fn list_chunk(
        &self,
        store: &dyn Store,
        stored: &StoredChunk,
        work: &mut u64,
    ) -> Result<ChangedChunk, StoreError> {
        let family = self.except_shared.as_ref().and_then(|catalog| catalog.family(self.base));
        let mut differing = BTreeMap::new();
        for (epochs, blocks) in stored.by_epochs() {
            *work += blocks.len() * epochs.len() as u64;
            if family.is_some_and(|family| family.is_shared(&self.to, &epochs)) {
                continue;
            }
            let before = self.from.as_ref().and_then(|view| visible(view, &epochs));
            let after = visible(&self.to, &epochs);
            if before != after && !(before > after && Bug::ListOnlyNewer.is_enabled()) {
                differing.extend(blocks.numbers(stored.chunk).map(|it| (it, [before, after])));
            }
        }
        let mut changed = ChangedChunk::new(stored.chunk.number(), Vec::new());
        for (block, epochs) in differing {
            let with_pages = |epoch: Option<u32>| {
                let epoch = epoch.filter(|it| stored.with_pages(*it).contains(block))?;
                Some(stored.chunk.version(block, epoch))
            };
            match epochs.map(with_pages) {
                [None, None] => {}
                [Some(_), None] if Bug::ListNoDiscards.is_enabled() => {}
                [Some(old), Some(new)] if self.granularity == Granularity::Page => {
                    *work += COMPARISON_WORK;
                    compare(store, old, new, &mut changed)?;
                }
                [_, new] => changed.push(ChangedRange::new(block * BLOCK, BLOCK, new.is_some())),
            }
        }
        Ok(changed)
    }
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
    let bytes = content.body.as_chunks::<PAGE_BYTES>().0.get(position)?;
    (content.pages >> page & 1 == 1 && bytes.iter().any(|byte| *byte != 0)).then_some(bytes)
}
