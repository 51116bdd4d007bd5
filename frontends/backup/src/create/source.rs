//! What a backup needs from its volume.

use async_trait::async_trait;
use blockstore::changes::ChangedChunk;
use bytes::Bytes;
use futures_util::stream::BoxStream;

use crate::{error::Result, format::manifest::SnapshotInfo};

/// The snapshots of one volume. Its errors are [`Error::Volume`](crate::Error::Volume).
#[async_trait]
pub trait Source: Send + Sync {
    /// Whether the volume has this snapshot.
    fn has_snapshot(&self, snapshot: &SnapshotInfo) -> bool;

    /// Lists where `to` may differ from `from`, or without `from` what it stores. Each chunk comes
    /// once, in any order.
    async fn changes(
        &self,
        from: Option<&SnapshotInfo>,
        to: &SnapshotInfo,
    ) -> Result<BoxStream<'static, Result<ChangedChunk>>>;

    /// Reads whole blocks within one chunk.
    async fn read(&self, snapshot: &SnapshotInfo, offset: u64, length: u64) -> Result<Bytes>;
}
