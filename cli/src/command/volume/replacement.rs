//! Notices a restore or a revert of a volume that is read without a lock, which would keep them out.

use std::sync::Arc;

use async_trait::async_trait;
use blockstore::{Error, Fence, PAGE, VirtualDisk, ids::Volume, map::MapClient};
use client::OutagePolicy;
use fs::layout::geometry::RESTORE_RECORD;
use futures_util::future::try_join;
use nbd::Content;
use world::World;

pub(super) struct Watch {
    world: World,
    map: MapClient,
    disk: Arc<dyn VirtualDisk>,
    volume: Volume,
    /// The result of [`Self::marks`] at the start.
    first: (Vec<u8>, Fence),
}

impl Watch {
    pub(super) async fn start(
        world: &World,
        map: &MapClient,
        disk: Arc<dyn VirtualDisk>,
        volume: Volume,
    ) -> Result<Self, Error> {
        let (world, map, first) = (world.clone(), map.clone(), Default::default());
        let watch = Self { world, map, disk, volume, first };
        Ok(Self { first: watch.marks().await?, ..watch })
    }

    /// A restore changes its record before any data, and a revert the catalog.
    async fn marks(&self) -> Result<(Vec<u8>, Fence), Error> {
        let record = async {
            match self.disk.read(RESTORE_RECORD, PAGE).await {
                Err(Error::Damaged { .. }) => Ok(Vec::new()),
                read => read.map(Vec::from),
            }
        };
        let revert = async {
            let catalog = self.map.catalog(self.world.clock.now() + OutagePolicy::DEFAULT_TIMEOUT);
            catalog.await.map(|it| it.last_revert(self.volume)).map_err(|_| Error::Unreachable)
        };
        try_join(record, revert).await
    }
}

#[async_trait]
impl Content for Watch {
    async fn is_replaced(&self) -> Result<bool, Error> {
        Ok(self.marks().await? != self.first)
    }
}
