//! Which blocks each chunk has in each epoch. That is all that garbage collection, the lists of changes
//! and the measures of space need to know.
//!
//! A [`ChunkIndex`] answers without reading the rows of blocks. Any other store is listed.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    HashRange, Store, StoreError,
    epochs::{self, Blocks, CHUNK_BLOCKS},
};
use crate::{ids::Volume, snapshot::EpochSet};

/// Blocks of one chunk, by their positions in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct BlockSet(pub(crate) [u64; CHUNK_BLOCKS as usize / 64]);

/// The versions that one chunk has from one epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct EpochBlocks {
    pub(crate) stored: BlockSet,
    /// The stored versions without pages. The first epoch has none.
    pub(crate) whiteouts: BlockSet,
}

/// What a store has of one version of a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Presence {
    Absent,
    Whiteout,
    Pages,
}

/// All versions in one chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredChunk {
    pub(crate) chunk: Blocks,
    pub(crate) epochs: BTreeMap<u32, EpochBlocks>,
}

/// A store's record of its chunks, including the changes in memory. Every method may block.
pub trait ChunkIndex {
    /// False while the record of an older store is being built. It must not be read until then.
    fn is_complete(&self) -> bool;

    /// Builds a part of the record.
    ///
    /// # Errors
    /// [`StoreError::Stopped`], here and below.
    fn build_step(&self) -> Result<(), StoreError>;

    /// Returns the first chunks in `hashes`, and the hashes that remain.
    fn chunks(&self, hashes: HashRange) -> Result<Step<Vec<StoredChunk>>, StoreError>;

    /// The hashes of the chunks of `base` that may have a version from one of `epochs`.
    fn chunks_in(
        &self,
        hashes: HashRange,
        base: Volume,
        epochs: &EpochSet,
    ) -> Result<BTreeSet<u64>, StoreError>;

    /// Compares the record of the first chunks in `hashes` with their blocks, and corrects it. Returns
    /// the number of corrections, and the hashes that remain.
    fn correct(&self, hashes: HashRange) -> Result<Step<usize>, StoreError>;
}

/// The result for the start of a range of hashes, and the rest of that range.
pub(crate) type Step<T> = (T, Option<HashRange>);

impl BlockSet {
    /// `block` is a number within the volume.
    pub(crate) const fn contains(&self, block: u64) -> bool {
        self.0[(block % CHUNK_BLOCKS / 64) as usize] >> (block % 64) & 1 == 1
    }

    const fn set(&mut self, block: u64, is_member: bool) {
        let word = &mut self.0[(block % CHUNK_BLOCKS / 64) as usize];
        *word = *word & !(1 << (block % 64)) | (is_member as u64) << (block % 64);
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.iter().map(|word| u64::from(word.count_ones())).sum()
    }

    /// The numbers of the blocks, as blocks of `chunk`.
    pub(crate) fn numbers(self, chunk: Blocks) -> impl Iterator<Item = u64> {
        (chunk.first..).step_by(64).zip(self.0).flat_map(|(first, word)| {
            let rests = std::iter::successors(Some(word), |it| Some(it & it.wrapping_sub(1)));
            rests.take_while(|it| *it != 0).map(move |it| first + u64::from(it.trailing_zeros()))
        })
    }

    pub(crate) fn and(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] & other.0[word]))
    }

    fn or(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] | other.0[word]))
    }

    fn without(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] & !other.0[word]))
    }
}

impl EpochBlocks {
    pub(crate) const fn set(&mut self, block: u64, presence: Presence) {
        self.stored.set(block, !matches!(presence, Presence::Absent));
        self.whiteouts.set(block, matches!(presence, Presence::Whiteout));
    }
}

impl StoredChunk {
    pub(crate) const fn new(chunk: Blocks) -> Self {
        Self { chunk, epochs: BTreeMap::new() }
    }

    /// Reads the rows of all blocks of `chunk`.
    fn list(store: &dyn Store, chunk: Blocks) -> Result<Self, StoreError> {
        let mut listed = Self::new(chunk);
        for (block, epochs) in chunk.versions(store)? {
            for epoch in epochs {
                let has_pages = epoch == 0 || store.has_pages(chunk.version(block, epoch))?;
                let presence = if has_pages { Presence::Pages } else { Presence::Whiteout };
                listed.epochs.entry(epoch).or_default().set(block, presence);
            }
        }
        Ok(listed)
    }

