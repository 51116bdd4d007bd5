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
    store::overlay::{Dirty, Key, PAGES, Page},
};

/// The size of a header's fixed part.
pub(super) const FRONT: usize = 32;

/// Identifies a record by generation, number and the checksum of the previous header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Name {
    pub(super) filling: u64,
    pub(super) number: u64,
    pub(super) after: u32,
}

/// The fixed part of a header, not yet validated.
#[derive(Clone, Copy)]
pub(super) struct Front {
    pub(super) sum: u32,
    pub(super) length: usize,
    pub(super) name: Name,
    copied: usize,
}

impl Front {
    pub(super) fn decode(bytes: &[u8; FRONT]) -> Self {
        let mut fields = &bytes[..];
        let (sum, length) = (fields.get_u32_le(), fields.get_u32_le() as usize);
        let (filling, number) = (fields.get_u64_le(), fields.get_u64_le());
        let name = Name { filling, number, after: fields.get_u32_le() };
        Self { sum, length, name, copied: fields.get_u32_le() as usize }
    }

    /// The size of the header plus the copy that follows it.
    pub(super) fn extent(&self) -> usize {
        self.length + self.copied
    }
}

/// A header with a valid checksum.
pub(super) struct Head {
    pub(super) front: Front,
    pub(super) bytes: Bytes,
}

impl Head {
    /// Encodes the header for `blocks`. `copied` is the length of the previous header's copy.
    pub(super) fn new<'a>(
        name: Name,
        blocks: impl Iterator<Item = &'a (Key, Dirty)>,
        copied: usize,
    ) -> io::Result<Self> {
        let mut head = vec![0; 8];
        head.put_u64_le(name.filling);
        head.put_u64_le(name.number);
        head.put_u32_le(name.after);
        head.put_u32_le(u32::try_from(copied).map_err(io::Error::other)?);
        for (key, dirty) in blocks {
            head.put_u64_le(key.id.volume.0);
            head.put_u64_le(key.id.block);
            head.put_u64_le(dirty.version.chain.0);
            head.put_u64_le(dirty.version.order.0);
            head.put_u16_le(dirty.mask());
            for page in dirty.pages.iter().flatten() {
                let sum = if let Page::Whole { sum, .. } = page { Some(*sum) } else { None };
                head.put_u8(u8::from(sum.is_some()));
                head.put_u32_le(sum.unwrap_or_default());
            }
        }
        let length = head.len();
        head[4..8].copy_from_slice(&u32::try_from(length).map_err(io::Error::other)?.to_le_bytes());
        let sum = checksum(&head[4..]);
        head[..4].copy_from_slice(&sum.to_le_bytes());
        Ok(Self { front: Front { sum, length, name, copied }, bytes: head.into() })
    }

    /// Decodes the changes. `next` reads the record's next page, and returns `None` unless the page
    /// has the given checksum.
    pub(super) fn blocks(
        &self,
        mut next: impl FnMut(u32) -> Option<Bytes>,
    ) -> Option<Vec<(Key, Dirty)>> {
        let (mut rest, mut blocks) = (&self.bytes[FRONT..], Vec::new());
        while rest.has_remaining() {
            let mut number = || rest.try_get_u64_le().ok();
            let id = BlockId { volume: Volume(number()?), block: number()? };
            let version = BlockVersion { chain: ChainVersion(number()?), order: Order(number()?) };
            let noted = rest.try_get_u16_le().ok()?;
            let mut dirty = Dirty { version, noted, ..Dirty::default() };
            for page in (0..PAGES).filter(|page| noted & (1 << page) != 0) {
                let (there, sum) = (rest.try_get_u8().ok()?, rest.try_get_u32_le().ok()?);
                let found = if there == 0 { None } else { next(sum) };
                dirty.pages[page] =
                    Some(found.map_or(Page::Lost, |bytes| Page::Whole { bytes, sum }));
            }
            blocks.push((Key::of(id), dirty));
        }
        Some(blocks)
    }

    /// Splits a valid header off the start of `bytes`.
    pub(super) fn take(bytes: &mut Bytes) -> Option<Self> {
        let front = Front::decode(bytes.first_chunk()?);
        let sound = front.length >= FRONT && checksum(bytes.get(4..front.length)?) == front.sum;
        sound.then(|| Self { front, bytes: bytes.split_to(front.length) })
    }
}
