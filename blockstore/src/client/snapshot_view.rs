//! Reads a snapshot through the connections and the cached map of its volume's client.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;

use super::Client;
use crate::{
    disk::{Durability, Fence, Offset, Space, SpaceRequest, Traffic, VirtualDisk},
    error::Error,
    flow::{Direction, Flow},
    ids::{BlockVersion, Volume},
    protocol::message::Freshness,
    quorum::JournalStore,
};

const READ_ONLY: Error = Error::Invalid("a snapshot cannot be changed");

struct SnapshotView {
    client: Arc<Client>,
    snapshot: Volume,
}

impl Client {
    /// A read-only disk for `snapshot`, which must be one of this client's volume. Sends no request.
    #[must_use]
    pub fn view_snapshot(self: &Arc<Self>, snapshot: Volume) -> Arc<dyn VirtualDisk> {
        Arc::new(SnapshotView { client: Arc::clone(self), snapshot })
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl VirtualDisk for SnapshotView {
    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        self.client.read_from((self.snapshot, Freshness::Strong), at, length).await
    }

    async fn write(&self, _: Offset, _: Vec<Bytes>, _: Durability) -> Result<(), Error> {
        Err(READ_ONLY)
    }

    async fn discard(&self, _: Offset, _: u64) -> Result<(), Error> {
        Err(READ_ONLY)
    }

    async fn flush(&self) -> Result<(), Error> {
        Ok(())
    }

    async fn fence(&self, _: Fence) -> Result<(), Error> {
        Err(READ_ONLY)
    }

    async fn space(&self) -> Result<Space, Error> {
        self.client.space().await
    }

    async fn reserve(&self, _: SpaceRequest) -> Result<u64, Error> {
        Ok(0)
    }

    fn traffic(&self) -> Traffic {
        self.client.traffic()
    }

    async fn version(&self, _: Offset) -> Result<BlockVersion, Error> {
        Err(Error::Invalid("a snapshot does not report block versions"))
    }

    async fn write_if(&self, _: Offset, _: Vec<Bytes>, _: BlockVersion) -> Result<(), Error> {
        Err(READ_ONLY)
    }

    async fn has_snapshots(&self) -> Result<bool, Error> {
        Ok(false)
    }

    async fn own_blocks_near(&self, _: Offset) -> Vec<Offset> {
        Vec::new()
    }

    fn journal_store(&self) -> Option<Arc<dyn JournalStore>> {
        None
    }

    fn flow(&self, direction: Direction) -> Option<Flow> {
        self.client.flow(direction)
    }

    fn hosts(&self, at: Offset) -> BTreeSet<String> {
        self.client.hosts(at)
    }
}
