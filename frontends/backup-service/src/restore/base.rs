//! Finds out what a volume holds already, so that a restore writes only the rest.

use std::{ops::Range, sync::Arc};

use backup::{
    Backup, BackupId, Candidate, Error, Listing, Meter, Repository, TargetState, differences,
};
use blockstore::{BLOCK, Offset, VirtualDisk, changes::Granularity};
use client::{
    Connector, History,
    failure::{Failure, Kind, Outcome},
    restore::{Earlier, Restore, Restored},
};
use fs::layout::geometry::is_data_page;

use crate::{failure, held::note_of};

/// The snapshot of the last restore, and the backup that it is known to equal.
pub(super) struct Base {
    pub(super) restored: Restored,
    pub(super) backup: Backup,
}

impl Base {
    /// Returns `None` unless that restore was whole, and the cluster has accepted no loss since.
    pub(super) async fn find(
        volume: &Connector,
        (repository, listing): (&Repository, &Listing),
        earlier: &Earlier,
    ) -> Outcome<Option<Self>> {
        let history = History::read(volume).await?;
        let find = || {
            earlier.record.as_ref().filter(|live| live.done_below.is_none())?;
            let restored = earlier.snapshots.last().filter(|it| it.record.done_below.is_none())?;
            let note = note_of(&restored.record, &listing.backups)?;
            let backup =
                listing.backups.iter().find(|it| Some(it.id) == BackupId::parse(&note.backup))?;
            let is_trusted = note.is_whole && restored.record.is_from(history);
            is_trusted.then(|| Self { restored: restored.clone(), backup: backup.clone() })
        };
        let Some(base) = find() else { return Ok(None) };
        match repository.open_disk(&base.backup).await {
            Err(Error::Damaged(_) | Error::Removed(_)) => Ok(None),
            opened => opened.map(|_| Some(base)).map_err(failure),
        }
    }

    /// Fails if `backup` is known to be damaged where the base is not. A restore would stop there, and
    /// leave the volume unusable.
    pub(super) async fn require_difference(
        &self,
        repository: &Repository,
        backup: &Backup,
        meter: &Meter,
    ) -> Outcome {
        let damage_of = async |id: BackupId| {
            let verified = repository.verify(Some(id), false, meter).await.map_err(failure)?;
            Outcome::Ok(
                verified.backups.into_iter().flat_map(|it| it.damage.ranges).collect::<Vec<_>>(),
            )
        };
        let new =
            if backup.id == self.backup.id { Vec::new() } else { damage_of(backup.id).await? };
        let old = if new.is_empty() { Vec::new() } else { damage_of(self.backup.id).await? };
        let is_shared = |range: &Range<u64>| {
            let next = old.get(old.partition_point(|it| it.end < range.end));
            next.is_some_and(|it| it.start <= range.start)
        };
        if new.iter().all(is_shared) {
            return Ok(());
        }
        let message = format!(
            "backup {} is damaged, so the volume was left as it is: see `plumeria backup verify`. \
             --accept-data-loss restores all that is intact",
            backup.id
        );
        Err(Failure::new(Kind::Damage, message))
    }

    /// Reads the snapshot, and returns whether it still equals the backup.
    pub(super) async fn is_intact(
        &self,
        volume: &Connector,
        repository: &Repository,
        meter: &Meter,
    ) -> Outcome<bool> {
        let snapshot = &self.restored.snapshot;
        let disk: Arc<dyn VirtualDisk> = volume.open_snapshot_disk(snapshot).await?;
        let listed = match volume.list_changes(None, snapshot, Granularity::Block).await {
            Ok(changes) => changes.into_sorted().await?,
            // The superblock is lost. If the cluster has failed instead, so does the next step.
            Err(_) => return Ok(false),
        };
        let stored =
            listed.iter().filter(|it| it.is_stored).map(|it| it.offset..it.end()).collect();
        let is_converted: fn(u64) -> bool = match volume.volume().size {
            Some(_) => |_| false,
            None => |offset| !is_data_page(Offset(offset)),
        };
        let candidate = Candidate { disk, stored, is_converted };
        match differences(repository, &self.backup, candidate, meter).await {
            Err(Error::Removed(_)) => Ok(false),
            found => Ok(found.map_err(failure)?.is_empty()),
        }
    }
}

/// What the volume of `restore` holds. Without a `base`, its blocks are compared with `backup`.
pub(super) async fn survey(
    restore: &Restore,
    base: Option<Base>,
    (repository, backup): (&Repository, &Backup),
    meter: &Meter,
) -> Outcome<TargetState> {
    let mut state = TargetState::default();
    let previous = restore.previous().map(|(_, snapshot)| snapshot.id);
    if let Some(base) = base.filter(|it| previous == Some(it.restored.snapshot.id)) {
        state.differences = restore.differences(Some(&base.restored.snapshot)).await?;
        state.base = Some(base.backup);
        return Ok(state);
    }
    state.differences = restore.differences(None).await?;
    // A new file system has only the block with the mark.
    let empty_end = if restore.volume().size.is_some() { 0 } else { BLOCK };
    if state.differences.last().is_some_and(|last| last.end > empty_end) {
        let disk = restore.disk();
        let stored = std::mem::take(&mut state.differences);
        let candidate = Candidate { disk, stored, is_converted: |_| false };
        state.differences =
            differences(repository, backup, candidate, meter).await.map_err(failure)?;
        state.base = Some(backup.clone());
    }
    Ok(state)
}
