//! The sizes of disk requests, and the rules for those that fail. `slots` and `cache_token` read and
//! write parts of the volume that belong to no mount.

pub(crate) mod batch;
pub(crate) mod cache_token;
pub(crate) mod coalesce;
pub(crate) mod flow;
pub(crate) mod slots;

use blockstore::{Offset, PAGE, VirtualDisk};
use bytes::Bytes;

use crate::error::Error;

/// A page of zeros.
pub(crate) static ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];

/// The largest write request.
pub(crate) const MAX_WRITE_BYTES: u64 = 1 << 20;
/// The most requests that one task has in flight.
pub(crate) const MAX_CONCURRENT_WRITES: usize = 16;

/// How a retry loop treats a full disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhenFull {
    Fail,
    /// Retry until there is space. For checkpoints, without which the journal would fill up.
    Wait,
}

/// Reads a hint. Returns no bytes for a range with a lost block.
pub(crate) async fn read_unless_damaged(
    disk: &dyn VirtualDisk,
    at: Offset,
    length: u64,
) -> Result<Bytes, Error> {
    match disk.read(at, length).await {
        Err(blockstore::Error::Damaged { .. }) => Ok(Bytes::new()),
        read => Ok(read?),
    }
}
