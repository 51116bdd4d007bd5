//! Layers of changes in memory, stacked over a store's committed blocks. A layer holds dirty pages
//! by block, and wide discards as ranges.

use std::{cmp::Ordering, collections::BTreeMap};

use bytes::{Bytes, BytesMut};

use super::HashRange;
pub(crate) use super::pages::{PAGE_BYTES, PAGES, Page, Pages};
use crate::{
    disk::{BLOCK, CHUNK, PAGE, SECTOR},
    ids::{BlockId, BlockVersion, Volume, chunk_hash},
    protocol::{
        message::{BlockContent, Change, Discard, Write, checksum},
        mutation_codec::discarded_volume,
    },
};

const ALL_SECTORS: u8 = 0xff;
/// A change of at most this many pages of a block is small, and goes to the journal.
const SMALL_CHANGE_PAGES: u32 = 4;
/// A discard of more blocks than this is stored as one [`RangeDiscard`].
const RANGE_DISCARD_BLOCKS: u64 = 64;
/// The chunks of a wider discard, which covers more than 4 TiB, are found by a scan of the group.
const MAX_HASHED_CHUNKS: u64 = 1 << 16;

/// The sort key of a block. The chunk hash comes first, so that a group's blocks are adjacent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Key {
    pub(crate) hash: u64,
    pub(crate) id: BlockId,
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.hash.cmp(&other.hash).then_with(|| self.position().cmp(&other.position()))
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Key {
    /// The sort order within a chunk: volume, block and epoch. All epochs after the first share one
    /// volume number here, so that one seek finds the versions of a block.
    pub(crate) fn position(self) -> (u64, u64, u32) {
        let epoch = self.id.volume.epoch();
        (self.id.volume.0 - u64::from(epoch), self.id.block, epoch)
    }

    pub(crate) fn of(id: BlockId) -> Self {
        Self { hash: id.hash(), id }
    }

    /// The keys of a range of hashes.
    pub(crate) fn span(hashes: HashRange) -> std::ops::RangeInclusive<Self> {
        let min = BlockId::default();
        let max = BlockId { volume: Volume(u64::MAX), block: u64::MAX };
        Self { hash: hashes.first, id: min }..=Self { hash: hashes.last, id: max }
    }

    /// The first key after this block's chunk.
    pub(crate) fn next_chunk(self) -> Self {
        let block = (self.id.start() / CHUNK + 1).saturating_mul(CHUNK / BLOCK);
        Self { hash: self.hash, id: BlockId { block, ..self.id } }
    }
}

/// The changes of one block.
#[derive(Clone, Default)]
pub(crate) struct DirtyBlock {
    pub(crate) version: BlockVersion,
    /// The block was installed whole, so `version` overrides even a higher version below.
    pub(crate) replaced: bool,
    /// The block exists even if it has no pages.
    pub(crate) whiteout: bool,
    /// Bitmap of the pages whose content in lower layers is discarded.
    pub(crate) cleared: u16,
    /// Bitmap of the changed pages that are durable in the journal, but not checkpointed.
    pub(crate) journaled: u16,
    pub(crate) pages: Pages,
}

/// A discard of a wide range, limited to the chunks of one group.
#[derive(Clone, Copy)]
pub(crate) struct RangeDiscard {
    pub(crate) group: HashRange,
    /// `None` discards all volumes entirely.
    pub(crate) volume: Option<Volume>,
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) version: BlockVersion,
}

impl RangeDiscard {
    /// Bitmap of the block's discarded pages.
    pub(crate) fn covers(&self, key: Key) -> u16 {
        match self.volume {
            _ if !self.group.contains(key.hash) => 0,
            None => u16::MAX,
            Some(volume) if volume == key.id.volume => covered(key.id, self.first, self.last),
            Some(_) => 0,
        }
    }

    /// The hashes of the group's chunks in the range; `None` if there are too many to compute.
    pub(crate) fn chunk_hashes(&self) -> Option<impl Iterator<Item = u64>> {
        let volume = self.volume?;
        let first = self.first / CHUNK;
        let last = self.last / CHUNK;
        let hashes = (first..=last).map(move |chunk| chunk_hash(volume, chunk));
        (last - first < MAX_HASHED_CHUNKS).then(|| hashes.filter(|hash| self.group.contains(*hash)))
    }

    /// Whether the range overlaps the chunk that contains `id`.
    pub(crate) fn overlaps_chunk(&self, id: BlockId) -> bool {
        let chunk = id.start() / CHUNK;
        let is_in_range = (self.first / CHUNK..=self.last / CHUNK).contains(&chunk);
        self.volume.is_none_or(|volume| id.volume.base() == volume.base() && is_in_range)
    }
}

