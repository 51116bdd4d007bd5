//! The encoding of a journal record's header, which identifies the record and describes its
//! changes.
//!
//! All integers are little-endian.
//!
//! ```text
//!  0  u32  checksum of the rest of the header
//!  4  u32  length of the header
//!  8  u64  generation
//! 16  u64  number of the record within the generation
//! 24  u32  checksum of the previous header
//! 28  u32  length of the copy of the previous header, which follows this one
//! 32  for each block:
//!       u64 volume, u64 block, u64 chain version, u64 order, u16 bitmap of changed pages
//!       for each changed page: u8 present (0 if lost), u32 checksum
//! ```

use std::io;

use bytes::{Buf, BufMut, Bytes};

use crate::{
    ids::{BlockId, BlockVersion, ChainVersion, Order, Volume},
    protocol::message::checksum,
    store::overlay::{DirtyBlock, Key, PAGES, Page},
};

/// The size of a header's fixed part.
pub(crate) const FIXED_BYTES: usize = 32;

/// Identifies a record by generation, number and the checksum of the previous header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RecordId {
    pub(crate) generation: u64,
    pub(crate) number: u64,
    pub(crate) previous_sum: u32,
}

/// The fixed part of a header, not yet validated.
#[derive(Clone, Copy)]
pub(crate) struct FixedHeader {
    pub(crate) sum: u32,
    pub(crate) length: usize,
    pub(crate) id: RecordId,
    copied: usize,
}

impl FixedHeader {
    pub(crate) fn decode(bytes: &[u8; FIXED_BYTES]) -> Self {
        let mut fields = &bytes[..];
        let (sum, length) = (fields.get_u32_le(), fields.get_u32_le() as usize);
        let (generation, number) = (fields.get_u64_le(), fields.get_u64_le());
        let id = RecordId { generation, number, previous_sum: fields.get_u32_le() };
        Self { sum, length, id, copied: fields.get_u32_le() as usize }
    }

    /// The size of the header plus the copy that follows it.
    pub(crate) fn total_length(&self) -> usize {
        self.length + self.copied
    }
}

/// A header with a valid checksum.
pub(crate) struct Header {
    pub(crate) fixed: FixedHeader,
    pub(crate) bytes: Bytes,
}

impl Header {
    /// Encodes the header for `blocks`. `copied` is the length of the previous header's copy.
    pub(crate) fn new<'a>(
        id: RecordId,
        blocks: impl Iterator<Item = &'a (Key, DirtyBlock)>,
        copied: usize,
    ) -> io::Result<Self> {
        let mut header = vec![0; 8];
        header.put_u64_le(id.generation);
        header.put_u64_le(id.number);
        header.put_u32_le(id.previous_sum);
        header.put_u32_le(u32::try_from(copied).map_err(io::Error::other)?);
        for (key, dirty) in blocks {
            header.put_u64_le(key.id.volume.0);
            header.put_u64_le(key.id.block);
            header.put_u64_le(dirty.version.chain.0);
            header.put_u64_le(dirty.version.order.0);
            header.put_u16_le(dirty.mask());
            for page in dirty.pages.changed() {
                let sum = if let Page::Whole { sum, .. } = page { Some(sum) } else { None };
                header.put_u8(u8::from(sum.is_some()));
                header.put_u32_le(sum.unwrap_or_default());
            }
        }
        let length = header.len();
        header[4..8]
            .copy_from_slice(&u32::try_from(length).map_err(io::Error::other)?.to_le_bytes());
        let sum = checksum(&header[4..]);
        header[..4].copy_from_slice(&sum.to_le_bytes());
        Ok(Self { fixed: FixedHeader { sum, length, id, copied }, bytes: header.into() })
    }

    /// Decodes the changes. `next` reads the record's next page, and returns `None` unless the page
    /// has the given checksum.
    pub(crate) fn blocks(
        &self,
        mut next: impl FnMut(u32) -> Option<Bytes>,
    ) -> Option<Vec<(Key, DirtyBlock)>> {
        let (mut rest, mut blocks) = (&self.bytes[FIXED_BYTES..], Vec::new());
        while rest.has_remaining() {
            let mut number = || rest.try_get_u64_le().ok();
            let id = BlockId { volume: Volume(number()?), block: number()? };
            let version = BlockVersion { chain: ChainVersion(number()?), order: Order(number()?) };
            let journaled = rest.try_get_u16_le().ok()?;
            let mut dirty = DirtyBlock { version, journaled, ..DirtyBlock::default() };
            for page in (0..PAGES).filter(|page| journaled & (1 << page) != 0) {
                let (present, sum) = (rest.try_get_u8().ok()?, rest.try_get_u32_le().ok()?);
                let found = if present == 0 { None } else { next(sum) };
                dirty.pages.separate()[page] =
                    Some(found.map_or(Page::Lost, |bytes| Page::Whole { bytes, sum }));
            }
            blocks.push((Key::of(id), dirty));
        }
        Some(blocks)
    }

    /// Splits a valid header off the start of `bytes`.
    pub(crate) fn take(bytes: &mut Bytes) -> Option<Self> {
        let fixed = FixedHeader::decode(bytes.first_chunk()?);
        let valid =
            fixed.length >= FIXED_BYTES && checksum(bytes.get(4..fixed.length)?) == fixed.sum;
        valid.then(|| Self { fixed, bytes: bytes.split_to(fixed.length) })
    }
}
