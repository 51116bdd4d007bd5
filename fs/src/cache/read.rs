//! Reads file data from the cache.

use blockstore::PAGE;
use bytes::Bytes;

use crate::{
    cache::state::{entry::CachedInode, file_pages::slice, read_ahead_limit::MIN_READ_AHEAD},
    disk::ZEROS,
    layout::geometry::InodeNo,
    txn::{Need, Stop},
};

/// The most pieces for which a read allocates memory in advance. The length comes from the caller.
const MAX_PRESIZED: u64 = 1024;

/// Collects the bytes `offset..end` of a file from the cache.
pub(crate) fn gather(
    cached: &mut CachedInode,
    ino: InodeNo,
    offset: u64,
    end: u64,
) -> Result<Vec<Bytes>, Stop> {
    let mut pieces = Vec::with_capacity(((end - offset) / PAGE + 2).min(MAX_PRESIZED) as usize);
    let mut at = offset;
    while at < end {
        if let Some(piece) = cached.data.buffers().get(at..end) {
            at += piece.len() as u64;
            pieces.push(piece);
            continue;
        }
        let page = at / PAGE;
        let from = (at % PAGE) as usize;
        let want = (PAGE - at % PAGE).min(end - at) as usize;
        if let Some(found) = cached.data.get_mut(page) {
            found.referenced = true;
            slice(&found.bytes, from, want, &mut pieces);
        } else if cached.on_disk(page) {
            let last = (end - 1) / PAGE;
            let sequential = cached.data.cursors.on_miss(&(offset..end)) || offset == 0;
            let window = if sequential { MIN_READ_AHEAD } else { 0 };
            return Err(Need::Data(ino, page, last - page + 1 + window).into());
        } else {
            pieces.push(Bytes::from_static(&ZEROS).slice(..want));
        }
        at += want as u64;
    }
    Ok(pieces)
}
