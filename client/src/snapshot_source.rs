//! Opens snapshots for reading. That needs no session.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use blockstore::{
    Fence, VirtualDisk,
    client::{Client, ClientConfig},
    ids::Volume,
    snapshot::{Catalog, Series, Snapshot},
};
use fs::{Fs, OpenedSnapshot, SnapshotListing, SnapshotSource, UndoReply};

use crate::{
    connect::Connector,
    error::{Context as _, Error},
    history::History,
    snapshot_names::{format_time, is_automatic},
    take_snapshot::find,
    undo_snapshot::listed,
};

/// How long a mount and its kernel may cache the list of snapshots.
const LIST_LIFETIME: Duration = Duration::from_millis(50);
/// The kernel rounds a lifetime up by at most two ticks of its clock.
const LIST_EXPIRY_MARGIN: Duration = Duration::from_millis(25);

impl Connector {
    /// Waits until `.snapshots` shows the earlier changes of the catalog on every mount.
    pub(crate) async fn wait_for_cached_lists(&self) {
        self.world.clock.sleep(LIST_LIFETIME + LIST_EXPIRY_MARGIN).await;
    }

    /// Opens the disk of a snapshot. Writes to it fail.
    ///
    /// # Errors
    /// If the volume map cannot be read.
    pub async fn open_snapshot_disk(
        &self,
        snapshot: &Snapshot,
    ) -> Result<Arc<dyn VirtualDisk>, Error> {
        Ok(self.open_waiting_reader(snapshot.handle).await?)
    }

    /// `disk`, which is that of `snapshot`, behind the snapshot cache if there is one.
    async fn cached(
        &self,
        snapshot: &Snapshot,
        disk: Arc<dyn VirtualDisk>,
    ) -> Result<Arc<dyn VirtualDisk>, Error> {
        let Some(cache) = &self.snapshot_cache else { return Ok(disk) };
        Ok(cache.wrap(History::read(self).await?.identify(snapshot), disk).await)
    }

    /// Opens a disk without a session. Its reads wait for as long as the outage policy says.
    pub(crate) async fn open_waiting_reader(&self, volume: Volume) -> Result<Arc<Client>, Error> {
        let near = self.config.local_host.clone();
        let config = ClientConfig { volume, near, ..ClientConfig::new(Fence(0)) };
        let Some(policy) = self.outage_policy else { return self.open_client(config).await };
        let deadline = self.world.clock.now() + config.deadline;
        let open = self.open_client(ClientConfig { deadline: policy.timeout, ..config });
        self.world.until(deadline, open).await.or_unreachable("cannot open the virtual disk")?
    }

    /// Runs `start`, which starts a file system on a disk of [`Self::open_waiting_reader`].
    pub(crate) async fn start_reader<T>(
        &self,
        start: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        if self.outage_policy.is_none() {
            return start.await;
        }
        let deadline = self.world.clock.now() + self.config.timeout;
        self.world.until(deadline, start).await.or_unreachable("cannot read the volume")?
    }

    async fn listing_of(&self, has: fn(&Snapshot) -> bool) -> Result<SnapshotListing, fs::Error> {
        let (catalog, volume) = (self.catalog().await.map_err(unreachable)?, self.volume.handle);
        Ok(SnapshotListing {
            is_scheduled: Series::ALL.iter().any(|series| catalog.kept(volume, *series) > 0),
            snapshots: complete(&catalog, volume).filter(|it| has(it)).map(listed).collect(),
        })
    }

    /// Starts a read-only file system on the snapshot `name`.
    ///
    /// # Errors
    /// [`Error::Refused`] if there is no such snapshot; otherwise the step that failed.
    pub async fn open_snapshot(&self, name: &str) -> Result<Arc<Fs>, Error> {
        Ok(self.open_snapshot_with_id(name).await?.0)
    }

    /// As [`Self::open_snapshot`]. Also returns the snapshot's id, which is never reused.
    ///
    /// # Errors
    /// As for [`Self::open_snapshot`].
    #[world::compile_once]
    pub async fn open_snapshot_with_id(&self, name: &str) -> Result<(Arc<Fs>, u32), Error> {
        self.volume.require_file_system()?;
        let catalog = self.catalog().await?;
        let snapshot = find(&catalog, self.volume.handle, name)?;
        let disk = self.cached(snapshot, self.open_snapshot_disk(snapshot).await?).await?;
        let open = Fs::open_snapshot(self.world.clone(), disk, self.config.fs.clone());
        let open = async { open.await.or_failed("cannot open the snapshot") };
        let fs = self.start_reader(open).await?;
        if let Some(policy) = self.outage_policy {
            fs.set_outage_timeout(policy.timeout);
        }
        Ok((fs, snapshot.id))
    }
}

fn unreachable(_: Error) -> fs::Error {
    blockstore::Error::Unreachable.into()
}

fn complete(catalog: &Catalog, volume: Volume) -> impl Iterator<Item = &Snapshot> {
    catalog.snapshots(volume).iter().filter(|snapshot| snapshot.is_complete)
}

/// Of the snapshots of one second, this lists the first.
fn previous_versions<'a>(snapshots: impl Iterator<Item = &'a Snapshot>) -> Vec<(u32, String)> {
    let mut seconds = BTreeSet::new();
    let entry = |snapshot: &Snapshot| {
        let time = format_time(snapshot.created).replace(['-', ':'], ".").replace('T', "-");
        (snapshot.id, format!("@GMT-{}", time.trim_end_matches('Z')))
    };
    snapshots.filter(|snapshot| seconds.insert(snapshot.created)).map(entry).collect()
}

#[async_trait]
impl SnapshotSource for Connector {
    async fn list(&self) -> Result<Vec<(u32, String)>, fs::Error> {
        let catalog = self.catalog().await.map_err(unreachable)?;
        let snapshots = complete(&catalog, self.volume.handle);
        if self.lists_previous_versions {
            return Ok(previous_versions(snapshots));
        }
        Ok(snapshots.map(|snapshot| (snapshot.id, snapshot.name.clone())).collect())
    }

    async fn open(&self, id: u32) -> Result<OpenedSnapshot, fs::Error> {
        let catalog = self.catalog().await.map_err(unreachable)?;
        let snapshot = complete(&catalog, self.volume.handle)
            .find(|it| it.id == id)
            .ok_or(fs::Error::Stale)?;
        let shared = self.snapshot_reader.lock().upgrade();
        let reader = match shared {
            Some(reader) => reader,
            None => self.open_waiting_reader(self.volume.handle).await.map_err(unreachable)?,
        };
        *self.snapshot_reader.lock() = Arc::downgrade(&reader);
        let disk = self.cached(snapshot, reader.view_snapshot(snapshot.handle)).await;
        Ok(OpenedSnapshot {
            disk: disk.map_err(unreachable)?,
            is_automatic: is_automatic(snapshot),
        })
    }

    fn list_lifetime(&self) -> Duration {
        LIST_LIFETIME
    }

    async fn listing(&self) -> Result<SnapshotListing, fs::Error> {
        self.listing_of(|it| !it.is_undo).await
    }

    async fn undo_listing(&self) -> Result<SnapshotListing, fs::Error> {
        self.listing_of(|snapshot| snapshot.is_undo).await
    }

    async fn take_undo_snapshot(&self) -> UndoReply {
        self.request_undo_snapshot().await
    }
}
