//! What a backup needs from its volume.

use std::collections::BTreeMap;

use async_trait::async_trait;
use blockstore::{BLOCK, changes::ChangedChunk};
use bytes::Bytes;
use futures_util::{future::try_join_all, stream::BoxStream};

use crate::{
    error::{Error, Result},
    format::{address, block::BLOCK_BYTES, manifest::SnapshotInfo},
};

/// The snapshots of one volume. Its errors are [`Error::Volume`].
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

    /// Fails if the snapshots may have changed while they were read. Called before a backup counts.
    async fn confirm(&self) -> Result<()> {
        Ok(())
    }
}

/// Reads ascending blocks, with one request for each run of adjacent ones.
pub(super) async fn read_blocks(
    source: &dyn Source,
    snapshot: &SnapshotInfo,
    chunk: u64,
    blocks: &[u16],
) -> Result<BTreeMap<u16, Bytes>> {
    let mut reads = Vec::new();
    for run in blocks.chunk_by(|one, next| one + 1 == *next) {
        reads.push(source.read(snapshot, address(chunk, run[0]), run.len() as u64 * BLOCK));
    }
    let mut parts = Vec::new();
    for mut run in try_join_all(reads).await? {
        while run.len() >= BLOCK_BYTES {
            parts.push(run.split_to(BLOCK_BYTES));
        }
    }
    if parts.len() != blocks.len() {
        return Err(Error::Volume("a read of the snapshot was too short".into()));
    }
    Ok(blocks.iter().copied().zip(parts).collect())
}
