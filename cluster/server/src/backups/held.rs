//! Which backup a restored volume holds, and which others may replace it.

use backup::{
    Backup, BackupId, Listing,
    internal::{self, Newest, RestoreNote},
};
use client::{
    failure::{Failure, Kind, Outcome},
    format_time,
    internal::restore::{Earlier, Record},
};

use super::restore::Request;

/// Ends the label of a restore that has written zeros for damaged parts.
pub(super) const PARTIAL: &str = "partial";

/// The backup of a restore. For one of release 0.3.0, that is known only while it is in `backups`.
pub(super) fn note_of(record: &Record, backups: &[Backup]) -> Option<RestoreNote> {
    if let Some(evidence) = &record.evidence {
        return RestoreNote::decode(&evidence.note);
    }
    let id = record.label.strip_suffix(PARTIAL).unwrap_or(&record.label);
    let backup = backups.iter().find(|it| Some(it.id) == BackupId::parse(id))?;
    Some(note_for(backup, id == record.label))
}

pub(super) fn note_for(backup: &Backup, is_whole: bool) -> RestoreNote {
    let ancestry = internal::ancestry(&backup.summary);
    RestoreNote { backup: backup.id.to_string(), ancestry, is_whole }
}

/// The backup of the volume's last finished restore.
pub(super) fn held(earlier: &Earlier, backups: &[Backup]) -> Option<RestoreNote> {
    let finished = earlier.record.as_ref().filter(|it| it.done_below.is_none());
    note_of(finished.or(earlier.snapshots.last().map(|it| &it.record))?, backups)
}

/// Refuses a backup that does not continue the `held` one, or that may not be the one that the
/// operator means.
pub(super) fn check(
    request: &Request<'_>,
    held: Option<&RestoreNote>,
    listing: &Listing,
) -> Outcome {
    let Request { backup, volume, overwrite, is_named, .. } = *request;
    let (new, id) = (internal::ancestry(&backup.summary), backup.id);
    let refuse = |message: String| Err(Failure::new(Kind::Failed, message));
    if let Some(held) = held
        && !(new.descends_from(held.ancestry.point) || (is_named && overwrite))
    {
        let relation = match &held.ancestry {
            held if held.descends_from(new.point) => "is older than",
            held if held.is_related_to(&new) => "has diverged from",
            _ => "is not known to be related to",
        };
        return refuse(format!(
            "backup {id} ({}) {relation} backup {} ({}), which volume {volume} holds: see `plumeria \
             backup ls`. To restore it all the same, add --backup {id} --overwrite; a snapshot then \
             keeps the present content",
            format_time(new.point.time),
            held.backup,
            format_time(held.ancestry.point.time),
        ));
    }
    if is_named {
        return Ok(());
    }
    let name = &backup.summary.volume.name;
    let same: Vec<&Backup> =
        listing.backups.iter().filter(|it| it.summary.volume.name == *name).collect();
    let rivals = internal::newest(&same).map(|Newest { rivals, .. }| rivals).unwrap_or_default();
    // A standby goes on following its own lineage.
    let followed = held.filter(|_| !overwrite).map(|it| it.ancestry.point);
    let is_choice = |rival: &&Backup| {
        followed.is_none_or(|point| internal::ancestry(&rival.summary).descends_from(point))
    };
    match rivals.into_iter().rfind(is_choice) {
        None => Ok(()),
        Some(rival) => refuse(format!(
            "the backups {id} ({}) and {} ({}) are from two volumes named {name} that were in use at \
             the same time: see `plumeria backup ls`, and choose one with --backup",
            format_time(backup.summary.snapshot.created),
            rival.id,
            format_time(rival.summary.snapshot.created),
        )),
    }
}
