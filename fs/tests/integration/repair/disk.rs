//! A disk with pages that no replica has intact. As on the block servers, only a discard or a write
//! of the whole page makes such a page readable again.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use blockstore::{
    Durability, Error, Fence, Offset, PAGE, Space, SpaceRequest, Traffic, VirtualDisk,
};
use bytes::Bytes;
use parking_lot::Mutex;

/// The addresses of the unreadable pages.
pub(super) type Unreadable = Arc<Mutex<BTreeSet<u64>>>;

pub(super) struct LossyDisk {
    pub disk: Arc<dyn VirtualDisk>,
    pub unreadable: Unreadable,
}

impl LossyDisk {
    fn heal(&self, Offset(at): Offset, length: u64) {
        self.unreadable.lock().retain(|page| *page < at || page + PAGE > at + length);
    }
}

#[async_trait]
impl VirtualDisk for LossyDisk {
    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        let lost = self.unreadable.lock().range(at.0 / PAGE * PAGE..at.0 + length).next().copied();
        match lost {
            Some(offset) => Err(Error::Damaged { offset }),
            None => self.disk.read(at, length).await,
        }
    }
    async fn write(&self, at: Offset, data: Vec<Bytes>, when: Durability) -> Result<(), Error> {
        let length = data.iter().map(|piece| piece.len() as u64).sum();
        self.disk.write(at, data, when).await.map(|()| self.heal(at, length))
    }
    async fn discard(&self, at: Offset, length: u64) -> Result<(), Error> {
        self.disk.discard(at, length).await.map(|()| self.heal(at, length))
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
    fn traffic(&self) -> Traffic {
        self.disk.traffic()
    }

    async fn has_snapshots(&self) -> Result<bool, Error> {
        Ok(false)
    }
}
