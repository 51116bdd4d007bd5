//! Lists what a backup or a restore lacks, and finds the list that a restore has left in its volume.

use std::sync::Arc;

use backup::{Backup, Damage, Losses, Repository};
use blockstore::VirtualDisk;
use client::{
    Connector,
    failure::{Kind, OrFail as _, Outcome},
    restore::{Earlier, read_report},
};

use crate::{failure, held::note_of};

/// Names what `damage` affects in `backup`.
pub async fn losses_in(
    repository: &Repository,
    backup: &Backup,
    damage: &Damage,
) -> Outcome<Losses> {
    if damage.bytes == 0 {
        return Ok(Losses::default());
    }
    trace(&repository.open_disk(backup).await.map_err(failure)?, backup, damage).await
}

/// Names what `damage` affects on `disk`, which has the rest of `backup`.
pub(crate) async fn trace(
    disk: &Arc<dyn VirtualDisk>,
    backup: &Backup,
    damage: &Damage,
) -> Outcome<Losses> {
    let ranges = damage.ranges.iter().map(|it| (it.start, it.end - it.start));
    let is_incomplete = ranges.clone().map(|(_, length)| length).sum::<u64>() < damage.bytes;
    let (id, bytes) = (backup.id.to_string(), damage.bytes);
    let losses = Losses { backup: id, bytes, is_incomplete, ..Losses::default() };
    if backup.summary.volume.raw_bytes.is_some() {
        return Ok(Losses { ranges: ranges.collect(), ..losses });
    }
    let files = match fs::find_incomplete_files(disk, &damage.ranges).await {
        // The superblock is lost.
        Err(fs::Error::Disk(blockstore::Error::Damaged { .. })) => vec!["/".to_owned()],
        found => found.or_fail(Kind::Failed, || "cannot find the damaged files".into())?,
    };
    Ok(Losses { files, ..losses })
}

/// The last restore of a volume, if it had losses.
pub struct LossyRestore {
    /// The ID of its backup.
    pub backup: String,
    /// `None` if a release up to 0.4.0 has made it.
    pub losses: Option<Losses>,
    /// The name of its snapshot, unless that was deleted.
    pub snapshot: Option<String>,
}

impl LossyRestore {
    /// Returns `None` if the connector's volume was never restored, or was whole after its last restore.
    pub async fn read(connector: &Connector) -> Outcome<Option<Self>> {
        let Earlier { record, snapshots } = Earlier::read(connector).await?;
        let Some(record) = record.filter(|it| it.done_below.is_none()) else { return Ok(None) };
        let Some(note) = note_of(&record, &[]).filter(|it| !it.is_whole) else { return Ok(None) };
        let losses = Losses::decode(&read_report(connector).await?);
        let losses = losses.filter(|it| it.backup == note.backup);
        let snapshot = snapshots.into_iter().rfind(|it| it.record.label == record.label);
        Ok(Some(Self {
            backup: note.backup,
            losses,
            snapshot: snapshot.map(|it| it.snapshot.name),
        }))
    }
}
