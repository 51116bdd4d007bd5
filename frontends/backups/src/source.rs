//! The snapshots of a volume, as a backup reads them.

use std::sync::Arc;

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
    internal::History,
};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};

use super::volume_error;

/// How a repository names `snapshot`.
pub(super) fn describe(history: History, snapshot: &Snapshot) -> SnapshotInfo {
    SnapshotInfo::new(snapshot.name.clone(), history.identify(snapshot), snapshot.created)
}

/// The one of `snapshots` that `info` names, if the cluster has lost nothing since.
pub(super) fn find<'a>(
    snapshots: &'a [Snapshot],
    history: History,
    info: &SnapshotInfo,
) -> Option<&'a Snapshot> {
    let found = snapshots.iter().find(|it| it.is_complete && it.name == info.name)?;
    (describe(history, found) == *info).then_some(found)
}

/// The snapshots that one backup uses.
pub(super) struct Snapshots {
    connector: Connector,
    history: History,
    open: Vec<(Snapshot, Arc<dyn VirtualDisk>)>,
}

impl Snapshots {
    pub(super) async fn open(
        connector: &Connector,
        history: History,
        snapshots: Vec<Snapshot>,
    ) -> Outcome<Self> {
        let mut open = Vec::new();
        for snapshot in snapshots {
            let disk = connector.open_snapshot_disk(&snapshot).await?;
            open.push((snapshot, disk));
        }
        Ok(Self { connector: connector.clone(), history, open })
    }

    fn find(&self, info: &SnapshotInfo) -> Result<&(Snapshot, Arc<dyn VirtualDisk>), Error> {
        let missing = || Error::Volume(format!("there is no snapshot {}", info.name).into());
        self.open.iter().find(|(it, _)| describe(self.history, it) == *info).ok_or_else(missing)
    }
}

#[async_trait]
impl Source for Snapshots {
    fn has_snapshot(&self, snapshot: &SnapshotInfo) -> bool {
        self.find(snapshot).is_ok()
    }

    async fn confirm(&self) -> Result<(), Error> {
        self.history.confirm(&self.connector).await.map_err(volume_error)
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
