//! What a backup needs from its volume.

use std::{collections::BTreeMap, ops::Range};

use async_trait::async_trait;
use blockstore::{BLOCK, PAGE, changes::ChangedChunk};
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

    /// Whether the loss of this chunk would cost more than its own content. It is then stored twice.
    fn is_metadata(&self, _chunk: u64) -> bool {
        false
    }

    /// Whether an error of [`Self::read`] means that the volume has lost a page of the range. The backup
    /// then reads smaller ranges, down to single pages, and goes on without the lost ones.
    fn is_damage(&self, _error: &Error) -> bool {
        false
    }

    /// Whether `snapshot` is complete without the ascending ranges that it has lost, as it is if they
    /// are of a deleted file.
    async fn is_unused(&self, _snapshot: &SnapshotInfo, _lost: &[Range<u64>]) -> Result<bool> {
        Ok(false)
    }
}

/// Reads ascending blocks, with one request for each run of adjacent ones.
pub(super) async fn read_blocks(
    source: &dyn Source,
    snapshot: &SnapshotInfo,
    chunk: u64,
    blocks: &[u16],
) -> Result<BTreeMap<u16, Bytes>> {
    let reads = runs(chunk, blocks).map(|(offset, length)| source.read(snapshot, offset, length));
    split(blocks, try_join_all(reads.collect::<Vec<_>>()).await?)
}

/// As [`read_blocks`], with zeros for the pages that the volume has lost. Also returns their ranges.
pub(super) async fn salvage_blocks(
    source: &dyn Source,
    snapshot: &SnapshotInfo,
    chunk: u64,
    blocks: &[u16],
) -> Result<(BTreeMap<u16, Bytes>, Vec<Range<u64>>)> {
    let reads =
        runs(chunk, blocks).map(|(offset, length)| salvage(source, snapshot, offset, length));
    let (runs, lost): (Vec<_>, Vec<_>) =
        try_join_all(reads.collect::<Vec<_>>()).await?.into_iter().unzip();
    Ok((split(blocks, runs)?, lost.concat()))
}

async fn salvage(
    source: &dyn Source,
    snapshot: &SnapshotInfo,
    offset: u64,
    length: u64,
) -> Result<(Bytes, Vec<Range<u64>>)> {
    match source.read(snapshot, offset, length).await {
        Err(error) if source.is_damage(&error) => {}
        read => return Ok((read?, Vec::new())),
    }
    let step = if length > BLOCK { BLOCK } else { PAGE };
    let (mut bytes, mut lost) = (Vec::new(), Vec::new());
    if length == PAGE {
        lost.push(offset..offset.saturating_add(PAGE));
        return Ok((vec![0; PAGE as usize].into(), lost));
    }
    for part in 0..length / step {
        let (part, more) = Box::pin(salvage(source, snapshot, offset + part * step, step)).await?;
        bytes.extend_from_slice(&part);
        lost.extend(more);
    }
    Ok((bytes.into(), lost))
}

/// The offset and the length of each run of adjacent blocks.
fn runs(chunk: u64, blocks: &[u16]) -> impl Iterator<Item = (u64, u64)> {
    let runs = blocks.chunk_by(|one, next| one + 1 == *next);
    runs.map(move |run| (address(chunk, run[0]), run.len() as u64 * BLOCK))
}

fn split(blocks: &[u16], runs: Vec<Bytes>) -> Result<BTreeMap<u16, Bytes>> {
    let mut parts = Vec::new();
    for mut run in runs {
        while run.len() >= BLOCK_BYTES {
            parts.push(run.split_to(BLOCK_BYTES));
        }
    }
    if parts.len() != blocks.len() {
        return Err(Error::Volume("a read of the snapshot was too short".into()));
    }
    Ok(blocks.iter().copied().zip(parts).collect())
}
