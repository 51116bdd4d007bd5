//! The snapshots with which the restores of a volume have ended.

use std::sync::Arc;

use blockstore::{client::Client, snapshot::Snapshot};

use crate::{
    connect::Connector,
    error::Error,
    restore_mark::{self, PENDING_SUFFIX, PREFIX, Record},
};

/// The name of the snapshot with which the restore of `label` ends.
pub(super) fn finished_name(label: &str) -> String {
    format!("{PREFIX}{label}")
}

/// The name of the snapshot that has all blocks of `label`, and still has the mark.
pub(super) fn pending_name(label: &str) -> String {
    format!("{PREFIX}{label}{PENDING_SUFFIX}")
}

/// A snapshot that a restore has taken.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The snapshot.
    pub snapshot: Snapshot,
    /// Its record.
    pub record: Record,
}

/// What the restores of a volume have left.
#[derive(Clone, Debug, Default)]
pub struct Earlier {
    /// The record in the current content.
    pub record: Option<Record>,
    /// The last is the one that the current content has grown from, if that is among them.
    pub snapshots: Vec<Restored>,
}

impl Earlier {
    /// Reads that of the connector's volume.
    ///
    /// # Errors
    /// If the cluster is unreachable.
    pub async fn read(connector: &Connector) -> Result<Self, Error> {
        Self::read_from(connector, &connector.open_reader().await?).await
    }

    pub(super) async fn read_from(
        connector: &Connector,
        disk: &Arc<Client>,
    ) -> Result<Self, Error> {
        let (catalog, mut snapshots) = (connector.catalog().await?, Vec::new());
        for snapshot in catalog.snapshots(connector.volume.handle) {
            let Some(label) = restore_mark::label_in(&snapshot.name) else { continue };
            // A user's snapshot may have a similar name, but not the record.
            if snapshot.is_complete
                && let Some(record) =
                    restore_mark::read_record(&*disk.view_snapshot(snapshot.handle)).await?
                && record.label == label
            {
                snapshots.push(Restored { snapshot: snapshot.clone(), record });
            }
        }
        let record = restore_mark::read_record(&**disk).await?;
        // A revert may have returned to an older one.
        if let Some(live) = record.as_ref().filter(|live| live.done_below.is_none()) {
            snapshots.sort_by_key(|it| it.record.label == live.label);
        }
        Ok(Self { record, snapshots })
    }

    /// The snapshot of `label`, if its restore was the last and has completed all its steps.
    pub(super) fn completed(&self, label: &str) -> Option<&Restored> {
        let is_pending = self.snapshots.iter().any(|it| it.snapshot.name == pending_name(label));
        self.snapshots.last().filter(|it| !is_pending && it.snapshot.name == finished_name(label))
    }
}
