//! A backup as a read-only virtual disk, on which a file system can be opened.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use async_trait::async_trait;
use blockstore::{
    BLOCK, CHUNK, Durability, Fence, Offset, Space, SpaceRequest, Traffic, VirtualDisk,
    ids::BlockVersion, quorum::JournalStore,
};
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::{
    cache::Cache,
    error::{Error, Result},
    format::{block::BLOCK_BYTES, damage::Damage},
    image::Image,
    repository::{Backup, Repository},
};

const BLOCK_CACHE_BYTES: usize = 32 << 20;
/// Bounds the threads and the connections of a mount that many programs read.
const MAX_CONCURRENT_READS: usize = 32;
const READ_ONLY: blockstore::Error = blockstore::Error::Invalid("a backup cannot be changed");

struct BackupDisk {
    image: Image,
    /// For small reads: many inodes and small files share a block.
    blocks: Cache<u64, Bytes>,
    reads: Semaphore,
    traffic: Mutex<Traffic>,
}

impl Repository {
    /// Opens the content of a backup. Takes no lock, and is not disturbed by a prune that keeps it.
    ///
    /// # Errors
    /// If the manifest cannot be read.
    #[world::compile_once]
    pub async fn open_disk(&self, backup: &Backup) -> Result<Arc<dyn VirtualDisk>> {
        Ok(Arc::new(BackupDisk {
            image: Image::open(self, backup).await?,
            blocks: Cache::new(BLOCK_CACHE_BYTES),
            reads: Semaphore::new(MAX_CONCURRENT_READS),
            traffic: Mutex::default(),
        }))
    }
}

impl BackupDisk {
    /// Reads a range that is not empty and lies within one chunk.
    async fn read_in_chunk(&self, at: u64, length: u64) -> Result<Bytes> {
        let (chunk, within, manifest) = (at / CHUNK, at % CHUNK, self.image.manifest());
        if manifest.table.unreadable.overlaps(&(at..at + length)) {
            return Err(Error::Damaged("the volume could not read this part".to_owned()));
        }
        let numbers = (within / BLOCK) as u16..(within + length).div_ceil(BLOCK) as u16;
        let numbers: Vec<u16> = numbers.collect();
        let index = match (self.image.index(chunk).await, &manifest.summary.first_block) {
            (Err(Error::Damaged(_)), Some(copy)) if at + length <= BLOCK => {
                return Ok(Bytes::copy_from_slice(
                    &copy.to_bytes()[at as usize..][..length as usize],
                ));
            }
            (index, _) => index?,
        };
        if !numbers.iter().any(|block| index.0.contains_key(block)) {
            return Ok(BytesMut::zeroed(length as usize).freeze());
        }
        let read = |needed| self.read_blocks(chunk, &numbers, needed);
        let blocks = match numbers.len() {
            // Only a whole block is cached, but its other pages serve if one is lost.
            1 => match self.blocks.get(at / BLOCK, BLOCK_BYTES, read(0..u64::MAX)).await {
                Err(Error::Damaged(_)) => read(at..at + length).await?,
                cached => cached?,
            },
            _ => read(at..at + length).await?,
        };
        let part = blocks.slice((at % BLOCK) as usize..(at % BLOCK + length) as usize);
        // A slice would keep its whole buffer alive in the caller's cache.
        Ok(if part.len() == blocks.len() { part } else { Bytes::copy_from_slice(&part) })
    }

    /// Fails if a page of the blocks is lost that lies in the `needed` range of the disk.
    async fn read_blocks(&self, chunk: u64, blocks: &[u16], needed: Range<u64>) -> Result<Bytes> {
        let _turn = self.reads.acquire().await;
        let read = self.image.read(chunk, blocks).await?;
        for lost in read.lost {
            let mut damage = Damage::default();
            damage.add_pages(chunk, lost.block, lost.pages);
            if damage.overlaps(&needed) {
                return Err(self.image.repository.damage(lost.pack));
            }
        }
        Ok(read.bytes)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl VirtualDisk for BackupDisk {
    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, blockstore::Error> {
        let beyond = blockstore::Error::Invalid("the range ends beyond the disk");
        let (mut next, end) = (at.0, at.0.checked_add(length).ok_or(beyond)?);
        let mut parts = Vec::new();
        while next < end {
            let part = (end - next).min(CHUNK - next % CHUNK);
            parts.push(self.read_in_chunk(next, part).await.map_err(|it| disk_error(&it, next))?);
            next += part;
        }
        let mut traffic = self.traffic.lock();
        traffic.reads += 1;
        traffic.read_bytes += length;
        Ok(if parts.len() == 1 { parts.remove(0) } else { parts.concat().into() })
    }

    async fn write(
        &self,
        _: Offset,
        _: Vec<Bytes>,
        _: Durability,
    ) -> Result<(), blockstore::Error> {
        Err(READ_ONLY)
    }

    async fn version(&self, _: Offset) -> Result<BlockVersion, blockstore::Error> {
        Err(blockstore::Error::Invalid("a backup has no block versions"))
    }

    async fn write_if(
        &self,
        _: Offset,
        _: Vec<Bytes>,
        _: BlockVersion,
    ) -> Result<(), blockstore::Error> {
        Err(READ_ONLY)
    }

    async fn discard(&self, _: Offset, _: u64) -> Result<(), blockstore::Error> {
        Err(READ_ONLY)
    }

    async fn flush(&self) -> Result<(), blockstore::Error> {
        Ok(())
    }

    async fn fence(&self, _: Fence) -> Result<(), blockstore::Error> {
        Err(READ_ONLY)
    }

    async fn space(&self) -> Result<Space, blockstore::Error> {
        Ok(Space { total: self.image.manifest().summary.size_bytes, free: 0 })
    }

    async fn reserve(&self, _: SpaceRequest) -> Result<u64, blockstore::Error> {
        Ok(0)
    }

    async fn has_snapshots(&self) -> Result<bool, blockstore::Error> {
        Ok(false)
    }

    async fn own_blocks_near(&self, _: Offset) -> Vec<Offset> {
        Vec::new()
    }

    fn journal_store(&self) -> Option<Arc<dyn JournalStore>> {
        None
    }

    fn flow(&self, _: blockstore::Direction) -> Option<blockstore::Flow> {
        None
    }

    fn hosts(&self, _: Offset) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn traffic(&self) -> Traffic {
        *self.traffic.lock()
    }
}

/// The errors of a disk cannot carry the cause, so it is logged.
fn disk_error(error: &Error, offset: u64) -> blockstore::Error {
    match error {
        Error::Damaged(_) => {
            tracing::info!(%error, offset, "a part of the backup is damaged");
            blockstore::Error::Damaged { offset }
        }
        Error::Removed(_) => blockstore::Error::Invalid("the backup was removed by a prune"),
        _ => {
            tracing::warn!(%error, "cannot read the backup");
            blockstore::Error::Invalid("the backup repository cannot be read")
        }
    }
}
