//! A mount's write intents: the ranges of the disk in which it may have left data in extents that
//! are free in their bitmaps. They fill the journal header's page after its first sector.

use std::ops::Range;

use blockstore::{Offset, PAGE, SECTOR};
use crc_fast::crc32_iscsi;
use lockservice::SessionId;

use super::{
    bytes::{get_u32, get_u64, put_u32, put_u64},
    geometry::journal_start,
};

/// The size of the list on the disk.
pub(crate) const BYTES: usize = (PAGE - SECTOR) as usize;
/// The most ranges in the list.
pub(crate) const MAX_RANGES: usize = (BYTES - FIRST_RANGE) / RANGE_BYTES;

const MAGIC: u32 = u32::from_le_bytes(*b"PWIN");
// Byte offsets. The checksum covers everything after it.
const CHECKSUM: usize = 4;
const SESSION: usize = 8;
const COUNT: usize = 16;
const FIRST_RANGE: usize = 24;
const RANGE_BYTES: usize = 16;

/// The address of the list of journal slot `slot`.
pub(crate) const fn address(slot: u32) -> Offset {
    Offset(journal_start(slot).0 + SECTOR)
}

/// Encodes the list of `session`. Too many ranges give zeros, which are no session's list.
pub(crate) fn encode(session: SessionId, ranges: &[Range<u64>]) -> Vec<u8> {
    let mut bytes = vec![0; BYTES];
    if ranges.len() > MAX_RANGES {
        return bytes;
    }
    put_u32(&mut bytes, 0, MAGIC);
    put_u64(&mut bytes, SESSION, session.0);
    put_u32(&mut bytes, COUNT, ranges.len() as u32);
    for (range, entry) in ranges.iter().zip(bytes[FIRST_RANGE..].as_chunks_mut::<RANGE_BYTES>().0) {
        put_u64(entry, 0, range.start);
        put_u64(entry, 8, range.end);
    }
    let checksum = crc32_iscsi(&bytes[SESSION..]);
    put_u32(&mut bytes, CHECKSUM, checksum);
    bytes
}

/// Returns `None` unless `bytes` are an intact list of `session`.
pub(crate) fn decode(bytes: &[u8], session: SessionId) -> Option<Vec<Range<u64>>> {
    let is_intact = bytes.len() == BYTES
        && get_u32(bytes, 0) == MAGIC
        && get_u32(bytes, CHECKSUM) == crc32_iscsi(&bytes[SESSION..])
        && get_u64(bytes, SESSION) == session.0
        && get_u32(bytes, COUNT) as usize <= MAX_RANGES;
    let entries = is_intact.then(|| bytes[FIRST_RANGE..].as_chunks::<RANGE_BYTES>().0.iter())?;
    let decode = |entry: &[u8; RANGE_BYTES]| {
        let start = get_u64(entry, 0);
        let end = get_u64(entry, 8);
        (start < end && (start | end).is_multiple_of(PAGE)).then_some(start..end)
    };
    entries.take(get_u32(bytes, COUNT) as usize).map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_is_valid_only_whole_and_for_its_session() {
        let ranges: Vec<_> =
            (0..=MAX_RANGES as u64).map(|i| 2 * i * PAGE..(2 * i + 1) * PAGE).collect();
        let session = SessionId(7);
        let most = &ranges[..MAX_RANGES];
        let mut bytes = encode(session, most);
        assert_eq!(decode(&bytes, session).unwrap(), most);
        assert_eq!(decode(&bytes, SessionId(8)), None);
        bytes[COUNT] -= 1;
        assert_eq!(decode(&bytes, session), None);
        assert_eq!(decode(&encode(session, &ranges), session), None);
        assert_eq!(decode(&encode(session, &[]), session), Some(Vec::new()));
    }
}
