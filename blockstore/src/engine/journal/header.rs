//! The head of a record of the journal, as bytes: which record it is, and what it says of blocks. Where it lies is not known here.
//!
//! ```text
//!  0 checksum of the rest u32 | 4 length u32 | 8 filling u64 | 16 number in the filling u64
//! 24 checksum of the head before u32 | 28 length of the copy of that head, which follows this one, u32
//! 32 for each block: volume, block, chain version, order u64; changed pages u16; for each of these: is there u8, checksum u32
//! ```
//! All little-endian.

use std::io;

use bytes::{Buf, BufMut, Bytes};

use crate::{
    ids::{BlockId, BlockVersion, ChainVersion, Order, Volume},
    protocol::message::checksum,
    store::overlay::{Dirty, Key, PAGES, Page},
};

/// Bytes in front of what a head says of blocks.
pub(super) const FRONT: usize = 32;

/// Which record of which filling, behind which head.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Name {
    pub(super) filling: u64,
    pub(super) number: u64,
    pub(super) after: u32,
}

/// What the first bytes of a head say, if it is one.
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

    /// Bytes of the head and of the copy behind it.
    pub(super) fn extent(&self) -> usize {
        self.length + self.copied
    }
}

/// A head that has passed its checksum.
pub(super) struct Head {
    pub(super) front: Front,
    pub(super) bytes: Bytes,
}

impl Head {
    /// That of a record with these changes, which is to be followed by a copy of so many bytes.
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

    /// The changes that it tells of. `next` gives one page of the record after the other, if it has the checksum.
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

    /// Takes a head off the beginning of `bytes`, if there is a sound one.
    pub(super) fn take(bytes: &mut Bytes) -> Option<Self> {
        let front = Front::decode(bytes.first_chunk()?);
        let sound = front.length >= FRONT && checksum(bytes.get(4..front.length)?) == front.sum;
        sound.then(|| Self { front, bytes: bytes.split_to(front.length) })
    }
}