/// Bitmap of the block's pages in the page-aligned byte range `first..=last`.
fn covered(id: BlockId, first: u64, last: u64) -> u16 {
    let start = id.start();
    let end = start + (BLOCK - 1);
    if last < start || first > end {
        return 0;
    }
    let from = first.max(start) - start;
    let to = last.min(end) - start;
    let (from, to) = (from / PAGE, to / PAGE);
    let upto = |page: u64| -> u32 { (1_u32 << (page + 1)) - 1 };
    let mask = upto(to) & !(upto(from) >> 1);
    u16::try_from(mask).expect("a block has sixteen pages")
}

/// One layer of changes.
#[derive(Clone, Default)]
pub(crate) struct Layer {
    pub(crate) blocks: BTreeMap<Key, DirtyBlock>,
    pub(crate) range_discards: Vec<RangeDiscard>,
    /// The total size of the changed pages.
    pub(crate) bytes: u64,
}

/// The result of looking up a page in one or more layers.
pub(crate) enum Lookup {
    /// The page and its checksum.
    Whole(Bytes, u32),
    /// The page was discarded.
    Zero,
    /// The page has no good copy.
    Lost,
    /// The page comes from below, with these partial writes (newest first) applied.
    Below(Vec<(u8, Bytes)>),
}

impl Layer {
    pub(crate) fn is_empty(&self) -> bool {
        self.blocks.is_empty() && self.range_discards.is_empty()
    }

    pub(crate) fn apply(&mut self, group: HashRange, change: &Change, version: BlockVersion) {
        match change {
            Change::Write(write) => self.write(write, version),
            Change::Discard(discard) => self.discard(group, *discard, version),
        }
    }

    fn write(&mut self, write: &Write, version: BlockVersion) {
        let mut offset = write.offset;
        let mut body = write.body.clone();
        let mut sums = write.sums.iter().copied();
        while !body.is_empty() {
            let key = Key::of(BlockId::containing(write.volume, offset));
            let discarded = self.discarded(key);
            let dirty = self.blocks.entry(key).or_default();
            dirty.version = version;
            dirty.cleared |= discarded;
            if offset == key.id.start() && body.len() as u64 >= BLOCK {
                self.bytes += dirty.put_block(body.split_to(BLOCK as usize), &mut sums);
                offset = offset.wrapping_add(BLOCK);
                continue;
            }
            let end = key.id.start() + (BLOCK - 1);
            while !body.is_empty() && offset <= end {
                let within = usize::try_from(offset % PAGE).expect("less than a page");
                let part = body.split_to(body.len().min(PAGE_BYTES - within));
                let page = usize::try_from(offset % BLOCK / PAGE).expect("less than sixteen");
                offset = offset.wrapping_add(part.len() as u64);
                let sum = sums.next().unwrap_or_default();
                self.bytes += dirty.put(page, within, part, sum);
            }
        }
    }

    /// Bitmap of the block's pages that this layer's range discards cover.
    pub(crate) fn discarded(&self, key: Key) -> u16 {
        self.range_discards.iter().fold(0, |mask, discard| mask | discard.covers(key))
    }

    fn discard(&mut self, group: HashRange, discard: Discard, version: BlockVersion) {
        if discard.length == 0 {
            return;
        }
        let last = discard.offset + (discard.length - 1);
        let first_block = discard.offset / BLOCK;
        if last / BLOCK - first_block < RANGE_DISCARD_BLOCKS {
            for block in first_block..=last / BLOCK {
                let key = Key::of(BlockId { volume: discard.volume, block });
                if group.contains(key.hash) {
                    let mask = covered(key.id, discard.offset, last);
                    let discarded = self.discarded(key);
                    let dirty = self.blocks.entry(key).or_default();
                    // A new entry must inherit this layer's earlier range discards.
                    dirty.cleared |= discarded;
                    self.bytes -= dirty.clear(mask, version);
                }
            }
            return;
        }
        self.discard_range(RangeDiscard {
            group,
            volume: discarded_volume(&discard),
            first: discard.offset,
            last,
            version,
        });
    }

    /// Applies a range discard.
    pub(crate) fn discard_range(&mut self, discard: RangeDiscard) {
        for (key, dirty) in self.blocks.range_mut(Key::span(discard.group)) {
            let mask = discard.covers(*key);
            if mask != 0 {
                self.bytes -= dirty.clear(mask, discard.version);
            }
        }
        self.range_discards.push(discard);
    }

    /// Merges newer whole-page changes of a block into this layer.
    pub(crate) fn merge(&mut self, key: Key, newer: DirtyBlock) {
        let existing = self.blocks.entry(key).or_default();
        self.bytes -= existing.bytes();
        existing.supersede(newer);
        self.bytes += existing.bytes();
    }

