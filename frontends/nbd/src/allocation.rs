//! Divides a range into data and holes.
//!
//! Nothing is cached, because the writer of the volume may be another process.

use std::ops::Range;

use async_trait::async_trait;
use blockstore::{CHUNK, Error, changes::ListError, client::Client};
use futures_util::future::try_join_all;

use crate::protocol::Extent;

const MAX_CONCURRENT_LISTINGS: u64 = 16;

/// Knows where a disk has data.
#[async_trait]
pub(crate) trait BlockIndex: Send + Sync {
    /// The ascending ranges of the chunk with this number outside which it reads as zeros.
    async fn stored(&self, chunk: u64) -> Result<Vec<Range<u64>>, ListError>;
}

#[async_trait]
impl BlockIndex for Client {
    async fn stored(&self, chunk: u64) -> Result<Vec<Range<u64>>, ListError> {
        let ranges = blockstore::internal::stored_blocks(self, chunk).await?;
        Ok(ranges.iter().map(|range| range.offset..range.end()).collect())
    }
}

/// The first `limit` extents of `range`, which is shorter than 4 GiB.
pub(crate) async fn extents(
    index: &dyn BlockIndex,
    range: Range<u64>,
    limit: usize,
) -> Result<Vec<Extent>, Error> {
    let mut found = Extents { list: Vec::new(), rest: range };
    // The batches grow, because the first extent often ends in the first chunk.
    let mut batch = 1;
    while !found.rest.is_empty() && found.list.len() <= limit {
        let first = found.rest.start / CHUNK;
        let end = found.rest.end.div_ceil(CHUNK).min(first + batch);
        match try_join_all((first..end).map(|chunk| index.stored(chunk))).await {
            Ok(chunks) => {
                for stored in chunks.into_iter().flatten() {
                    found.extend_to(stored.start, true);
                    found.extend_to(stored.end, false);
                }
                found.extend_to(end * CHUNK, true);
            }
            Err(ListError::Disk(error)) => return Err(error),
            Err(error) => {
                tracing::debug!(%error, "cannot list the holes; reporting data");
                found.extend_to(u64::MAX, false);
            }
        }
        batch = (batch * 2).min(MAX_CONCURRENT_LISTINGS);
    }
    found.list.truncate(limit);
    Ok(found.list)
}

struct Extents {
    list: Vec<Extent>,
    /// The part of the range that `list` does not cover yet.
    rest: Range<u64>,
}

impl Extents {
    fn extend_to(&mut self, end: u64, is_hole: bool) {
        let length = end.min(self.rest.end).saturating_sub(self.rest.start) as u32;
        self.rest.start += u64::from(length);
        match self.list.last_mut() {
            _ if length == 0 => {}
            Some(last) if last.is_hole == is_hole => last.length += length,
            _ => self.list.push(Extent { length, is_hole }),
        }
    }
}
