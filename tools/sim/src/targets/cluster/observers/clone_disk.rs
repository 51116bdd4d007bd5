//! The virtual disk of a session that does not use the main volume. Only its fences are recorded.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use blockstore::{
    Durability, Error, Fence, Offset, Space, SpaceRequest, Traffic, VirtualDisk,
    quorum::JournalStore,
};
use bytes::Bytes;
use lockservice::SessionId;

use super::Observers;

pub(super) struct CloneDisk {
    pub(super) disk: Arc<dyn VirtualDisk>,
    pub(super) session: SessionId,
    pub(super) observers: Observers,
}

#[async_trait]
impl VirtualDisk for CloneDisk {
    async fn fence(&self, dead: Fence) -> Result<(), Error> {
        self.disk.fence(dead).await?;
        let mut checker = self.observers.checker.lock();
        checker.record_fence(SessionId(dead.0));
        if !self.observers.recoverers.lock().contains(&self.session) {
            // The volume was deleted, so there is no journal to replay.
            checker.record_recovery(SessionId(dead.0), self.session);
        }
        Ok(())
    }

    fn journal_store(&self) -> Option<Arc<dyn JournalStore>> {
        self.disk.journal_store()
    }

    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        self.disk.read(at, length).await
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

    async fn space(&self) -> Result<Space, Error> {
        self.disk.space().await
    }

    async fn reserve(&self, ask: SpaceRequest) -> Result<u64, Error> {
        self.disk.reserve(ask).await
    }

    async fn has_snapshots(&self) -> Result<bool, Error> {
        self.disk.has_snapshots().await
    }

    fn hosts(&self, at: Offset) -> BTreeSet<String> {
        self.disk.hosts(at)
    }

    fn traffic(&self) -> Traffic {
        self.disk.traffic()
    }
}