    pub(crate) fn install(&mut self, key: Key, content: &BlockContent) {
        let dirty = self.blocks.entry(key).or_default();
        self.bytes -= dirty.clear(u16::MAX, content.version);
        dirty.version = content.version;
        dirty.replaced = true;
        dirty.whiteout = key.id.volume.is_epoch() && content.version != BlockVersion::default();
        let mut body = content.body.clone();
        let mut sums = content.sums.iter().copied();
        if content.pages == u16::MAX && body.len() as u64 == BLOCK {
            self.bytes += dirty.put_block(body, &mut sums);
            return;
        }
        for page in (0..PAGES).filter(|page| content.pages & (1 << page) != 0) {
            let bytes = body.split_to(PAGE_BYTES.min(body.len()));
            self.bytes += dirty.put(page, 0, bytes, sums.next().unwrap_or_default());
        }
        for page in (0..PAGES).filter(|page| content.lost & (1 << page) != 0) {
            dirty.pages.separate()[page] = Some(Page::Lost);
            self.bytes += PAGE;
        }
    }

    /// Whether this layer changes any page of the block.
    pub(crate) fn touches(&self, key: Key) -> bool {
        self.blocks.contains_key(&key) || self.discarded(key) != 0
    }

    /// Looks up a page in this layer.
    pub(crate) fn lookup(&self, key: Key, page: usize) -> Lookup {
        if let Some(dirty) = self.blocks.get(&key) {
            match dirty.pages.get(page) {
                Some(Page::Whole { bytes, sum }) => return Lookup::Whole(bytes, sum),
                Some(Page::Partial { mask, bytes }) => {
                    return Lookup::Below(vec![(mask, bytes.freeze())]);
                }
                Some(Page::Lost) => return Lookup::Lost,
                None if dirty.cleared & (1 << page) != 0 => return Lookup::Zero,
                None => {}
            }
        }
        if self.discarded(key) & (1 << page) != 0 {
            Lookup::Zero
        } else {
            Lookup::Below(Vec::new())
        }
    }

    /// The chunks that this layer changes.
    pub(crate) fn scope(&self) -> Vec<HashRange> {
        let chunks = self.blocks.keys().map(|key| HashRange { first: key.hash, last: key.hash });
        let mut scope: Vec<HashRange> =
            chunks.chain(self.range_discards.iter().map(|discard| discard.group)).collect();
        scope.dedup();
        scope
    }

    /// Whether the changes in `scope` should go to the journal: they contain only writes, and are
    /// all small or total at most `max_bytes`.
    pub(crate) fn is_light(&self, scope: &[HashRange], max_bytes: u64) -> bool {
        let overlaps =
            |discard: &RangeDiscard| scope.iter().any(|hashes| hashes.overlaps(discard.group));
        let (mut bytes, mut small) = (0, true);
        let mut blocks = scope.iter().flat_map(|hashes| self.blocks.range(Key::span(*hashes)));
        !self.range_discards.iter().any(overlaps)
            && blocks.all(|(_, dirty)| {
                (bytes, small) = (bytes + dirty.bytes(), small && dirty.is_small());
                small || dirty.is_journalable() && bytes <= max_bytes
            })
    }

    /// Moves the changes in `scope` to a new layer. The scope grows to the whole group of each
    /// overlapping range discard, so that a discard and later writes commit together.
    pub(crate) fn freeze(&mut self, scope: &[HashRange]) -> Self {
        let mut scope = scope.to_vec();
        let mut frozen = Self::default();
        self.range_discards.retain(|discard| {
            let touched = scope.iter().any(|hashes| hashes.overlaps(discard.group));
            if touched {
                scope.push(discard.group);
                frozen.range_discards.push(*discard);
            }
            !touched
        });
        for hashes in scope {
            for (key, dirty) in self.blocks.extract_if(Key::span(hashes), |_, _| true) {
                let bytes = dirty.bytes();
                self.bytes -= bytes;
                frozen.bytes += bytes;
                frozen.blocks.insert(key, dirty);
            }
        }
        frozen
    }

    /// Moves about `bytes` bytes of changes to a new layer, or everything if there are range
    /// discards.
    pub(crate) fn freeze_some(&mut self, bytes: u64) -> Self {
        if !self.range_discards.is_empty() {
            return self.freeze(&[HashRange::ALL]);
        }
        let mut frozen = Self::default();
        while frozen.bytes < bytes
            && let Some((key, dirty)) = self.blocks.pop_first()
        {
            self.bytes -= dirty.bytes();
            frozen.bytes += dirty.bytes();
            frozen.blocks.insert(key, dirty);
        }
        frozen
    }
}

