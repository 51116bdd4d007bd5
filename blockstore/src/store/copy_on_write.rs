//! Translates a mutation of an epoch after the first into changes of a store that leave all older
//! epochs as they are. Every member does this itself, with the same result.
//!
//! A changed block is installed whole, with the version of the mutation. After a power loss each
//! block is therefore old or new, and a resync compares it like any other.

use bytes::BytesMut;

use super::{
    HashRange, Store, StoreError,
    epochs::{self, Blocks, CHUNK_BLOCKS},
    overlay::{Key, Layer, Lookup, PAGES},
};
use crate::{
    bug::Bug,
    disk::{BLOCK, CHUNK, PAGE},
    ids::{BlockId, BlockVersion, Volume},
    protocol::{
        message::{BlockContent, Change, Discard, Write},
        mutation::Purge,
    },
    snapshot::{Lineage, visibility::visible},
};

/// A discard of more chunks than this looks for the chunks that exist, instead of trying each.
const MAX_TRIED_CHUNKS: u64 = 1 << 10;

/// The changes of a store that carry out one mutation. They are valid until the next mutation.
#[derive(Default)]
pub(crate) struct Edit {
    /// The part that needs no older data.
    direct: Option<Change>,
    /// The new content of blocks, without its version.
    replaced: Vec<(BlockId, BlockContent)>,
    deleted: Vec<BlockId>,
}

impl Edit {
    /// The edit that deletes the blocks of `purge`.
    pub(crate) fn purge(purge: &Purge) -> Self {
        let volume = purge.volume.in_epoch(purge.epoch);
        let deleted = purge.blocks.iter().map(|block| BlockId { volume, block: *block }).collect();
        Self { deleted, ..Self::default() }
    }

    /// The older versions that a write of the bytes from `first` to `last` changes only in part: at
    /// most its first and its last block. May block for index lookups.
    pub(crate) fn sources(
        store: &dyn Store,
        view: &Lineage,
        volume: Volume,
        first: u64,
        last: u64,
    ) -> Result<Vec<BlockId>, StoreError> {
        let mut ends = vec![first / BLOCK, last / BLOCK];
        ends.dedup();
        let mut sources = Vec::new();
        for block in ends.into_iter().map(|block| BlockId { volume, block }) {
            if !covers(first, last, block) && !Bug::SkipCopyOnWrite.is_enabled() {
                let source = epochs::resolve(store, view, block)?;
                if source != block && store.has_pages(source)? {
                    sources.push(source);
                }
            }
        }
        Ok(sources)
    }

    /// The edit for a write. Blocks to read the `sources`, if there are any.
    pub(crate) fn write(
        store: &dyn Store,
        write: &Write,
        sources: &[BlockId],
    ) -> Result<Self, StoreError> {
        let (mut rest, mut replaced) = (write.clone(), Vec::new());
        for source in sources {
            let block = BlockId { volume: write.volume, ..*source };
            let part = if rest.offset >= block.start() {
                let length = BLOCK - rest.offset % BLOCK;
                split_to(&mut rest, length)
            } else {
                let length = block.start() - rest.offset;
                let before = split_to(&mut rest, length);
                std::mem::replace(&mut rest, before)
            };
            replaced.push((block, changed(block, &store.fetch(*source)?, &Change::Write(part))));
        }
        let direct = (!rest.body.is_empty()).then_some(Change::Write(rest));
        Ok(Self { direct, replaced, deleted: Vec::new() })
    }

    /// The edit for a discard of the chunks in `group`. Blocks.
    pub(crate) fn discard(
        store: &dyn Store,
        view: &Lineage,
        group: HashRange,
        discard: Discard,
    ) -> Result<Self, StoreError> {
        let last = discard.offset + (discard.length - 1);
        let mut replaced = Vec::new();
        for chunk in chunks_of(store, group, discard)? {
            let (first_block, last_block) = (discard.offset / BLOCK, last / BLOCK);
            let range = Blocks {
                first: chunk.first.max(first_block),
                last: chunk.last.min(last_block),
                ..chunk
            };
            for (number, epochs) in range.versions(store)? {
                let Some(epoch) = visible(view, &epochs) else { continue };
                let source = range.version(number, epoch);
                let block = BlockId { volume: discard.volume, block: number };
                let content = if covers(discard.offset, last, block) {
                    BlockContent::default()
                } else {
                    changed(block, &store.fetch(source)?, &Change::Discard(discard))
                };
                replaced.push((block, content));
            }
        }
        Ok(Self { replaced, ..Self::default() })
    }

