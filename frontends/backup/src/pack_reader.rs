//! Reads frames, indexes and blocks from packs. What is missing or not authentic is reported as
//! absent; only a failure of the storage is an error.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use world::buffer::Buffer;

use crate::{
    error::Result,
    format::{
        address,
        block::{BLOCK_BYTES, Decoder, PAGE_BYTES, pages_in},
        index::{Entry, Index, Location},
        key::{Content, Key},
        names::PackId,
    },
    repository::Repository,
};

/// The number of blocks that one step of a pipeline handles.
pub(crate) const BATCH_BLOCKS: usize = 16;
/// One request also reads a gap of up to this size between two frames.
const MAX_GAP_BYTES: u64 = 64 << 10;
const MAX_CONCURRENT_REQUESTS: usize = 8;

/// Frames as they are stored.
pub(crate) struct Fetched(BTreeMap<Location, Bytes>);

impl Fetched {
    pub(crate) fn open(&self, key: &Key, at: Location, content: Content) -> Option<Vec<u8>> {
        key.cipher(at.pack).open(at.offset as usize, content, self.0.get(&at)?)
    }

    pub(crate) fn index(&self, key: &Key, chunk: u64, at: Location) -> Option<Index> {
        Index::decompress(&self.open(key, at, Content::Index { chunk })?)
    }
}

/// Blocks, one after another.
pub(crate) struct Blocks {
    pub(crate) bytes: Bytes,
    /// The blocks that could not be read, each with a pack that is at fault. Their bytes are invalid.
    pub(crate) damaged: Vec<(u16, PackId)>,
}

pub(crate) async fn fetch(repository: &Repository, mut frames: Vec<Location>) -> Result<Fetched> {
    frames.sort();
    let is_near = |one: &Location, next: &Location| {
        one.pack == next.pack && u64::from(next.offset) <= one.end() + MAX_GAP_BYTES
    };
    let requests: Vec<_> = frames.chunk_by(is_near).map(|run| fetch_run(repository, run)).collect();
    let runs = stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS);
    Ok(Fetched(runs.try_concat().await?.into_iter().collect()))
}

async fn fetch_run(repository: &Repository, run: &[Location]) -> Result<Vec<(Location, Bytes)>> {
    let start = u64::from(run[0].offset);
    let end = run.iter().map(|frame| frame.end()).max().unwrap_or(start);
    let bytes = repository.store.get_range(&run[0].pack.to_string(), start..end).await?;
    let Some(bytes) = bytes else { return Ok(Vec::new()) };
    if bytes.is_empty() && run.len() > 1 {
        // One bad sector fails a whole request.
        let mut frames = Vec::new();
        for frame in run.chunks(1) {
            frames.extend(Box::pin(fetch_run(repository, frame)).await?);
        }
        return Ok(frames);
    }
    let part = |frame: &Location| {
        let range: Range<usize> =
            (u64::from(frame.offset) - start) as usize..(frame.end() - start) as usize;
        (range.end <= bytes.len()).then(|| (*frame, bytes.slice(range)))
    };
    Ok(run.iter().filter_map(part).collect())
}

pub(crate) async fn read_index(
    repository: &Repository,
    chunk: u64,
    at: Location,
) -> Result<Option<Index>> {
    Ok(fetch(repository, vec![at]).await?.index(&repository.key, chunk, at))
}

/// Reads blocks of one chunk. A block without an entry is zeros.
pub(crate) async fn read_blocks(
    repository: &Repository,
    chunk: u64,
    blocks: Vec<(u16, Option<Entry>)>,
) -> Result<Blocks> {
    let frames = blocks.iter().flat_map(|(_, entry)| entry).flat_map(|entry| &entry.frames);
    let frames: Vec<Location> = frames.map(|frame| frame.location).collect();
    let (fetched, key) = (fetch(repository, frames).await?, Arc::clone(&repository.key));
    let decode = move || {
        let (mut bytes, mut damaged) = (Buffer::new(blocks.len() * BLOCK_BYTES), Vec::new());
        let mut decoder = Decoder::new();
        for ((block, entry), into) in blocks.iter().zip(bytes.chunks_mut(BLOCK_BYTES)) {
            for page in pages_in(!entry.as_ref().map_or(0, Entry::pages)) {
                into[page * PAGE_BYTES..][..PAGE_BYTES].fill(0);
            }
            let Some(entry) = entry else { continue };
            let at = address(chunk, *block);
            if let Err(pack) = assemble(&key, &fetched, &mut decoder, at, entry, into) {
                damaged.push((*block, pack));
            }
        }
        Blocks { bytes: bytes.freeze(), damaged }
    };
    Ok(repository.world.blocking(decode).await)
}

fn assemble(
    key: &Key,
    fetched: &Fetched,
    decoder: &mut Decoder,
    address: u64,
    entry: &Entry,
    block: &mut [u8],
) -> Result<(), PackId> {
    for frame in &entry.frames {
        let plain =
            fetched.open(key, frame.location, Content::Pages { address, pages: frame.stored });
        plain
            .and_then(|plain| decoder.decode(&plain, frame.stored, frame.used, block))
            .ok_or(frame.location.pack)?;
    }
    match entry.frames.last() {
        Some(frame) if key.fingerprint(block) != entry.fingerprint => Err(frame.location.pack),
        _ => Ok(()),
    }
}
