//! Reads file data from the cache.

use blockstore::PAGE;
use bytes::Bytes;

use crate::{
    cache::state::{entry::CachedInode, read_ahead_limit::MIN_READ_AHEAD},
    disk::ZEROS,
    layout::geometry::InodeNo,
    txn::{Need, Stop},
};

/// Collects the bytes `offset..end` of a file from the cache.
pub(crate) fn gather(
    cached: &mut CachedInode,
    ino: InodeNo,
    offset: u64,
    end: u64,
) -> Result<Vec<Bytes>, Stop> {
    let mut pieces = Vec::new();
    let mut at = offset;
    while at < end {
        let page = at / PAGE;
        let piece = match cached.data.runs.read(at..end) {
            Some(piece) => piece,
            None if cached.on_disk(page) => {
                let last = (end - 1) / PAGE;
                let sequential = cached.data.cursors.on_miss(&(offset..end)) || offset == 0;
                let distance = if sequential { MIN_READ_AHEAD } else { 0 };
                return Err(Need::Data(ino, page, last - page + 1 + distance).into());
            }
            None => Bytes::from_static(&ZEROS[..(PAGE - at % PAGE).min(end - at) as usize]),
        };
        at += piece.len() as u64;
        pieces.push(piece);
    }
    Ok(pieces)
}
