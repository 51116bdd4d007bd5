//! A disk on which a page that no replica has intact reads as bytes that no decoder accepts.
//! Unreadable and undecodable metadata can then be treated alike.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use blockstore::{
    Durability, Error, Fence, Offset, PAGE, Space, SpaceRequest, Traffic, VirtualDisk,
    ids::BlockVersion, quorum::JournalStore,
};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::layout::geometry::SUPERBLOCK;

/// Every byte of an unreadable page. No block type or magic number consists of this byte.
const FILLER: u8 = 0xff;

pub(super) struct TolerantDisk {
    disk: Arc<dyn VirtualDisk>,
    unreadable: Mutex<BTreeSet<Offset>>,
}

impl TolerantDisk {
    pub(super) fn new(disk: Arc<dyn VirtualDisk>) -> Arc<Self> {
        Arc::new(Self { disk, unreadable: Mutex::default() })
    }

    /// The pages that reads have found unreadable.
    pub(super) fn unreadable_pages(&self) -> BTreeSet<Offset> {
        self.unreadable.lock().clone()
    }

    /// Whether a read has found an unreadable page in `length` bytes from the page at `at`.
    pub(super) fn has_unreadable(&self, at: Offset, length: u64) -> bool {
        self.unreadable.lock().range(at..Offset(at.0 + length)).next().is_some()
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl VirtualDisk for TolerantDisk {
    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        match self.disk.read(at, length).await {
            Err(Error::Damaged { .. }) if at != SUPERBLOCK => {}
            result => return result,
        }
        let first = at.0 / PAGE;
        let end = (at.0 + length).div_ceil(PAGE);
        if end - first <= 1 {
            self.unreadable.lock().insert(Offset(first * PAGE));
            return Ok(vec![FILLER; length as usize].into());
        }
        let middle = first.midpoint(end) * PAGE;
        let low = self.read(at, middle - at.0).await?;
        let high = self.read(Offset(middle), at.0 + length - middle).await?;
        Ok([low, high].concat().into())
    }

    async fn write(&self, at: Offset, data: Vec<Bytes>, when: Durability) -> Result<(), Error> {
        self.disk.write(at, data, when).await
    }

    async fn discard(&self, at: Offset, length: u64) -> Result<(), Error> {
        self.disk.discard(at, length).await
    }

    async fn flush(&self) -> Result<(), Error> {
        self.disk.flush().await
    }

    async fn fence(&self, dead: Fence) -> Result<(), Error> {
        self.disk.fence(dead).await
    }

    async fn space(&self) -> Result<Space, Error> {
        self.disk.space().await
    }

    async fn reserve(&self, request: SpaceRequest) -> Result<u64, Error> {
        self.disk.reserve(request).await
    }

    async fn version(&self, _: Offset) -> Result<BlockVersion, Error> {
        Err(Error::Invalid("this disk does not report block versions"))
    }

    async fn write_if(&self, _: Offset, _: Vec<Bytes>, _: BlockVersion) -> Result<(), Error> {
        Err(Error::Invalid("this disk does not support conditional writes"))
    }

    async fn has_snapshots(&self) -> Result<bool, Error> {
        self.disk.has_snapshots().await
    }

    async fn own_blocks_near(&self, at: Offset) -> Vec<Offset> {
        self.disk.own_blocks_near(at).await
    }

    /// Journals are sealed through the underlying disk.
    fn journal_store(&self) -> Option<Arc<dyn JournalStore>> {
        None
    }

    fn traffic(&self) -> Traffic {
        self.disk.traffic()
    }

    fn flow(&self, direction: blockstore::Direction) -> Option<blockstore::Flow> {
        self.disk.flow(direction)
    }

    fn hosts(&self, at: Offset) -> BTreeSet<String> {
        self.disk.hosts(at)
    }
}
