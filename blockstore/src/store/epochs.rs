//! Reads a store in which a block can have one version for each epoch. A version hides all older
//! ones, as a whole block. A version without pages, a *whiteout*, hides discarded data.

use std::collections::BTreeMap;

use bytes::BytesMut;

use super::{HashRange, ReadResult, Store, StoreError};
use crate::{
    disk::{BLOCK, CHUNK},
    ids::{BlockId, BlockVersion, Target, Volume},
    protocol::message::page_sums,
    snapshot::{Lineage, visibility::visible},
};

/// Blocks per chunk.
pub(crate) const CHUNK_BLOCKS: u64 = CHUNK / BLOCK;
/// Limit on the index rows that are listed at a time.
const MAX_PAGE_ROWS: usize = 8192;

/// For each block, the epochs in which the store has it, ascending.
pub(crate) type Versions = BTreeMap<u64, Vec<u32>>;

/// Consecutive blocks of one chunk of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Blocks {
    pub(crate) volume: Volume,
    pub(crate) first: u64,
    pub(crate) last: u64,
}

impl Blocks {
    /// All blocks of the chunk that contains `block`.
    pub(crate) const fn chunk_of(block: BlockId) -> Self {
        let first = block.block / CHUNK_BLOCKS * CHUNK_BLOCKS;
        Self { volume: block.volume.base(), first, last: first + (CHUNK_BLOCKS - 1) }
    }

    pub(crate) const fn only(block: BlockId) -> Self {
        Self { volume: block.volume.base(), first: block.block, last: block.block }
    }

    /// The number of the chunk.
    pub(crate) const fn number(self) -> u64 {
        self.first / CHUNK_BLOCKS
    }

    pub(crate) fn hash(self) -> u64 {
        self.version(self.first, 0).hash()
    }

    /// The id under which a store keeps the version of `block` from `epoch`.
    pub(crate) const fn version(self, block: u64, epoch: u32) -> BlockId {
        BlockId { volume: self.volume.in_epoch(epoch), block }
    }

    /// Lists all versions. May block.
    pub(crate) fn versions(self, store: &dyn Store) -> Result<Versions, StoreError> {
        let mut versions = Versions::new();
        // The block before a chunk has another hash.
        let is_chunk_start = self.first.is_multiple_of(CHUNK_BLOCKS);
        let before = (!is_chunk_start).then(|| self.version(self.first - 1, 0));
        self.list(store, before, false, &mut versions)?;
        self.list_later_epochs(store, &mut versions)?;
        Ok(versions)
    }

    fn list_later_epochs(self, store: &dyn Store, into: &mut Versions) -> Result<(), StoreError> {
        // No block has this id, and it sorts before all later epochs of the first block.
        let before = BlockId { volume: self.volume.with(Target::Epoch(0)), block: self.first };
        self.list(store, Some(before), true, into)
    }

    fn list(
        self,
        store: &dyn Store,
        mut after: Option<BlockId>,
        in_later_epochs: bool,
        into: &mut Versions,
    ) -> Result<(), StoreError> {
        let chunk = HashRange { first: self.hash(), last: self.hash() };
        let mut limit = (self.last - self.first) as usize + 2;
        loop {
            let (rows, more) = store.list(chunk, after, limit)?;
            for (id, version) in &rows {
                if id.volume.is_epoch() != in_later_epochs || id.block > self.last {
                    return Ok(());
                }
                // A deleted block is listed with version zero until the next commit.
                if id.volume.base() == self.volume.base() && *version != BlockVersion::default() {
                    into.entry(id.block).or_default().push(id.volume.epoch());
                }
            }
            let Some((last, _)) = rows.last().filter(|_| more) else { return Ok(()) };
            (after, limit) = (Some(*last), (limit * 4).min(MAX_PAGE_ROWS));
        }
    }

    /// The epoch from which `view` reads each block. Epoch 0 may not have the block. May block for
    /// index lookups.
    pub(crate) fn resolve(self, store: &dyn Store, view: &Lineage) -> Result<Vec<u32>, StoreError> {
        // Blocks that change often have the most versions, and are found without listing them.
        if self.first == self.last && exists(store, self.version(self.first, view.last()))? {
            return Ok(vec![view.last()]);
        }
        let mut versions = Versions::new();
        self.list_later_epochs(store, &mut versions)?;
        let epoch = |block| versions.get(&block).and_then(|epochs| visible(view, epochs));
        Ok((self.first..=self.last).map(|block| epoch(block).unwrap_or(0)).collect())
    }
}

fn exists(store: &dyn Store, block: BlockId) -> Result<bool, StoreError> {
    Ok(store.version(block)? != BlockVersion::default())
}

/// The version of `block` that `view` reads. May block for index lookups.
pub(crate) fn resolve(
    store: &dyn Store,
    view: &Lineage,
    block: BlockId,
) -> Result<BlockId, StoreError> {
    let one = Blocks::only(block);
    Ok(one.version(block.block, one.resolve(store, view)?[0]))
}

/// Removes the first chunk that has blocks from `hashes`, and returns it. May block.
pub(crate) fn next_chunk(
    store: &dyn Store,
    hashes: &mut Option<HashRange>,
) -> Result<Option<Blocks>, StoreError> {
    let Some(range) = hashes.take() else { return Ok(None) };
    let (rows, _) = store.list(range, None, 1)?;
    let Some(chunk) = rows.first().map(|(id, _)| Blocks::chunk_of(*id)) else { return Ok(None) };
    let next = chunk.hash().checked_add(1).filter(|next| *next <= range.last);
    *hashes = next.map(|first| HashRange { first, ..range });
    Ok(Some(chunk))
}

/// A part of a read that comes from one epoch.
#[derive(Clone, Copy)]
pub(crate) struct Piece {
    /// The volume number of the epoch.
    pub(crate) volume: Volume,
    pub(crate) offset: u64,
    pub(crate) length: u32,
}

impl Piece {
    /// Divides a read within one chunk by the epochs from which `view` reads its blocks.
    pub(crate) fn split(self, store: &dyn Store, view: &Lineage) -> Result<Vec<Self>, StoreError> {
        let last_byte = self.offset + u64::from(self.length - 1);
        let blocks =
            Blocks { volume: self.volume, first: self.offset / BLOCK, last: last_byte / BLOCK };
        let mut block = blocks.first;
        let piece = |run: &[u32]| {
            let offset = (block * BLOCK).max(self.offset);
            block += run.len() as u64;
            let last = ((block - 1) * BLOCK + (BLOCK - 1)).min(last_byte);
            let length = (last - offset + 1) as u32;
            Self { volume: self.volume.in_epoch(run[0]), offset, length }
        };
        Ok(blocks.resolve(store, view)?.chunk_by(PartialEq::eq).map(piece).collect())
    }
}

/// Joins the results of adjacent pieces.
pub(crate) fn concatenate(pieces: &[Piece], mut results: Vec<ReadResult>) -> ReadResult {
    if results.len() == 1 || results.iter().all(|result| result.body.is_empty()) {
        return results.pop().unwrap_or_default();
    }
    let length = pieces.iter().map(|piece| piece.length as usize).sum();
    let (mut body, mut sums) = (BytesMut::with_capacity(length), Vec::new());
    for (piece, result) in pieces.iter().zip(results) {
        let start = body.len();
        if result.body.is_empty() {
            body.resize(start + piece.length as usize, 0);
            sums.extend(page_sums(piece.offset, &body[start..]));
        } else {
            body.extend_from_slice(&result.body);
            sums.extend(result.sums);
        }
    }
    ReadResult { sums, body: body.freeze() }
}
