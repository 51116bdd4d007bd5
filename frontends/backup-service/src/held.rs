//! Which backup a restored volume holds.

use backup::{Backup, BackupId, RestoreNote};
use client::restore::{Earlier, Record};

/// Ends the label of a restore that has written zeros for damaged parts.
pub(super) const PARTIAL: &str = "partial";

/// The backup of a restore. For one of release 0.3.0, that is known only while it is in `backups`.
pub(super) fn note_of(record: &Record, backups: &[Backup]) -> Option<RestoreNote> {
    if let Some(evidence) = &record.evidence {
        return RestoreNote::decode(&evidence.note);
    }
    let id = record.label.strip_suffix(PARTIAL).unwrap_or(&record.label);
    let backup = backups.iter().find(|it| Some(it.id) == BackupId::parse(id))?;
    Some(RestoreNote { is_whole: id == record.label, ..note_for(backup) })
}

pub(super) fn note_for(backup: &Backup) -> RestoreNote {
    let ancestry = backup.summary.ancestry();
    RestoreNote { backup: backup.id.to_string(), ancestry, is_whole: true }
}

/// The backup of the volume's last finished restore.
pub(super) fn held(earlier: &Earlier, backups: &[Backup]) -> Option<RestoreNote> {
    let finished = earlier.record.as_ref().filter(|it| it.done_below.is_none());
    note_of(finished.or(earlier.snapshots.last().map(|it| &it.record))?, backups)
}
