//! Reads frames, indexes and blocks from packs, or else from their spares. What is missing or not
//! authentic is reported as absent; only a failure of the storage is an error.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use world::buffer::Buffer;

use crate::{
    error::Result,
    format::{
        address,
        block::{BLOCK_BYTES, Decoder, PAGE_BYTES, pages_in},
        index::{Entry, Frame, Index, Location},
        key::{Content, Key},
        names::{Instance, PackId, PackObject},
    },
    repository::Repository,
};

/// The number of blocks that one step of a pipeline handles.
pub(crate) const BATCH_BLOCKS: usize = 16;
/// One request also reads a gap of up to this size between two frames.
const MAX_GAP_BYTES: u64 = 64 << 10;
const MAX_CONCURRENT_REQUESTS: usize = 8;

/// When the spare of a pack is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Spares {
    IfNeeded,
    Always,
}

/// Frames that were read.
#[derive(Default)]
pub(crate) struct Frames {
    plain: BTreeMap<Location, Vec<u8>>,
    failed: BTreeSet<(Location, Instance)>,
}

impl Frames {
    pub(crate) async fn read(
        repository: &Repository,
        mut wanted: Vec<(Location, Content)>,
        spares: Spares,
    ) -> Result<Self> {
        wanted.sort_by_key(|(at, _)| *at);
        let frames = Self::default().with(repository, wanted.clone(), Instance::Original).await?;
        wanted.retain(|(at, _)| {
            at.has_spare && (spares == Spares::Always || frames.get(*at).is_none())
        });
        frames.with(repository, wanted, Instance::Spare).await
    }

    async fn with(
        mut self,
        repository: &Repository,
        wanted: Vec<(Location, Content)>,
        instance: Instance,
    ) -> Result<Self> {
        if wanted.is_empty() {
            return Ok(self);
        }
        let locations: Vec<Location> = wanted.iter().map(|(at, _)| *at).collect();
        let sealed = fetch(repository, &locations, instance).await?;
        let key = Arc::clone(&repository.key);
        let open = move || {
            for (at, content) in wanted {
                let open = |it: &Bytes| key.cipher(at.pack).open(at.offset as usize, content, it);
                match sealed.get(&at).and_then(open) {
                    Some(plain) => drop(self.plain.insert(at, plain)),
                    None => drop(self.failed.insert((at, instance))),
                }
            }
            self
        };
        Ok(repository.world.blocking(open).await)
    }

    pub(crate) fn get(&self, at: Location) -> Option<&[u8]> {
        self.plain.get(&at).map(Vec::as_slice)
    }

    /// The objects that were asked for the frame in vain.
    fn faults(&self, at: Location) -> impl Iterator<Item = PackObject> {
        let failed = self.failed.range((at, Instance::Original)..=(at, Instance::Spare));
        failed.map(|(at, instance)| (at.pack, *instance))
    }

    /// The index at `at`, and the objects that do not have it intact.
    pub(crate) fn index(&self, at: Location) -> (Option<Index>, Vec<PackObject>) {
        let index = self.get(at).and_then(Index::decompress);
        let mut faults: Vec<PackObject> = self.faults(at).collect();
        if index.is_none() && faults.is_empty() {
            faults.push((at.pack, Instance::Original));
        }
        (index, faults)
    }
}

/// Some pages of a block that cannot be read.
#[derive(Clone, Copy)]
pub(crate) struct Lost {
    pub(crate) block: u16,
    pub(crate) pages: u16,
    /// A pack that is at fault.
    pub(crate) pack: PackId,
}

/// Blocks, one after another.
#[derive(Default)]
pub(crate) struct Blocks {
    /// Lost pages are zeros.
    pub(crate) bytes: Bytes,
    /// At most one for each block, in their order.
    pub(crate) lost: Vec<Lost>,
    /// The objects that are at fault for a block, also where a spare has stood in.
    pub(crate) faults: Vec<(u16, PackObject)>,
}

