//! The superblock: marks a volume as formatted, and holds its format version and hash key.
//!
//! `mkfs` writes it last. Afterwards only the format and the feature bits change, each time by one
//! atomic write of the first sector.

use blockstore::{PAGE, SECTOR};
use crc_fast::{CrcAlgorithm::Crc32Iscsi, checksum};

use super::{
    Damaged,
    bytes::{get_i64, get_u32, get_u64, get_u128, put_i64, put_u32, put_u64, put_u128},
    features::Features,
    geometry::{JOURNAL_SLOTS, MAX_JOURNAL_SLOTS},
    hash::HashKey,
    inode::Timestamp,
};

const MAGIC: u64 = u64::from_le_bytes(*b"PLUMERIA");
/// The format of a volume that uses no feature. Version 4 programs accept only this one.
pub const FORMAT: u32 = 1;
/// The format of a volume with feature bits.
pub const FORMAT_WITH_FEATURES: u32 = 2;

// Byte offsets within the page.
const VERSION: usize = 8;
const SLOTS: usize = 12;
const VOLUME: usize = 16;
const KEY: usize = 32;
const BIRTH: usize = 48;
const IGNORABLE: usize = 64;
const READ_ONLY: usize = 72;
const INCOMPATIBLE: usize = 80;
const CRC: usize = 508;

/// The parameters of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Superblock {
    /// The format version.
    pub format: u32,
    /// A random identifier of the volume.
    pub volume: u128,
    /// The number of journal slots.
    pub log_slots: u32,
    /// The key of the name hash.
    pub hash_key: HashKey,
    /// When the volume was formatted.
    pub birth: Timestamp,
}

impl Superblock {
    /// Encodes the superblock page.
    #[must_use]
    pub fn encode(&self) -> [u8; PAGE as usize] {
        let mut page = [0; PAGE as usize];
        put_u64(&mut page, 0, MAGIC);
        put_u32(&mut page, VERSION, self.format);
        put_u32(&mut page, SLOTS, self.log_slots);
        put_u128(&mut page, VOLUME, self.volume);
        put_u64(&mut page, KEY, self.hash_key.0[0]);
        put_u64(&mut page, KEY + 8, self.hash_key.0[1]);
        put_i64(&mut page, BIRTH, self.birth.seconds);
        put_u32(&mut page, BIRTH + 8, self.birth.nanos);
        let crc = checksum(Crc32Iscsi, &page[..CRC]) as u32;
        put_u32(&mut page, CRC, crc);
        page
    }

    /// Decodes `page`; `None` if the volume is not formatted. For an unknown format, only the
    /// `format` field is filled in: see `Self::is_known_format`.
    ///
    /// # Errors
    /// If the page is not a valid superblock.
    pub fn decode(page: &[u8]) -> Result<Option<Self>, Damaged> {
        if page.len() != PAGE as usize {
            return Err(Damaged("superblock: wrong length"));
        }
        if page.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        if get_u64(page, 0) != MAGIC {
            return Err(Damaged("superblock: not a Plumeria volume"));
        }
        let format = get_u32(page, VERSION);
        let mut superblock = Self {
            format,
            volume: 0,
            log_slots: JOURNAL_SLOTS,
            hash_key: HashKey([0, 0]),
            birth: Timestamp::default(),
        };
        if !superblock.is_known_format() {
            return Ok(Some(superblock));
        }
        if get_u32(page, CRC) != checksum(Crc32Iscsi, &page[..CRC]) as u32 {
            return Err(Damaged("superblock: wrong checksum"));
        }
        superblock.volume = get_u128(page, VOLUME);
        superblock.log_slots = get_u32(page, SLOTS);
        superblock.hash_key = HashKey([get_u64(page, KEY), get_u64(page, KEY + 8)]);
        superblock.birth =
            Timestamp { seconds: get_i64(page, BIRTH), nanos: get_u32(page, BIRTH + 8) };
        if superblock.log_slots == 0 || superblock.log_slots > MAX_JOURNAL_SLOTS {
            return Err(Damaged("superblock: invalid number of journal slots"));
        }
        Ok(Some(superblock))
    }

    /// Whether this program knows the format.
    #[must_use]
    pub(crate) const fn is_known_format(&self) -> bool {
        matches!(self.format, FORMAT | FORMAT_WITH_FEATURES)
    }
}

/// The features in the superblock `page`. Only [`FORMAT_WITH_FEATURES`] has any.
///
/// # Errors
/// As [`Superblock::decode`].
pub fn features(page: &[u8]) -> Result<Features, Damaged> {
    Ok(match Superblock::decode(page)? {
        Some(superblock) if superblock.format == FORMAT_WITH_FEATURES => Features {
            ignorable: get_u64(page, IGNORABLE),
            read_only: get_u64(page, READ_ONLY),
            incompatible: get_u64(page, INCOMPATIBLE),
        },
        _ => Features::NONE,
    })
}

/// Sets the number of journal slots in a superblock `page`, and its checksum.
pub(crate) fn set_journal_slots(page: &mut [u8], slots: u32) {
    put_u32(page, SLOTS, slots);
    let crc = checksum(Crc32Iscsi, &page[..CRC]) as u32;
    put_u32(page, CRC, crc);
}

/// The first sector of the superblock `page` with another format and other features. All other
/// bytes are preserved.
///
/// # Errors
/// If `page` is not a superblock of a known format.
pub fn updated(
    page: &[u8],
    format: u32,
    features: Features,
) -> Result<[u8; SECTOR as usize], Damaged> {
    if !Superblock::decode(page)?.is_some_and(|superblock| superblock.is_known_format()) {
        return Err(Damaged("superblock: missing or of an unknown format"));
    }
    let mut sector = [0; SECTOR as usize];
    sector.copy_from_slice(&page[..SECTOR as usize]);
    put_u32(&mut sector, VERSION, format);
    put_u64(&mut sector, IGNORABLE, features.ignorable);
    put_u64(&mut sector, READ_ONLY, features.read_only);
    put_u64(&mut sector, INCOMPATIBLE, features.incompatible);
    let crc = checksum(Crc32Iscsi, &sector[..CRC]) as u32;
    put_u32(&mut sector, CRC, crc);
    Ok(sector)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn superblock_round_trip_and_bit_flips() {
        let superblock = Superblock {
            format: FORMAT,
            volume: 77,
            log_slots: JOURNAL_SLOTS,
            hash_key: HashKey([1, 2]),
            birth: Timestamp { seconds: 5, nanos: 6 },
        };
        let page = superblock.encode();
        assert_eq!(Superblock::decode(&page), Ok(Some(superblock)));
        assert_eq!(Superblock::decode(&[0; 4096]), Ok(None));
        assert!(Superblock::decode(&page[..100]).is_err());
        for at in 0..512 {
            let mut bad = page;
            bad[at] ^= 4;
            assert_ne!(Superblock::decode(&bad), Ok(Some(superblock)), "byte {at}");
        }
    }
}
