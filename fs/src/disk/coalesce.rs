//! Joins adjacent pages and blocks into large disk writes.

use std::collections::BTreeMap;

use blockstore::{Offset, PAGE};
use bytes::Bytes;

use crate::disk::{MAX_WRITE_BYTES, ZEROS};

/// The largest gap between two pages that is filled with zeros to save a request. The gap lies in a
/// new extent, whose unwritten pages read as zeros anyway.
const MAX_FILLED_GAP: u64 = 16 << 10;

/// One write request: its address and its data.
pub(crate) type DiskWrite = (Offset, Vec<Bytes>);

/// Joins runs of file pages, sorted by address, and pads short pages. No run may cross a multiple of
/// [`MAX_WRITE_BYTES`]. `new_extents` maps the address of each newly reserved extent to its length.
pub(crate) fn coalesce_runs(
    runs: &[(Offset, Bytes)],
    new_extents: &BTreeMap<Offset, u64>,
) -> Vec<DiskWrite> {
    let zeros = Bytes::from_static(&ZEROS);
    let mut writes: Vec<DiskWrite> = Vec::new();
    let mut length = 0;
    for (at, bytes) in runs {
        let joins = writes.last().is_some_and(|(start, _)| {
            let end = start.0 + length;
            let gap = at.0 - end;
            // In an existing extent, the gap may hold data that is not cached.
            let is_in_new_extent = new_extents
                .range(..*at)
                .next_back()
                .is_some_and(|(extent, bytes)| extent.0 < end && extent.0 + bytes >= at.0);
            // The disk's client splits a write at these boundaries.
            at.0 / MAX_WRITE_BYTES == start.0 / MAX_WRITE_BYTES
                && (gap == 0 || gap <= MAX_FILLED_GAP && is_in_new_extent)
        });
        if !joins {
            writes.push((*at, Vec::new()));
            length = 0;
        }
        let Some((start, data)) = writes.last_mut() else { continue };
        while start.0 + length < at.0 {
            data.push(zeros.clone());
            length += PAGE;
        }
        data.push(bytes.clone());
        let padded = bytes.len().max(1).next_multiple_of(PAGE as usize);
        if bytes.len() < padded {
            data.push(zeros.slice(..padded - bytes.len()));
        }
        length += padded as u64;
    }
    writes
}

/// Joins adjacent metadata blocks, sorted by address.
pub(crate) fn coalesce_blocks(images: Vec<(Offset, Bytes)>) -> Vec<DiskWrite> {
    let mut writes: Vec<DiskWrite> = Vec::new();
    let mut length = 0;
    for (at, image) in images {
        match writes.last_mut() {
            Some((start, data))
                if start.0 + length as u64 == at.0
                    && length + image.len() <= MAX_WRITE_BYTES as usize =>
            {
                length += image.len();
                data.push(image);
            }
            _ => {
                length = image.len();
                writes.push((at, vec![image]));
            }
        }
    }
    writes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(pages: &[u64], new_extents: &[(u64, u64)]) -> Vec<(u64, usize)> {
        let page = |n: &u64| (Offset(n * PAGE), Bytes::from_static(&ZEROS));
        let pages: Vec<_> = pages.iter().map(page).collect();
        let new_extents =
            new_extents.iter().map(|(n, count)| (Offset(n * PAGE), count * PAGE)).collect();
        let all = coalesce_runs(&pages, &new_extents);
        all.iter().map(|(at, data)| (at.0 / PAGE, data.concat().len() / PAGE as usize)).collect()
    }

    #[test]
    fn pages_of_many_files_share_writes() {
        let all: Vec<u64> = (0..1000).collect();
        assert_eq!(shape(&all, &[]), [(0, 256), (256, 256), (512, 256), (768, 232)]);
        assert_eq!(shape(&all[200..600], &[]), [(200, 56), (256, 256), (512, 88)]);
        // Three files of three pages in new extents of four pages.
        assert_eq!(shape(&[0, 1, 2, 4, 5, 6, 8], &[(0, 4), (4, 4), (8, 4)]), [(0, 9)]);
        // The extent before the gap is not new.
        assert_eq!(shape(&[0, 1, 2, 4, 5], &[(4, 4)]), [(0, 3), (4, 2)]);
        // The gap extends past the new extent.
        assert_eq!(shape(&[0, 3], &[(0, 2)]), [(0, 1), (3, 1)]);
    }

    #[test]
    fn short_page_is_padded_with_zeros() {
        let pages = [(Offset(PAGE), Bytes::from_static(b"abc")), (Offset(2 * PAGE), Bytes::new())];
        let all = coalesce_runs(&pages, &BTreeMap::new());
        let bytes = [&b"abc"[..], &[0; 2 * PAGE as usize - 3]].concat();
        assert!(matches!(&all[..], [(Offset(PAGE), data)] if data.concat() == bytes));
    }

    #[test]
    fn adjacent_blocks_share_a_write() {
        let block = |at: u64| (Offset(at), Bytes::from(vec![0; 512]));
        let all =
            coalesce_blocks(vec![block(0), block(512), block(2048), block(2560), block(3072)]);
        let shape: Vec<_> = all.iter().map(|(at, data)| (at.0, data.len())).collect();
        assert_eq!(shape, [(0, 2), (2048, 3)]);
        let many = coalesce_blocks((0..4096).map(|i| block(i * 512)).collect());
        assert_eq!(many.len(), 2);
    }
}