    /// The disk space that the copied blocks take.
    pub(crate) fn copied_bytes(&self) -> u64 {
        self.replaced.iter().filter(|(_, content)| content.pages != 0).count() as u64 * BLOCK
    }

    /// The hashes of the chunks in which blocks are replaced, with repetitions.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = u64> {
        self.replaced.iter().map(|(block, _)| block.hash())
    }

    /// Applies the edit as the mutation with `version`.
    pub(crate) fn apply(
        &self,
        store: &dyn Store,
        group: HashRange,
        version: BlockVersion,
    ) -> Result<(), StoreError> {
        for (block, content) in &self.replaced {
            store.install(*block, &BlockContent { version, ..content.clone() })?;
        }
        for block in &self.deleted {
            store.install(*block, &BlockContent::default())?;
        }
        self.direct.iter().try_for_each(|change| store.apply(group, change, version))
    }
}

/// Whether the bytes from `first` to `last` include all of `block`.
fn covers(first: u64, last: u64, block: BlockId) -> bool {
    first <= block.start() && block.start() + (BLOCK - 1) <= last
}

/// Removes and returns the start of `write`: at most `length` bytes, which end at a page boundary.
fn split_to(write: &mut Write, length: u64) -> Write {
    let body = write.body.split_to(write.body.len().min(length as usize));
    let pages = (write.offset % PAGE + body.len() as u64).div_ceil(PAGE) as usize;
    let later_sums = write.sums.split_off(pages.min(write.sums.len()));
    let start = Write { sums: std::mem::replace(&mut write.sums, later_sums), body, ..*write };
    write.offset = write.offset.wrapping_add(start.body.len() as u64);
    start
}

/// The content of `block` after `change`. Damaged pages stay damaged unless they are replaced.
fn changed(block: BlockId, content: &BlockContent, change: &Change) -> BlockContent {
    let (key, mut layer) = (Key::of(block), Layer::default());
    layer.install(key, content);
    layer.apply(HashRange { first: key.hash, last: key.hash }, change, BlockVersion::default());
    let (mut result, mut body) = (BlockContent::default(), BytesMut::new());
    for page in 0..PAGES {
        match layer.lookup(key, page) {
            Lookup::Whole(bytes, sum) => {
                result.pages |= 1 << page;
                result.sums.push(sum);
                body.extend_from_slice(&bytes);
            }
            Lookup::Lost => result.lost |= 1 << page,
            Lookup::Zero | Lookup::Below(_) => {}
        }
    }
    BlockContent { body: body.freeze(), ..result }
}

/// The chunks of `group` in which `discard` may find blocks.
fn chunks_of(
    store: &dyn Store,
    group: HashRange,
    discard: Discard,
) -> Result<Vec<Blocks>, StoreError> {
    let (first, last) = (discard.offset / CHUNK, (discard.offset + (discard.length - 1)) / CHUNK);
    if last - first < MAX_TRIED_CHUNKS {
        let chunk = |number| Blocks::chunk_of(BlockId::containing(discard.volume, number * CHUNK));
        return Ok((first..=last).map(chunk).filter(|it| group.contains(it.hash())).collect());
    }
    let (mut chunks, mut hashes) = (Vec::new(), Some(group));
    while let Some(chunk) = epochs::next_chunk(store, &mut hashes)? {
        let is_in_range = (first..=last).contains(&(chunk.first / CHUNK_BLOCKS));
        chunks.extend((is_in_range && chunk.volume == discard.volume.base()).then_some(chunk));
    }
    Ok(chunks)
}
