//! The snapshots of a volume, as a backup reads them.

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;
use backup::{Error, SnapshotInfo, Source};
use blockstore::{
    Offset, VirtualDisk,
    changes::{ChangedChunk, Granularity},
    snapshot::Snapshot,
};
use bytes::Bytes;
use client::{
    Connector,
    failure::{Failure, Kind, Outcome},
};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};

use super::volume_error;

/// How a repository names `snapshot`.
pub(super) async fn describe(connector: &Connector, snapshot: &Snapshot) -> Outcome<SnapshotInfo> {
    let identity = connector.snapshot_identity(snapshot).await?;
    Ok(SnapshotInfo::new(snapshot.name.clone(), identity, snapshot.created))
}

/// The complete snapshots of the connector's volume whose names are `wanted`, by their identities.
pub(super) async fn by_identity(
    connector: &Connector,
    wanted: impl Fn(&str) -> bool,
) -> Outcome<BTreeMap<String, Snapshot>> {
    let (catalog, mut found) = (connector.catalog().await?, BTreeMap::new());
    for snapshot in catalog.snapshots(connector.volume().handle) {
        if snapshot.is_complete && wanted(&snapshot.name) {
            found.insert(connector.snapshot_identity(snapshot).await?, snapshot.clone());
        }
    }
    Ok(found)
}

/// The snapshots that one backup uses.
pub(super) struct Snapshots {
    connector: Connector,
    /// By identity.
    open: BTreeMap<String, (Snapshot, Arc<dyn VirtualDisk>)>,
}

impl Snapshots {
    pub(super) async fn open(
        connector: &Connector,
        snapshots: BTreeMap<String, Snapshot>,
    ) -> Outcome<Self> {
        let mut open = BTreeMap::new();
        for (identity, snapshot) in snapshots {
            let disk = connector.open_snapshot_disk(&snapshot).await?;
            open.insert(identity, (snapshot, disk));
        }
        Ok(Self { connector: connector.clone(), open })
    }

    fn find(&self, info: &SnapshotInfo) -> Result<&(Snapshot, Arc<dyn VirtualDisk>), Error> {
        let missing = || Error::Volume(format!("there is no snapshot {}", info.name).into());
        self.open.get(&info.identity).ok_or_else(missing)
    }
}

#[async_trait]
impl Source for Snapshots {
    fn has_snapshot(&self, snapshot: &SnapshotInfo) -> bool {
        self.open.contains_key(&snapshot.identity)
    }

    async fn changes(
        &self,
        from: Option<&SnapshotInfo>,
        to: &SnapshotInfo,
    ) -> Result<BoxStream<'static, Result<ChangedChunk, Error>>, Error> {
        let from = from.map(|from| self.find(from)).transpose()?.map(|(snapshot, _)| snapshot);
        let listed = self.connector.list_changes(from, &self.find(to)?.0, Granularity::Block).await;
        let chunks = stream::try_unfold(listed.map_err(volume_error)?, |mut changes| async move {
            let chunk = changes.next().await.map_err(volume_error)?;
            Ok(chunk.map(|chunk| (chunk, changes)))
        });
        Ok(chunks.boxed())
    }

    async fn read(
        &self,
        snapshot: &SnapshotInfo,
        offset: u64,
        length: u64,
    ) -> Result<Bytes, Error> {
        self.find(snapshot)?.1.read(Offset(offset), length).await.map_err(|error| {
            let (kind, remedy) = match error {
                blockstore::Error::Damaged { .. } => {
                    (Kind::Damage, "; `plumeria fsck --data` names the file: write or delete it")
                }
                blockstore::Error::Stalled { .. } | blockstore::Error::Unreachable => {
                    (Kind::Unreachable, "")
                }
                _ => (Kind::Failed, ""),
            };
            let message = format!("cannot read snapshot {}: {error}{remedy}", snapshot.name);
            volume_error(Failure::new(kind, message))
        })
    }
}
