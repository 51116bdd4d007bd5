//! The encoding of the index's keys and values. Decoders return `None` for unknown formats.

use super::journal::Generation;
use crate::{
    ids::{BlockId, BlockVersion, ChainVersion, Order, Volume},
    store::overlay::{Key, PAGES},
};

const BLOCK_ROW: u8 = b'b';
const UNIT_ROW: u8 = b'a';
/// The key of the row with the first journal generation that is not checkpointed.
pub(crate) const GENERATION_KEY: [u8; 1] = *b"j";
const KEY_LENGTH: usize = 25;
const ENTRY_LENGTH: usize = 1 + 8 + 16 + 2 + 4 * PAGES;
/// The first byte of a block row. Independent of the data directory's version.
const ENTRY_FORMAT: u8 = 2;

/// Slots per unit. Extent files grow by one unit, and each unit has one bitmap row.
pub(crate) const UNIT_SLOTS: u64 = 256;
/// The units from this one on lie beside the index, and hold metadata.
pub(super) const FIRST_METADATA_UNIT: u32 = 1 << 31;

/// A 64 KiB slot, numbered across all extent files.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct Slot(pub(crate) u64);

/// The row of a block.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Entry {
    /// The slot that stores the block, or [`Slot::NONE`].
    pub(crate) slot: Slot,
    pub(crate) version: BlockVersion,
    /// Bitmap of the stored pages. The others read as zeros.
    pub(crate) valid: u16,
    pub(crate) sums: [u32; PAGES],
}

impl Slot {
    /// The slot of a whiteout, which has no pages.
    pub(crate) const NONE: Self = Self(u64::MAX);
}

/// The key of a block's row. It ends with the epoch, unless that is the first.
pub(crate) struct RowKey([u8; KEY_LENGTH + 4], usize);

impl std::ops::Deref for RowKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0[..self.1]
    }
}

/// The key of a block's row.
pub(crate) fn block_key(of: Key) -> RowKey {
    let (volume, block, epoch) = of.position();
    let mut bytes = [BLOCK_ROW; KEY_LENGTH + 4];
    bytes[1..9].copy_from_slice(&of.hash.to_be_bytes());
    bytes[9..17].copy_from_slice(&volume.to_be_bytes());
    bytes[17..KEY_LENGTH].copy_from_slice(&block.to_be_bytes());
    bytes[KEY_LENGTH..].copy_from_slice(&epoch.to_be_bytes());
    RowKey(bytes, if epoch == 0 { KEY_LENGTH } else { bytes.len() })
}

/// Decodes the key of a block row.
pub(crate) fn key_of(bytes: &[u8]) -> Option<Key> {
    let hash = u64::from_be_bytes(bytes.get(1..9)?.try_into().ok()?);
    let volume = u64::from_be_bytes(bytes.get(9..17)?.try_into().ok()?);
    let block = u64::from_be_bytes(bytes.get(17..KEY_LENGTH)?.try_into().ok()?);
    let epoch = match &bytes[KEY_LENGTH..] {
        [] => 0,
        epoch => u32::from_be_bytes(epoch.try_into().ok()?),
    };
    Some(Key { hash, id: BlockId { volume: Volume(volume | u64::from(epoch)), block } })
}

/// The key of the bitmap row of a unit.
pub(crate) fn unit_key(unit: u32) -> [u8; 5] {
    let mut bytes = [UNIT_ROW; 5];
    bytes[1..].copy_from_slice(&unit.to_be_bytes());
    bytes
}

/// Decodes a bitmap row into its unit and bitmap.
pub(crate) fn unit_of(key: &[u8], value: &[u8]) -> Option<(u32, [u64; 4])> {
    let [UNIT_ROW, rest @ ..] = key else { return None };
    let unit = u32::from_be_bytes(rest.try_into().ok()?);
    let value: &[u8; 32] = value.try_into().ok()?;
    let mut bits = [0; 4];
    for (word, bytes) in bits.iter_mut().zip(value.as_chunks::<8>().0) {
        *word = u64::from_le_bytes(*bytes);
    }
    Some((unit, bits))
}

