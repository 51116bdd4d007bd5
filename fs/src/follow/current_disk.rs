//! The disk of a read replica, which forwards to the current snapshot.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use blockstore::{
    Durability, Error, Fence, Offset, Space, SpaceRequest, Traffic, VirtualDisk, ids::BlockVersion,
    quorum::JournalStore,
};
use bytes::Bytes;
use parking_lot::Mutex;

pub(super) struct CurrentDisk(Mutex<Arc<dyn VirtualDisk>>);

impl CurrentDisk {
    pub(super) fn new(snapshot: Arc<dyn VirtualDisk>) -> Self {
        Self(Mutex::new(snapshot))
    }

    /// Requests in flight continue on the previous snapshot.
    pub(super) fn switch(&self, snapshot: Arc<dyn VirtualDisk>) {
        *self.0.lock() = snapshot;
    }

    pub(super) fn current(&self) -> Arc<dyn VirtualDisk> {
        Arc::clone(&self.0.lock())
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl VirtualDisk for CurrentDisk {
    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        self.current().read(at, length).await
    }

    async fn write(&self, at: Offset, data: Vec<Bytes>, when: Durability) -> Result<(), Error> {
        self.current().write(at, data, when).await
    }

    async fn discard(&self, at: Offset, length: u64) -> Result<(), Error> {
        self.current().discard(at, length).await
    }

    async fn flush(&self) -> Result<(), Error> {
        self.current().flush().await
    }

    async fn fence(&self, dead: Fence) -> Result<(), Error> {
        self.current().fence(dead).await
    }

    async fn space(&self) -> Result<Space, Error> {
        self.current().space().await
    }

    async fn reserve(&self, request: SpaceRequest) -> Result<u64, Error> {
        self.current().reserve(request).await
    }

    async fn version(&self, _: Offset) -> Result<BlockVersion, Error> {
        Err(Error::Invalid("this disk does not report block versions"))
    }

    async fn write_if(&self, _: Offset, _: Vec<Bytes>, _: BlockVersion) -> Result<(), Error> {
        Err(Error::Invalid("this disk does not support conditional writes"))
    }

    async fn has_snapshots(&self) -> Result<bool, Error> {
        Ok(false)
    }

    async fn own_blocks_near(&self, _: Offset) -> Vec<Offset> {
        Vec::new()
    }

    /// A read replica has no journal.
    fn journal_store(&self) -> Option<Arc<dyn JournalStore>> {
        None
    }

    fn traffic(&self) -> Traffic {
        self.current().traffic()
    }

    fn flow(&self, direction: blockstore::Direction) -> Option<blockstore::Flow> {
        self.current().flow(direction)
    }

    fn hosts(&self, at: Offset) -> BTreeSet<String> {
        self.current().hosts(at)
    }
}
