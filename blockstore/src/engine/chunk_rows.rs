//! The index's record of its [chunks](crate::store::chunks). A checkpoint updates it in the same batch
//! as the rows of the blocks.
//!
//! | key | value |
//! |---|---|
//! | `c`, hash, base, chunk, epoch | a bitmap of the stored blocks, and one of the whiteouts if there are any |
//! | `e`, first byte of the hash, base, epoch, hash | empty; finds a group's chunks by epoch |
//! | `k` | empty once all blocks are covered; until then the first hash that is not |

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use parking_lot::{Mutex, MutexGuard};

use super::{
    EngineCore,
    index::{self, Batch, Index},
    rows::Entry,
};
use crate::{
    bug::Bug,
    ids::{BlockId, BlockVersion, Volume},
    snapshot::EpochSet,
    store::{
        HashRange, StoreError,
        chunks::{BlockSet, ChunkIndex, EpochBlocks, Presence, Step, StoredChunk},
        epochs::{Blocks, CHUNK_BLOCKS},
        overlay::Key,
    },
};

const CHUNK_ROW: u8 = b'c';
const EPOCH_ROW: u8 = b'e';
const PROGRESS_KEY: [u8; 1] = *b"k";
const BITMAP_BYTES: usize = CHUNK_BLOCKS as usize / 8;
/// A step ends with the chunk in which it has read this many rows of chunks, or of blocks.
const STEP_CHUNK_ROWS: usize = 1024;
const STEP_BLOCK_ROWS: usize = 16 << 10;

/// One chunk in one epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RowKey {
    hash: u64,
    base: Volume,
    chunk: u64,
    epoch: u32,
}

impl RowKey {
    const fn of(Key { hash, id }: Key) -> Self {
        let (base, epoch) = (id.volume.base(), id.volume.epoch());
        Self { hash, base, chunk: id.block / CHUNK_BLOCKS, epoch }
    }

    const fn blocks(self) -> Blocks {
        Blocks::chunk_of(BlockId { volume: self.base, block: self.chunk * CHUNK_BLOCKS })
    }

    fn encode(self) -> Vec<u8> {
        let numbers = [self.hash, self.base.0, self.chunk].map(u64::to_be_bytes);
        [&[CHUNK_ROW][..], numbers.as_flattened(), &self.epoch.to_be_bytes()].concat()
    }

    pub(crate) fn decode(key: &[u8]) -> Option<Self> {
        let (&[hash, base, chunk], epoch) = key.strip_prefix(&[CHUNK_ROW])?.as_chunks() else {
            return None;
        };
        let [hash, base, chunk] = [hash, base, chunk].map(u64::from_be_bytes);
        let epoch = u32::from_be_bytes(epoch.try_into().ok()?);
        chunk.checked_mul(CHUNK_BLOCKS).map(|_| Self { hash, base: Volume(base), chunk, epoch })
    }

    fn epoch_key(self) -> Vec<u8> {
        epoch_key((self.hash >> 56) as u8, self.base, self.epoch, self.hash)
    }

    /// Sets or deletes both rows.
    fn write(self, blocks: &EpochBlocks, batch: &mut Batch) {
        if blocks.stored.len() == 0 {
            batch.delete(&self.encode());
            return batch.delete(&self.epoch_key());
        }
        let count = if blocks.whiteouts.len() == 0 { 1 } else { 2 };
        let words = [blocks.stored, blocks.whiteouts].into_iter().take(count).flat_map(|it| it.0);
        batch.put(&self.encode(), Vec::from_iter(words.flat_map(u64::to_le_bytes)));
        batch.put(&self.epoch_key(), Vec::new());
    }
}

fn epoch_key(prefix: u8, base: Volume, epoch: u32, hash: u64) -> Vec<u8> {
    let parts = [&base.0.to_be_bytes()[..], &epoch.to_be_bytes(), &hash.to_be_bytes()];
    [&[EPOCH_ROW, prefix][..], &parts.concat()].concat()
}

pub(crate) fn decode_value(value: &[u8]) -> Option<EpochBlocks> {
    let bitmap = |bytes: &[u8; BITMAP_BYTES]| {
        BlockSet(std::array::from_fn(|word| u64::from_le_bytes(bytes.as_chunks().0[word])))
    };
    let (bitmaps @ ([_] | [_, _]), []) = value.as_chunks() else { return None };
    let whiteouts = bitmaps.get(1).map(bitmap).unwrap_or_default();
    Some(EpochBlocks { stored: bitmap(&bitmaps[0]), whiteouts })
}

fn unknown_format() -> StoreError {
    StoreError::Stopped("the index has a row in an unknown format".to_owned())
}

