//! The truncation list of a journal slot: ranges of inodes that may have extents past their end.

use std::ops::RangeInclusive;

use blockstore::{Offset, PAGE};
use crc_fast::crc32_iscsi;

use super::{
    bytes::{get_u32, get_u64, put_u32, put_u64},
    geometry::{InodeNo, TRUNCATION_LISTS},
};

/// Consecutive inodes of one segment.
pub(crate) type InodeRange = RangeInclusive<InodeNo>;

/// The size of a list on the disk.
pub(crate) const BYTES: usize = PAGE as usize;
const MAX_RANGES: usize = (BYTES - FIRST_RANGE) / RANGE_BYTES;
/// The distances up to which inodes share a range. The first that makes the list fit is used.
const GAPS: [u64; 4] = [8, 128, 2048, 32_768];

const MAGIC: u32 = u32::from_le_bytes(*b"PTRL");
// Byte offsets. The checksum covers everything after it.
const CHECKSUM: usize = 4;
const COUNT: usize = 8;
const FIRST_RANGE: usize = 16;
const RANGE_BYTES: usize = 16;

/// The address of the list of journal slot `slot`.
pub(crate) const fn address(slot: u32) -> Offset {
    Offset(TRUNCATION_LISTS.0 + slot as u64 * PAGE)
}

/// Encodes ranges that cover the sorted `inos`, or those of the first 255 segments among them.
pub(crate) fn encode(inos: &[InodeNo]) -> Vec<u8> {
    let groups = |gap: u64| inos.chunk_by(move |ino, next| next.0 - ino.0 <= gap);
    let fitting = GAPS.into_iter().find(|gap| groups(*gap).count() <= MAX_RANGES);
    let mut bytes = vec![0; BYTES];
    let mut count = 0;
    let entries = bytes[FIRST_RANGE..].as_chunks_mut::<RANGE_BYTES>().0.iter_mut();
    for (group, entry) in groups(fitting.unwrap_or(GAPS[GAPS.len() - 1])).zip(entries) {
        put_u64(entry, 0, group[0].0);
        put_u64(entry, 8, group[group.len() - 1].0);
        count += 1;
    }
    put_u32(&mut bytes, 0, MAGIC);
    put_u32(&mut bytes, COUNT, count);
    let checksum = crc32_iscsi(&bytes[COUNT..]);
    put_u32(&mut bytes, CHECKSUM, checksum);
    bytes
}

/// Returns `None` unless `bytes` are an intact list.
pub(crate) fn decode(bytes: &[u8]) -> Option<Vec<InodeRange>> {
    let is_intact = bytes.len() == BYTES
        && get_u32(bytes, 0) == MAGIC
        && get_u32(bytes, CHECKSUM) == crc32_iscsi(&bytes[COUNT..])
        && get_u32(bytes, COUNT) as usize <= MAX_RANGES;
    let entries = is_intact.then(|| bytes[FIRST_RANGE..].as_chunks::<RANGE_BYTES>().0.iter())?;
    let decode = |entry: &[u8; RANGE_BYTES]| {
        let first = InodeNo(get_u64(entry, 0));
        let last = InodeNo(get_u64(entry, 8));
        let is_valid = first.is_valid() && last.is_valid() && first.segment() == last.segment();
        (is_valid && first <= last).then_some(first..=last)
    };
    entries.take(get_u32(bytes, COUNT) as usize).map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::geometry::SegmentNo;

    #[test]
    fn long_list_is_covered_by_wider_ranges() {
        let ino = |segment, index| InodeNo::new(SegmentNo::new(segment).unwrap(), index).unwrap();
        let few = [ino(0, 2), ino(0, 3), ino(0, 900), ino(1, 1)];
        let exact = [ino(0, 2)..=ino(0, 3), ino(0, 900)..=ino(0, 900), ino(1, 1)..=ino(1, 1)];
        assert_eq!(decode(&encode(&few)).unwrap(), exact);

        let many: Vec<_> = (0..9000).map(|i| ino(i / 300, 1 + i % 300 * 100)).collect();
        let mut bytes = encode(&many);
        let ranges = decode(&bytes).unwrap();
        assert!(many.iter().all(|ino| ranges.iter().any(|range| range.contains(ino))));
        bytes[COUNT] -= 1;
        assert_eq!(decode(&bytes), None);
    }
}
