//! The mark of an unfinished restore, and the record of a volume's last restore. A file system has
//! the mark in its superblock. A raw volume has only the record.

use blockstore::{Durability, PAGE, VirtualDisk};
use fs::{
    RestoreEvidence,
    layout::{geometry::RESTORE_RECORD, restore_record::RestoreRecord},
};

use crate::{
    error::{Context as _, Error},
    volume_ref::VolumeRef,
};

/// The parts around the label in the name of a restore's snapshot.
pub(crate) const PREFIX: &str = "restore-";
pub(crate) const PENDING_SUFFIX: &str = ".pending";

/// What a volume or a snapshot has recorded about its last restore.
#[derive(Clone, Debug)]
pub struct Record {
    /// Identifies the backup.
    pub label: String,
    /// See [`RestoreRecord::done_below`].
    pub done_below: Option<u64>,
    /// `None` if release 0.3.0 has made the restore.
    pub evidence: Option<RestoreEvidence>,
}

/// Returns `None` if the volume was never restored, or the record is lost.
pub(crate) async fn read_record(disk: &dyn VirtualDisk) -> Result<Option<Record>, Error> {
    let page = match disk.read(RESTORE_RECORD, PAGE).await {
        Err(blockstore::Error::Damaged { .. }) => return Ok(None),
        page => page.or_unreachable("cannot read the volume")?,
    };
    let (record, evidence) = (RestoreRecord::decode(&page), RestoreEvidence::decode(&page));
    Ok(record.map(|it| Record { label: it.label, done_below: it.done_below, evidence }))
}

/// Writes durably. `done_below` is `None` for a finished restore.
pub(crate) async fn write_record(
    disk: &dyn VirtualDisk,
    (label, evidence): (&str, &RestoreEvidence),
    done_below: Option<u64>,
) -> Result<(), Error> {
    let mut page = RestoreRecord::new(label, done_below).encode();
    evidence.encode_into(&mut page);
    let written = disk.write(RESTORE_RECORD, vec![page.into()], Durability::Now).await;
    written.or_failed("cannot record the state of the restore")
}

/// Whether a restore of `volume`, whose content is on `disk`, has begun and not finished.
pub(crate) async fn is_set(volume: &VolumeRef, disk: &dyn VirtualDisk) -> Result<bool, Error> {
    match volume.size {
        Some(_) => Ok(read_record(disk).await?.is_some_and(|it| it.done_below.is_some())),
        None => fs::restore::is_unfinished(disk).await.or_unreachable("cannot read the superblock"),
    }
}

/// Fails while the mark [is set](is_set).
pub(crate) async fn require_unset(volume: &VolumeRef, disk: &dyn VirtualDisk) -> Result<(), Error> {
    if is_set(volume, disk).await? { Err(refusal()) } else { Ok(()) }
}

/// The label in a name of the form that restores give their snapshots.
pub(crate) fn label_in(name: &str) -> Option<&str> {
    name.strip_suffix(PENDING_SUFFIX).unwrap_or(name).strip_prefix(PREFIX)
}

/// Fails if a snapshot of `disk` with this name would pass for the backup that was restored there.
pub(crate) async fn require_unreserved(disk: &dyn VirtualDisk, name: &str) -> Result<(), Error> {
    let Some(label) = label_in(name) else { return Ok(()) };
    if read_record(disk).await?.is_none_or(|record| record.label != label) {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "the name {name} is reserved for the backup that was restored into this volume; choose another"
    )))
}

/// The error for a use of a volume that has the mark.
pub(crate) fn refusal() -> Error {
    let remedy = "wait for `plumeria backup restore`, or repeat it if it was interrupted";
    Error::Refused(format!("the volume is being restored: {remedy}"))
}