impl Presence {
    pub(super) const fn of_row(entry: Option<&Entry>) -> Self {
        match entry {
            None => Self::Absent,
            Some(Entry { valid: 0, .. }) => Self::Whiteout,
            Some(_) => Self::Pages,
        }
    }
}

/// The blocks whose presence a checkpoint changes.
#[derive(Default)]
pub(super) struct ChunkChanges(BTreeMap<RowKey, Vec<(u64, Presence)>>);

impl ChunkChanges {
    pub(super) fn replace(&mut self, key: Key, old: Presence, new: Presence) {
        if old != new {
            self.0.entry(RowKey::of(key)).or_default().push((key.id.block, new));
        }
    }
}

/// The state of the record.
pub(super) struct ChunkRows {
    is_complete: AtomicBool,
    /// The first hash that is not built. Held from reading rows until their changes are written.
    writer: Mutex<u64>,
}

impl ChunkRows {
    pub(super) fn load(index: &dyn Index) -> Result<Self, StoreError> {
        let progress = index.get(&PROGRESS_KEY)?;
        let mut is_empty = true;
        index::each_entry(index, Key::span(HashRange::ALL).into_inner(), |_, _| {
            is_empty = false;
            false
        })?;
        let next = progress.as_ref().and_then(|it| it.first_chunk()).copied();
        Ok(Self {
            is_complete: (is_empty || progress.is_some_and(|it| it.is_empty())).into(),
            writer: Mutex::new(next.map_or(0, u64::from_be_bytes)),
        })
    }

    /// Adds `changes` to `batch`, which must be written before the result is dropped.
    pub(super) fn add(
        &self,
        index: &dyn Index,
        changes: &ChunkChanges,
        batch: &mut Batch,
    ) -> Result<MutexGuard<'_, u64>, StoreError> {
        let writer = self.writer.lock();
        for (key, blocks) in &changes.0 {
            let row =
                index.get(&key.encode())?.map(|it| decode_value(&it).ok_or_else(unknown_format));
            let mut row = row.transpose()?.unwrap_or_default();
            blocks.iter().for_each(|(block, presence)| row.set(*block, *presence));
            key.write(&row, batch);
        }
        if !changes.0.is_empty() && self.is_complete.load(SeqCst) {
            batch.put(&PROGRESS_KEY, Vec::new());
        }
        Ok(writer)
    }
}

type RowMap = BTreeMap<RowKey, EpochBlocks>;

/// The part of `hashes` before `next`, and the rest.
fn split(hashes: HashRange, next: Option<u64>) -> Step<HashRange> {
    let last = next.map_or(hashes.last, |next| next - 1);
    (HashRange { last, ..hashes }, next.map(|first| HashRange { first, ..hashes }))
}

/// Reads the rows of whole chunks until it has `limit`. Also returns the hash of the next chunk.
fn read_rows(
    index: &dyn Index,
    hashes: HashRange,
    limit: usize,
) -> Result<(RowMap, Option<u64>), StoreError> {
    let start = |hash: u64| [&[CHUNK_ROW][..], &hash.to_be_bytes()].concat();
    let end = hashes.last.checked_add(1).map_or_else(|| vec![CHUNK_ROW + 1], start);
    let (mut rows, mut next, mut is_known) = (RowMap::new(), None, true);
    index.each(&start(hashes.first), &end, &mut |key, value| {
        match RowKey::decode(key).zip(decode_value(value)) {
            None => is_known = false,
            Some((key, _)) if rows.len() >= limit && is_next_chunk(&rows, key.hash) => {
                next = Some(key.hash);
            }
            Some((key, blocks)) => drop(rows.insert(key, blocks)),
        }
        is_known && next.is_none()
    })?;
    if is_known { Ok((rows, next)) } else { Err(unknown_format()) }
}

fn is_next_chunk(rows: &RowMap, hash: u64) -> bool {
    rows.last_key_value().is_some_and(|(last, _)| last.hash != hash)
}

/// The changes that make the rows of the first chunks in `hashes` agree with their blocks.
fn corrections(index: &dyn Index, hashes: HashRange) -> Result<Step<Batch>, StoreError> {
    let (mut wanted, mut next, mut count) = (RowMap::new(), None, 0);
    index::each_entry(index, Key::span(hashes).into_inner(), |key, entry| {
        if count >= STEP_BLOCK_ROWS && is_next_chunk(&wanted, key.hash) {
            next = Some(key.hash);
            return false;
        }
        wanted
            .entry(RowKey::of(key))
            .or_default()
            .set(key.id.block, Presence::of_row(Some(&entry)));
        count += 1;
        true
    })?;
    let (done, rest) = split(hashes, next);
    let (mut batch, (mut found, _)) = (Batch::default(), read_rows(index, done, usize::MAX)?);
    for (key, blocks) in wanted {
        if found.remove(&key) != Some(blocks) || index.get(&key.epoch_key())?.is_none() {
            key.write(&blocks, &mut batch);
        }
    }
    found.into_keys().for_each(|key| key.write(&EpochBlocks::default(), &mut batch));
    Ok((batch, rest))
}

