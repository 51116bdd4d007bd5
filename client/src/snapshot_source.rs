//! Opens snapshots for reading. That needs no session.

use std::sync::Arc;

use async_trait::async_trait;
use blockstore::{
    Fence, VirtualDisk,
    client::ClientConfig,
    ids::Volume,
    snapshot::{Catalog, Snapshot},
};
use fs::{Fs, SnapshotSource};

use crate::{
    connect::Connector,
    error::{Context as _, Error},
    take_snapshot::find,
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
        Ok(self.open_client(config).await?)
    }

    /// Starts a read-only file system on the snapshot `name`.
    ///
    /// # Errors
    /// [`Error::Refused`] if there is no such snapshot; otherwise the step that failed.
    pub async fn open_snapshot(&self, name: &str) -> Result<Arc<Fs>, Error> {
        self.volume.require_file_system()?;
        let catalog = self.catalog().await?;
        let disk = self.open_snapshot_disk(find(&catalog, self.volume.handle, name)?).await?;
        let opened = Fs::open_snapshot(self.world.clone(), disk, self.config.fs.clone()).await;
        opened.or_failed("cannot open the snapshot")
    }
}

fn unreachable(_: Error) -> fs::Error {
    blockstore::Error::Unreachable.into()
}

fn complete(catalog: &Catalog, volume: Volume) -> impl Iterator<Item = &Snapshot> {
    catalog.snapshots(volume).iter().filter(|snapshot| snapshot.is_complete)
}

#[async_trait]
impl SnapshotSource for Connector {
    async fn list(&self) -> Result<Vec<(u32, String)>, fs::Error> {
        let catalog = self.catalog().await.map_err(unreachable)?;
        Ok(complete(&catalog, self.volume.handle)
            .map(|snapshot| (snapshot.id, snapshot.name.clone()))
            .collect())
    }

    async fn open(&self, id: u32) -> Result<Arc<dyn VirtualDisk>, fs::Error> {
        let catalog = self.catalog().await.map_err(unreachable)?;
        let snapshot = complete(&catalog, self.volume.handle)
            .find(|it| it.id == id)
            .ok_or(fs::Error::Stale)?;
        self.open_snapshot_disk(snapshot).await.map_err(unreachable)
    }
}
