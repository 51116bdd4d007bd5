//! Divides a range into data and holes.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use async_trait::async_trait;
use blockstore::{CHUNK, Error, changes::ListError, client::Client};
use futures_util::future::try_join_all;
use parking_lot::Mutex;

use crate::protocol::Extent;

const MAX_CONCURRENT_LISTINGS: u64 = 16;
/// QEMU asks for one extent at a time, and so for the same chunk many times in a row.
const MAX_CACHED_CHUNKS: usize = 256;

/// Whether another process can change what a device serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OtherWriter {
    /// The device is the volume's writer, or serves a snapshot.
    Excluded,
    /// Any hole may be filled at any time.
    Possible,
}

/// Knows where a disk has data.
#[async_trait]
pub(crate) trait BlockIndex: Send + Sync {
    /// The ascending ranges of the chunk with this number outside which it reads as zeros.
    async fn stored(&self, chunk: u64) -> Result<Vec<Range<u64>>, ListError>;

    /// As [`Self::stored`], without what a snapshot or a clone keeps.
    async fn own(&self, chunk: u64) -> Result<Vec<Range<u64>>, ListError>;
}

#[async_trait]
impl BlockIndex for Client {
    async fn stored(&self, chunk: u64) -> Result<Vec<Range<u64>>, ListError> {
        let ranges = self.stored_blocks(chunk, false).await?;
        Ok(ranges.iter().map(|range| range.offset..range.end()).collect())
    }

    async fn own(&self, chunk: u64) -> Result<Vec<Range<u64>>, ListError> {
        let ranges = self.stored_blocks(chunk, true).await?;
        Ok(ranges.iter().map(|range| range.offset..range.end()).collect())
    }
}

/// The holes of a device.
pub(crate) struct Allocation {
    index: Arc<dyn BlockIndex>,
    other_writer: OtherWriter,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    /// The number of changes that have ended.
    changes: u64,
    /// Listings that began after the last change.
    chunks: BTreeMap<u64, Vec<Range<u64>>>,
}

impl Allocation {
    pub(crate) fn new(index: Arc<dyn BlockIndex>, other_writer: OtherWriter) -> Self {
        Self { index, other_writer, cache: Mutex::default() }
    }

    /// Must be called after each change, before it is acknowledged.
    pub(crate) fn note_change(&self) {
        let mut cache = self.cache.lock();
        cache.changes += 1;
        cache.chunks.clear();
    }

    /// Whether a write to `range` takes no space.
    pub(crate) async fn is_own(&self, mut range: Range<u64>) -> Result<bool, Error> {
        while !range.is_empty() {
            let own = match self.index.own(range.start / CHUNK).await {
                Err(ListError::Disk(error)) => return Err(error),
                listed => listed.unwrap_or_default(),
            };
            let Some(found) = own.iter().find(|it| it.contains(&range.start)) else {
                return Ok(false);
            };
            range.start = found.end;
        }
        Ok(true)
    }

    /// The first `limit` extents of `range`, which is shorter than 4 GiB.
    pub(crate) async fn extents(
        &self,
        range: Range<u64>,
        limit: usize,
    ) -> Result<Vec<Extent>, Error> {
        let mut found = Extents { list: Vec::new(), rest: range };
        // The batches grow, because the first extent often ends in the first chunk.
        let mut batch = 1;
        while !found.rest.is_empty() && found.list.len() <= limit {
            let first = found.rest.start / CHUNK;
            let end = found.rest.end.div_ceil(CHUNK).min(first + batch);
            match try_join_all((first..end).map(|chunk| self.stored(chunk))).await {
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

    async fn stored(&self, chunk: u64) -> Result<Vec<Range<u64>>, ListError> {
        let changes = {
            let cache = self.cache.lock();
            if let Some(stored) = cache.chunks.get(&chunk) {
                return Ok(stored.clone());
            }
            cache.changes
        };
        let stored = self.index.stored(chunk).await?;
        let mut cache = self.cache.lock();
        if self.other_writer == OtherWriter::Excluded && cache.changes == changes {
            if cache.chunks.len() >= MAX_CACHED_CHUNKS {
                cache.chunks.clear();
            }
            cache.chunks.insert(chunk, stored.clone());
        }
        Ok(stored)
    }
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