impl EngineCore {
    /// The blocks in `hashes` with changes that the rows may lack. Call this before reading rows,
    /// because a checkpoint moves changes from memory to the index.
    fn keys_in_memory(&self, hashes: HashRange) -> BTreeSet<Key> {
        let mut keys = BTreeSet::new();
        if !Bug::ChunksOmitMemory.is_enabled() {
            for layer in self.state.lock().layers() {
                keys.extend(layer.blocks.range(Key::span(hashes)).map(|(key, _)| *key));
            }
        }
        keys
    }

    fn presence(&self, key: Key) -> Result<Presence, StoreError> {
        Ok(if self.version(key)? == BlockVersion::default() {
            Presence::Absent
        } else if !key.id.volume.is_epoch() || self.has_pages(key.id)? {
            Presence::Pages
        } else {
            Presence::Whiteout
        })
    }
}

/// As in a listing, the blocks of a range discard remain until its checkpoint. Such a discard only
/// affects a volume without snapshots, or a group that the server has left.
impl ChunkIndex for EngineCore {
    fn is_complete(&self) -> bool {
        self.chunk_rows.is_complete.load(SeqCst)
    }

    fn build_step(&self) -> Result<(), StoreError> {
        let mut first = self.chunk_rows.writer.lock();
        self.state.lock().check_running()?;
        let (mut batch, rest) =
            corrections(&*self.index, HashRange { first: *first, last: u64::MAX })?;
        batch.put(&PROGRESS_KEY, rest.map_or(Vec::new(), |it| it.first.to_be_bytes().to_vec()));
        self.index.write(batch).inspect_err(|error| self.fail(error))?;
        match rest {
            Some(rest) => *first = rest.first,
            None => self.chunk_rows.is_complete.store(true, SeqCst),
        }
        Ok(())
    }

    fn chunks(&self, hashes: HashRange) -> Result<Step<Vec<StoredChunk>>, StoreError> {
        let changed = self.keys_in_memory(hashes);
        let (mut rows, next) = read_rows(&*self.index, hashes, STEP_CHUNK_ROWS)?;
        let (done, rest) = split(hashes, next);
        for key in changed.range(Key::span(done)) {
            rows.entry(RowKey::of(*key)).or_default().set(key.id.block, self.presence(*key)?);
        }
        let mut chunks = Vec::<StoredChunk>::new();
        for (key, blocks) in rows.into_iter().filter(|(_, blocks)| blocks.stored.len() > 0) {
            let same = chunks.pop_if(|last| last.chunk == key.blocks());
            let mut chunk = same.unwrap_or_else(|| StoredChunk::new(key.blocks()));
            chunk.epochs.insert(key.epoch, blocks);
            chunks.push(chunk);
        }
        Ok((chunks, rest))
    }

    fn chunks_in(
        &self,
        hashes: HashRange,
        base: Volume,
        epochs: &EpochSet,
    ) -> Result<BTreeSet<u64>, StoreError> {
        let changed = self.keys_in_memory(hashes).into_iter().map(RowKey::of);
        let changed = changed.filter(|it| it.base == base && epochs.contains(it.epoch));
        let mut found: BTreeSet<u64> = changed.map(|it| it.hash).collect();
        for prefix in (hashes.first >> 56) as u8..=(hashes.last >> 56) as u8 {
            for (first, last) in epochs.ranges() {
                let end = [epoch_key(prefix, base, *last, u64::MAX), vec![0]].concat();
                self.index.each(&epoch_key(prefix, base, *first, 0), &end, &mut |key, _| {
                    let hash = key.last_chunk().copied().map(u64::from_be_bytes);
                    found.extend(hash.filter(|hash| hashes.contains(*hash)));
                    true
                })?;
            }
        }
        Ok(found)
    }

    fn correct(&self, hashes: HashRange) -> Result<Step<usize>, StoreError> {
        let _writer = self.chunk_rows.writer.lock();
        self.state.lock().check_running()?;
        let (batch, rest) = corrections(&*self.index, hashes)?;
        let count = batch.0.len() / 2;
        if count > 0 {
            self.index.write(batch).inspect_err(|error| self.fail(error))?;
        }
        Ok((count, rest))
    }
}
