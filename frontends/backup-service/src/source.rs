//! The snapshots of a volume, as a backup reads them.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use backup::{Error, SnapshotInfo, Source};
use blockstore::{
    CHUNK, Offset, VirtualDisk,
    changes::{ChangedChunk, Granularity},
    snapshot::Snapshot,
};
use bytes::Bytes;
use client::{
    Connector, History,
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};

use super::volume_error;

/// Only a repository of the first version stops a backup at damage.
const DAMAGE_REMEDY: &str = "; `plumeria fsck --data` names the file: write or delete it. After \
    `plumeria backup upgrade`, a backup saves the rest instead";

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

    fn is_metadata(&self, chunk: u64) -> bool {
        self.connector.volume().size.is_none() && fs::is_metadata_chunk(chunk)
    }

    fn is_damage(&self, error: &Error) -> bool {
        let Error::Volume(cause) = error else { return false };
        cause.downcast_ref::<Failure>().is_some_and(|it| it.kind == Kind::Damage)
    }

    async fn is_unused(&self, snapshot: &SnapshotInfo, lost: &[Range<u64>]) -> Result<bool, Error> {
        let mut chunks = lost.iter().flat_map(|it| it.start / CHUNK..it.end.div_ceil(CHUNK));
        if self.connector.volume().size.is_some() || !chunks.all(fs::belongs_to_files) {
            return Ok(false);
        }
        let files = fs::find_incomplete_files(&self.find(snapshot)?.1, lost).await;
        let files = files.or_fail(Kind::Failed, || "cannot find the damaged files".into());
        Ok(files.map_err(volume_error)?.is_empty())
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
                blockstore::Error::Damaged { .. } => (Kind::Damage, DAMAGE_REMEDY),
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