    /// Groups the blocks by the epochs in which they are stored. Most blocks of a chunk have the same.
    pub(crate) fn by_epochs(&self) -> BTreeMap<Vec<u32>, BlockSet> {
        let (mut seen, mut repeated) = (BlockSet::default(), BlockSet::default());
        for blocks in self.epochs.values() {
            (repeated, seen) = (repeated.or(seen.and(blocks.stored)), seen.or(blocks.stored));
        }
        let (mut groups, mut versions) = (BTreeMap::new(), epochs::Versions::new());
        for (epoch, EpochBlocks { stored, .. }) in &self.epochs {
            let only = stored.without(repeated);
            groups.extend((only.len() > 0).then(|| (vec![*epoch], only)));
            for block in stored.and(repeated).numbers(self.chunk) {
                versions.entry(block).or_default().push(*epoch);
            }
        }
        for (block, epochs) in versions {
            groups.entry(epochs).or_default().set(block, true);
        }
        groups
    }

    /// The blocks that have pages from `epoch`.
    pub(crate) fn with_pages(&self, epoch: u32) -> BlockSet {
        self.epochs.get(&epoch).map(|it| it.stored.without(it.whiteouts)).unwrap_or_default()
    }
}

fn complete_index(store: &dyn Store) -> Option<&dyn ChunkIndex> {
    store.chunk_index().filter(|index| index.is_complete())
}

/// Removes the first chunks from `hashes`, and returns them. Blocks.
pub(crate) fn next_chunks(
    store: &dyn Store,
    hashes: &mut Option<HashRange>,
) -> Result<Vec<StoredChunk>, StoreError> {
    let Some((index, range)) = complete_index(store).zip(*hashes) else {
        return list_next(store, hashes);
    };
    let chunks;
    (chunks, *hashes) = index.chunks(range)?;
    Ok(chunks)
}

fn list_next(
    store: &dyn Store,
    hashes: &mut Option<HashRange>,
) -> Result<Vec<StoredChunk>, StoreError> {
    let next = epochs::next_chunk(store, hashes)?;
    next.into_iter().map(|chunk| StoredChunk::list(store, chunk)).collect()
}

/// Calls `each` for all chunks in `hashes`. Blocks.
pub(crate) fn each_chunk(
    store: &dyn Store,
    hashes: HashRange,
    mut each: impl FnMut(StoredChunk),
) -> Result<(), StoreError> {
    let mut rest = Some(hashes);
    while rest.is_some() {
        next_chunks(store, &mut rest)?.into_iter().for_each(&mut each);
    }
    Ok(())
}

/// The chunk of `base` with this hash. Blocks.
pub(crate) fn chunk_at(
    store: &dyn Store,
    base: Volume,
    hash: u64,
) -> Result<Option<StoredChunk>, StoreError> {
    let found = next_chunks(store, &mut Some(HashRange { first: hash, last: hash }))?;
    Ok(found.into_iter().find(|it| it.chunk.volume == base))
}

/// See [`ChunkIndex::chunks_in`]. Blocks.
pub(crate) fn chunks_in(
    store: &dyn Store,
    hashes: HashRange,
    base: Volume,
    epochs: &EpochSet,
) -> Result<BTreeSet<u64>, StoreError> {
    if let Some(index) = complete_index(store) {
        return index.chunks_in(hashes, base, epochs);
    }
    let (mut found, mut rest) = (BTreeSet::new(), Some(hashes));
    while let Some(chunk) = epochs::next_chunk(store, &mut rest)? {
        found.extend((chunk.volume == base).then(|| chunk.hash()));
    }
    Ok(found)
}

/// Describes a difference between the record of the chunks and a listing of all blocks. Nothing may
/// change the store meanwhile.
pub(crate) fn compare_with_listing(
    store: &dyn Store,
    hashes: HashRange,
) -> Result<Option<String>, StoreError> {
    let (mut recorded, mut listed, mut rest) = (Vec::new(), Vec::new(), Some(hashes));
    each_chunk(store, hashes, |it| recorded.push(it))?;
    while rest.is_some() {
        listed.extend(list_next(store, &mut rest)?);
    }
    recorded.retain(|it| !it.epochs.is_empty());
    listed.retain(|it| !it.epochs.is_empty());
    if let Some(at) = (0..=listed.len()).find(|at| recorded.get(*at) != listed.get(*at)) {
        return Ok(Some(format!("{:?} is recorded as {:?}", listed.get(at), recorded.get(at))));
    }
    for StoredChunk { chunk, epochs } in listed {
        let hashes = HashRange { first: chunk.hash(), last: chunk.hash() };
        for epoch in epochs.into_keys() {
            if chunks_in(store, hashes, chunk.volume, &EpochSet::new([(epoch, epoch)]))?.is_empty()
            {
                return Ok(Some(format!("epoch {epoch} lacks {chunk:?}")));
            }
        }
    }
    Ok(None)
}

/// Describes a difference between the rows of the chunks of `store` and a listing of its blocks. Nothing
/// may change the store meanwhile.
#[must_use]
pub fn wrong_chunk_rows(store: &dyn Store, hashes: HashRange) -> Option<String> {
    compare_with_listing(store, hashes).ok().flatten()
}