/// `frames` must be sorted.
async fn fetch(
    repository: &Repository,
    frames: &[Location],
    instance: Instance,
) -> Result<BTreeMap<Location, Bytes>> {
    let is_near = |one: &Location, next: &Location| {
        one.pack == next.pack && u64::from(next.offset) <= one.end() + MAX_GAP_BYTES
    };
    let requests: Vec<_> =
        frames.chunk_by(is_near).map(|run| fetch_run(repository, run, instance)).collect();
    let runs = stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS);
    Ok(runs.try_concat().await?.into_iter().collect())
}

async fn fetch_run(
    repository: &Repository,
    run: &[Location],
    instance: Instance,
) -> Result<Vec<(Location, Bytes)>> {
    let start = u64::from(run[0].offset);
    let end = run.iter().map(|frame| frame.end()).max().unwrap_or(start);
    let bytes = repository.store.get_range(&instance.name(run[0].pack), start..end).await?;
    let Some(bytes) = bytes else { return Ok(Vec::new()) };
    if bytes.is_empty() && run.len() > 1 {
        // One bad sector fails a whole request.
        let mut frames = Vec::new();
        for frame in run.chunks(1) {
            frames.extend(Box::pin(fetch_run(repository, frame, instance)).await?);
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

/// Returns what [`Frames::index`] does.
pub(crate) async fn read_index(
    repository: &Repository,
    chunk: u64,
    at: Location,
) -> Result<(Option<Index>, Vec<PackObject>)> {
    let wanted = vec![(at, Content::Index { chunk })];
    Ok(Frames::read(repository, wanted, Spares::IfNeeded).await?.index(at))
}

/// The place and the content of a frame of a block.
pub(crate) fn describe(chunk: u64, block: u16, frame: &Frame) -> (Location, Content) {
    (frame.location, Content::Pages { address: address(chunk, block), pages: frame.stored })
}

/// Reads blocks of one chunk. A block without an entry is zeros.
pub(crate) async fn read_blocks(
    repository: &Repository,
    chunk: u64,
    blocks: Vec<(u16, Option<Entry>)>,
    spares: Spares,
) -> Result<Blocks> {
    let mut wanted = Vec::new();
    for (block, entry) in &blocks {
        let frames = entry.iter().flat_map(|entry| &entry.frames);
        wanted.extend(frames.map(|frame| describe(chunk, *block, frame)));
    }
    let (frames, key) = (Frames::read(repository, wanted, spares).await?, repository.key.clone());
    let decode = move || {
        let (mut bytes, mut read) = (Buffer::new(blocks.len() * BLOCK_BYTES), Blocks::default());
        let mut decoder = Decoder::new();
        for ((block, entry), into) in blocks.iter().zip(bytes.chunks_mut(BLOCK_BYTES)) {
            clear(into, !entry.as_ref().map_or(0, Entry::pages));
            if let Some(entry) = entry {
                read.assemble(&key, &frames, &mut decoder, (*block, entry), into);
            }
        }
        Blocks { bytes: bytes.freeze(), ..read }
    };
    Ok(repository.world.blocking(decode).await)
}

fn clear(block: &mut [u8], pages: u16) {
    pages_in(pages).for_each(|page| block[page * PAGE_BYTES..][..PAGE_BYTES].fill(0));
}

impl Blocks {
    /// A frame is authentic by itself, so its pages are used also if another one is lost.
    fn assemble(
        &mut self,
        key: &Key,
        frames: &Frames,
        decoder: &mut Decoder,
        (block, entry): (u16, &Entry),
        into: &mut [u8],
    ) {
        let (mut lost, known_faults) = (None::<Lost>, self.faults.len());
        for &Frame { location, stored, used } in &entry.frames {
            self.faults.extend(frames.faults(location).map(|object| (block, object)));
            if frames.get(location).and_then(|it| decoder.decode(it, stored, used, into)).is_none()
            {
                lost.get_or_insert(Lost { block, pages: 0, pack: location.pack }).pages |= used;
            }
        }
        if lost.is_none() && key.fingerprint(into) != entry.fingerprint {
            let blame = |it: &Frame| Lost { block, pages: entry.pages(), pack: it.location.pack };
            lost = entry.frames.last().map(blame);
        }
        let Some(lost) = lost else { return };
        if self.faults.len() == known_faults {
            self.faults.push((block, (lost.pack, Instance::Original)));
        }
        clear(into, lost.pages);
        self.lost.push(lost);
    }
}
