//! The sizes of disk requests, and the rules for those that fail.

pub(crate) mod coalesce;

use std::time::Duration;

use blockstore::{Offset, VirtualDisk};
use bytes::Bytes;

use crate::error::Error;

/// The delay before a failed request is retried.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(200);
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
