//! Opens snapshots for reading. That needs no session.

use std::sync::Arc;

use async_trait::async_trait;
use blockstore::{
    Fence, VirtualDisk,
    client::ClientConfig,
    map::MAIN,
    snapshot::{Catalog, Snapshot},
};
use fs::{Fs, SnapshotSource};

use crate::{
    cluster::open_volume,
    connect::Connector,
    error::{Context as _, Error},
    snapshots::find,
};

impl Connector {
    /// Opens the disk of a snapshot. Writes to it fail.
    ///
    /// # Errors
    /// If the volume map cannot be read.
    pub async fn open_snapshot_disk(
        &self,
        snapshot: &Snapshot,
    ) -> Result<Arc<dyn VirtualDisk>, Error> {
        let (volume, near) = (snapshot.handle, self.config.local_host.clone());
        let config = ClientConfig { volume, near, ..ClientConfig::new(Fence(0)) };
        let cluster = &self.cluster;
        Ok(open_volume(&self.world, &cluster.map, &cluster.block_servers, config).await?)
    }

    /// Starts a read-only file system on the snapshot `name`.
    ///
    /// # Errors
    /// [`Error::Refused`] if there is no such snapshot; otherwise the step that failed.
    pub async fn open_snapshot(&self, name: &str) -> Result<Arc<Fs>, Error> {
        let catalog = self.catalog().await?;
        let disk = self.open_snapshot_disk(find(&catalog, MAIN, name)?).await?;
        let opened = Fs::open_snapshot(self.world.clone(), disk, self.config.fs.clone()).await;
        opened.or_failed("cannot open the snapshot")
    }
}

fn unreachable(_: Error) -> fs::Error {
    blockstore::Error::Unreachable.into()
}

fn complete(catalog: &Catalog) -> impl Iterator<Item = &Snapshot> {
    catalog.snapshots(MAIN).iter().filter(|snapshot| snapshot.is_complete)
}

#[async_trait]
impl SnapshotSource for Connector {
    async fn list(&self) -> Result<Vec<(u32, String)>, fs::Error> {
        let catalog = self.catalog().await.map_err(unreachable)?;
        Ok(complete(&catalog).map(|snapshot| (snapshot.id, snapshot.name.clone())).collect())
    }

    async fn open(&self, id: u32) -> Result<Arc<dyn VirtualDisk>, fs::Error> {
        let catalog = self.catalog().await.map_err(unreachable)?;
        let snapshot = complete(&catalog).find(|it| it.id == id).ok_or(fs::Error::Stale)?;
        self.open_snapshot_disk(snapshot).await.map_err(unreachable)
    }
}
