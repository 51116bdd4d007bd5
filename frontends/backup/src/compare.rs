//! Finds the blocks in which a disk differs from a backup, by reading the disk. Of the backup, only
//! the indexes are read.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use blockstore::{BLOCK, CHUNK, Offset, VirtualDisk};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::{
    block_set::BlockSet,
    bug::Bug,
    error::{Error, Result},
    format::{
        BLOCKS_PER_CHUNK, address,
        block::{BLOCK_BYTES, nonzero_pages},
        index::Index,
    },
    image::Image,
    meter::{Meter, Step},
    pack_reader::BATCH_BLOCKS,
    repository::{Backup, Repository},
    task,
};

const MAX_CONCURRENT_CHUNKS: usize = 4;
const MAX_CONCURRENT_BATCHES: usize = 8;

/// A disk to compare with a backup.
pub struct Candidate {
    /// The disk.
    pub disk: Arc<dyn VirtualDisk>,
    /// The ranges that it stores, ascending and disjoint. All others are zeros.
    pub stored: Vec<Range<u64>>,
    /// Whether the block at an offset need only be readable, because a restore has converted it.
    pub is_converted: fn(u64) -> bool,
}

struct Comparison {
    image: Image,
    candidate: Candidate,
    meter: Meter,
}

/// The ascending ranges in which `candidate` is unreadable, or differs from `backup`. They include
/// the chunks whose indexes are damaged.
///
/// # Errors
/// If the disk or the storage fails, or the backup's manifest cannot be read.
#[world::compile_once]
pub async fn differences(
    repository: &Repository,
    backup: &Backup,
    candidate: Candidate,
    meter: &Meter,
) -> Result<Vec<Range<u64>>> {
    let image = Image::open(repository, backup).await?;
    let touched = |range: &Range<u64>| range.start / CHUNK..range.end.div_ceil(CHUNK);
    let mut chunks: BTreeSet<u64> = candidate.stored.iter().flat_map(touched).collect();
    chunks.extend(image.manifest().table.chunks.iter().map(|row| row.number));
    meter.progress.begin(Step::Copy, candidate.stored.iter().map(|it| it.end - it.start).sum());
    let comparison = Arc::new(Comparison { image, candidate, meter: meter.clone() });
    let world = repository.world.clone();
    let compare = move |chunk| task::spawn(&world, Arc::clone(&comparison).compare_chunk(chunk));
    let mut results = stream::iter(chunks).map(compare).buffered(MAX_CONCURRENT_CHUNKS).boxed();
    let mut ranges: Vec<Range<u64>> = Vec::new();
    while let Some((chunk, blocks)) = results.try_next().await? {
        for start in blocks.iter().map(|block| address(chunk, block)) {
            let end = start.saturating_add(BLOCK);
            match ranges.last_mut() {
                Some(last) if last.end == start => last.end = end,
                _ => ranges.push(start..end),
            }
        }
    }
    Ok(ranges)
}

impl Comparison {
    async fn compare_chunk(self: Arc<Self>, chunk: u64) -> Result<(u64, BlockSet)> {
        let stored = BlockSet::of_sorted(chunk, &self.candidate.stored);
        let index = match self.image.index(chunk).await {
            Err(Error::Damaged(_)) => return Ok((chunk, BlockSet::Full)),
            index => index?,
        };
        let blocks: Vec<u16> = stored.iter().collect();
        let runs = blocks.chunk_by(|one, next| one + 1 == *next);
        let batches = runs.flat_map(|run| run.chunks(BATCH_BLOCKS));
        let batches: Vec<Range<u16>> = batches.map(|it| it[0]..it[0] + it.len() as u16).collect();
        let (this, shared) = (Arc::clone(&self), Arc::clone(&index));
        let compare = move |blocks| {
            let work = Arc::clone(&this).compare_batch(chunk, blocks, Arc::clone(&shared));
            task::spawn(&this.image.repository.world, work)
        };
        let batches = stream::iter(batches).map(compare).buffer_unordered(MAX_CONCURRENT_BATCHES);
        let differing: Vec<u16> = batches.boxed().try_concat().await?;
        let absent =
            (0..BLOCKS_PER_CHUNK).filter(|it| index.0.contains_key(it) && !stored.contains(*it));
        Ok((chunk, absent.chain(differing).collect()))
    }

    async fn compare_batch(
        self: Arc<Self>,
        chunk: u64,
        blocks: Range<u16>,
        index: Arc<Index>,
    ) -> Result<Vec<u16>> {
        let (start, length) = (address(chunk, blocks.start), blocks.len() as u64 * BLOCK);
        let read = self.candidate.disk.read(Offset(start), length).await;
        self.meter.progress.advance(length);
        let bytes = match read {
            _ if Bug::StoredBlocksTrusted.is_enabled() => return Ok(Vec::new()),
            Ok(bytes) if bytes.len() as u64 == length => bytes,
            Ok(_) | Err(blockstore::Error::Damaged { .. }) => return Ok(blocks.collect()),
            Err(error) => return Err(Error::Volume(Box::new(error))),
        };
        let world = self.image.repository.world.clone();
        let differs = move |(block, bytes): &(u16, &[u8])| match index.0.get(block) {
            _ if (self.candidate.is_converted)(address(chunk, *block)) => false,
            Some(entry) => self.image.repository.key.fingerprint(bytes) != entry.fingerprint,
            None => nonzero_pages(bytes) != 0,
        };
        let compare = move || {
            blocks.zip(bytes.chunks(BLOCK_BYTES)).filter(differs).map(|(block, _)| block).collect()
        };
        Ok(world.blocking(compare).await)
    }
}
