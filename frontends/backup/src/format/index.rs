//! The index of a chunk, which says where each of its blocks is stored.

use std::collections::BTreeMap;

use bytes::Buf as _;

use super::{
    BLOCKS_PER_CHUNK, compress,
    key::{Fingerprint, TAG_BYTES},
    names::PackId,
};

/// Limit on a decompressed index, and on any frame in a pack.
const MAX_BYTES: usize = 1 << 20;
/// The size of the field for the length of a frame.
const LENGTH_BYTES: usize = 3;

/// The place of a frame.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Location {
    pub(crate) pack: PackId,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    /// The pack is stored twice.
    pub(crate) has_spare: bool,
}

impl Location {
    pub(crate) fn end(self) -> u64 {
        u64::from(self.offset) + u64::from(self.length)
    }

    pub(super) fn encode(self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.pack.0);
        into.extend_from_slice(&self.offset.to_le_bytes());
        into.extend_from_slice(&self.length.to_le_bytes()[..LENGTH_BYTES]);
        into.push(self.has_spare.into());
    }

    pub(super) fn decode(from: &mut &[u8]) -> Option<Self> {
        let location = Self {
            pack: PackId(take_array(from)?),
            offset: from.try_get_u32_le().ok()?,
            length: from.try_get_uint_le(LENGTH_BYTES).ok()? as u32,
            has_spare: from.try_get_u8().ok().filter(|spares| *spares <= 1)? == 1,
        };
        (TAG_BYTES..=MAX_BYTES).contains(&(location.length as usize)).then_some(location)
    }
}

/// A frame that supplies pages of a block.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Frame {
    pub(crate) location: Location,
    /// The pages in the frame.
    pub(crate) stored: u16,
    /// Those of them that have not changed since.
    pub(crate) used: u16,
}

/// A block that is not all zeros.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Entry {
    pub(crate) fingerprint: Fingerprint,
    /// No two use the same page.
    pub(crate) frames: Vec<Frame>,
}

impl Entry {
    /// The pages that are not all zeros.
    pub(crate) fn pages(&self) -> u16 {
        self.frames.iter().fold(0, |mask, frame| mask | frame.used)
    }
}

/// The entries of a chunk, by the number of the block within the chunk.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Index(pub(crate) BTreeMap<u16, Entry>);

impl Index {
    pub(crate) fn page_count(&self) -> u16 {
        self.0.values().map(|entry| entry.pages().count_ones() as u16).sum()
    }

    pub(crate) fn frames(&self) -> impl Iterator<Item = &Frame> {
        self.0.values().flat_map(|entry| &entry.frames)
    }

    pub(crate) fn compress(&self) -> Vec<u8> {
        compress(&self.encode())
    }

    pub(crate) fn decompress(bytes: &[u8]) -> Option<Self> {
        Self::decode(&zstd::bulk::decompress(bytes, MAX_BYTES).ok()?)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (block, Entry { fingerprint, frames }) in &self.0 {
            bytes.extend_from_slice(&block.to_le_bytes());
            bytes.extend_from_slice(fingerprint);
            bytes.push(frames.len() as u8);
            for Frame { location, stored, used } in frames {
                location.encode(&mut bytes);
                bytes.extend_from_slice(&stored.to_le_bytes());
                bytes.extend_from_slice(&used.to_le_bytes());
            }
        }
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut from, mut entries, mut next) = (bytes, Vec::new(), 0);
        while !from.is_empty() {
            let block = from
                .try_get_u16_le()
                .ok()
                .filter(|block| (next..BLOCKS_PER_CHUNK).contains(block))?;
            next = block + 1;
            entries.push((block, decode_entry(&mut from)?));
        }
        Some(Self(entries.into_iter().collect()))
    }
}

fn take_array<const N: usize>(from: &mut &[u8]) -> Option<[u8; N]> {
    from.split_off(..N)?.try_into().ok()
}

fn decode_entry(from: &mut &[u8]) -> Option<Entry> {
    let fingerprint = take_array(from)?;
    let count = from.try_get_u8().ok().filter(|count| *count > 0)?;
    let mut entry = Entry { fingerprint, frames: Vec::with_capacity(count.into()) };
    for _ in 0..count {
        let frame = Frame {
            location: Location::decode(from)?,
            stored: from.try_get_u16_le().ok()?,
            used: from.try_get_u16_le().ok()?,
        };
        if frame.used == 0 || frame.used & (!frame.stored | entry.pages()) != 0 {
            return None;
        }
        entry.frames.push(frame);
    }
    Some(entry)
}