impl DirtyBlock {
    /// Writes all pages, with the next ones of `sums`. Returns the bytes of memory added.
    fn put_block(&mut self, bytes: Bytes, sums: &mut impl Iterator<Item = u32>) -> u64 {
        let grown = BLOCK - self.bytes();
        self.pages =
            Pages::Block { bytes, sums: std::array::from_fn(|_| sums.next().unwrap_or_default()) };
        grown
    }

    /// Writes part of a page. Returns the bytes of memory added.
    fn put(&mut self, page: usize, within: usize, part: Bytes, sum: u32) -> u64 {
        let slot = &mut self.pages.separate()[page];
        let grown = if slot.is_none() { PAGE } else { 0 };
        if part.len() == PAGE_BYTES {
            *slot = Some(Page::Whole { bytes: part, sum });
            return grown;
        }
        let (mut mask, mut bytes) = match slot.take() {
            Some(Page::Whole { bytes, .. }) => (ALL_SECTORS, BytesMut::from(&bytes[..])),
            Some(Page::Partial { mask, bytes }) => (mask, bytes),
            Some(Page::Lost) => {
                *slot = Some(Page::Lost);
                return grown;
            }
            None => {
                let whole = self.cleared & (1 << page) != 0;
                (if whole { ALL_SECTORS } else { 0 }, BytesMut::zeroed(PAGE_BYTES))
            }
        };
        bytes[within..within + part.len()].copy_from_slice(&part);
        mask |= sectors(within, part.len());
        *slot = Some(if mask == ALL_SECTORS {
            let sum = checksum(&bytes);
            Page::Whole { bytes: bytes.freeze(), sum }
        } else {
            Page::Partial { mask, bytes }
        });
        grown
    }

    /// Discards pages. Returns the bytes of memory freed.
    fn clear(&mut self, mask: u16, version: BlockVersion) -> u64 {
        self.version = self.version.max(version);
        self.whiteout = false;
        self.cleared |= mask;
        self.journaled &= !mask;
        let before = self.bytes();
        self.pages.replace(mask, Pages::None);
        before - self.bytes()
    }

    fn supersede(&mut self, newer: Self) {
        if newer.replaced {
            *self = newer;
            return;
        }
        self.version = self.version.max(newer.version);
        self.whiteout &= newer.cleared == 0;
        self.cleared |= newer.cleared;
        let replaced = newer.cleared | newer.mask();
        self.journaled = self.journaled & !replaced | newer.journaled;
        self.pages.replace(replaced, newer.pages);
    }

    /// Whether the change can be journaled: it writes pages and discards none.
    fn is_journalable(&self) -> bool {
        !self.replaced && self.cleared == 0 && self.mask() != 0
    }

    /// Whether the change goes to the journal regardless of the size of its commit.
    pub(crate) fn is_small(&self) -> bool {
        self.is_journalable() && self.mask().count_ones() <= SMALL_CHANGE_PAGES
    }

    /// The total size of the changed pages.
    pub(crate) fn bytes(&self) -> u64 {
        u64::from(self.mask().count_ones()) * PAGE
    }

    /// Bitmap of the changed pages.
    pub(crate) fn mask(&self) -> u16 {
        self.pages.mask()
    }
}

/// Bitmap of the sectors in a part of a page.
fn sectors(within: usize, length: usize) -> u8 {
    let sector = usize::try_from(SECTOR).expect("a sector is small");
    (within / sector..(within + length) / sector).fold(0, |mask, sector| mask | (1 << sector))
}

/// Applies partial writes, given newest first, to a page.
pub(crate) fn apply_sectors(base: &mut [u8], parts: &[(u8, Bytes)]) {
    let sector = usize::try_from(SECTOR).expect("a sector is small");
    for (mask, bytes) in parts.iter().rev() {
        for index in (0..8).filter(|index| mask & (1 << index) != 0) {
            let range = index * sector..(index + 1) * sector;
            base[range.clone()].copy_from_slice(&bytes[range]);
        }
    }
}

/// Looks up a page in a stack of layers, given newest first.
pub(crate) fn lookup_layers(layers: &[&Layer], key: Key, page: usize) -> Lookup {
    let mut parts = Vec::new();
    for layer in layers {
        match layer.lookup(key, page) {
            Lookup::Below(mut more) => parts.append(&mut more),
            Lookup::Lost => return Lookup::Lost,
            found if parts.is_empty() => return found,
            found => {
                let mut bytes = match found {
                    Lookup::Whole(bytes, _) => BytesMut::from(&bytes[..]),
                    _ => BytesMut::zeroed(PAGE_BYTES),
                };
                apply_sectors(&mut bytes, &parts);
                let sum = checksum(&bytes);
                return Lookup::Whole(bytes.freeze(), sum);
            }
        }
    }
    Lookup::Below(parts)
}