/// The value of a bitmap row.
pub(crate) fn unit_value(bits: &[u64; 4]) -> [u8; 32] {
    let mut value = [0; 32];
    for (bytes, word) in value.as_chunks_mut::<8>().0.iter_mut().zip(bits) {
        *bytes = word.to_le_bytes();
    }
    value
}

/// The value of the row of [`GENERATION_KEY`].
pub(crate) fn generation_value(generation: Generation) -> [u8; 12] {
    let mut value = [0; 12];
    value[..8].copy_from_slice(&generation.number.to_le_bytes());
    value[8..].copy_from_slice(&generation.previous_sum.to_le_bytes());
    value
}

/// Decodes [`generation_value`].
pub(crate) fn generation_of(value: &[u8]) -> Option<Generation> {
    let (number, previous_sum) = value.split_first_chunk()?;
    let previous_sum = u32::from_le_bytes(previous_sum.try_into().ok()?);
    Some(Generation { number: u64::from_le_bytes(*number), previous_sum })
}

impl Entry {
    /// The value of the row.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(ENTRY_LENGTH);
        value.push(ENTRY_FORMAT);
        value.extend(self.slot.0.to_le_bytes());
        value.extend(self.version.chain.0.to_le_bytes());
        value.extend(self.version.order.0.to_le_bytes());
        value.extend(self.valid.to_le_bytes());
        for sum in self.sums {
            value.extend(sum.to_le_bytes());
        }
        value
    }

    /// Decodes [`Entry::encode`].
    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        if value.len() != ENTRY_LENGTH || value[0] != ENTRY_FORMAT {
            return None;
        }
        let number = |at: usize| Some(u64::from_le_bytes(value.get(at..at + 8)?.try_into().ok()?));
        let short = |at: usize| Some(u16::from_le_bytes(value.get(at..at + 2)?.try_into().ok()?));
        let mut sums = [0; PAGES];
        for (sum, bytes) in sums.iter_mut().zip(value[27..].as_chunks::<4>().0) {
            *sum = u32::from_le_bytes(*bytes);
        }
        Some(Self {
            slot: Slot(number(1)?),
            version: BlockVersion { chain: ChainVersion(number(9)?), order: Order(number(17)?) },
            valid: short(25)?,
            sums,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_round_trip() {
        let mut entry = Entry { slot: Slot(77), valid: 0x8001, ..Entry::default() };
        entry.version = BlockVersion { chain: ChainVersion(3), order: Order(9) };
        entry.sums[15] = 5;
        assert_eq!(Entry::decode(&entry.encode()), Some(entry));
        assert_eq!(Entry::decode(&[1; 20]), None);
        let of = Key::of(BlockId { volume: Volume(1), block: 12345 });
        assert_eq!(key_of(&block_key(of)), Some(of));
        let bits = [1, 2, 3, u64::MAX];
        assert_eq!(unit_of(&unit_key(6), &unit_value(&bits)), Some((6, bits)));
        let generation = Generation { number: 1 << 40, previous_sum: 7 };
        assert_eq!(generation_of(&generation_value(generation)), Some(generation));
        assert_eq!(generation_of(&[0; 8]), None);
    }

    #[test]
    fn encoded_keys_keep_their_order() {
        let key = |n: u64| {
            let epoch = [0, 300, 1, 0, 7][n as usize % 5];
            Key::of(BlockId { volume: Volume(1).in_epoch(epoch), block: n / 3 })
        };
        for pair in (0..5000).map(key).collect::<Vec<_>>().windows(2) {
            assert_eq!(pair[0].cmp(&pair[1]), block_key(pair[0]).cmp(&block_key(pair[1])));
            assert_eq!(key_of(&block_key(pair[0])), Some(pair[0]));
        }
    }
}
