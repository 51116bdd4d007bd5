//! Decides whether a restore needs more consent than the operator has given.

use backup::{Backup, Listing, Newest, RestoreNote};
use client::{
    failure::{Failure, Kind, Outcome},
    format_time,
};

use super::Request;

/// Refuses a backup that does not continue the `held` one, or that may not be the one that the
/// operator means.
pub(super) fn check(
    request: &Request<'_>,
    held: Option<&RestoreNote>,
    listing: &Listing,
) -> Outcome {
    let Request { backup, volume, overwrite, is_named, .. } = *request;
    let new = backup.summary.ancestry();
    let id = backup.id;
    let refuse = |message: String| Err(Failure::new(Kind::Failed, message));
    let replaced = held.filter(|held| !new.descends_from(held.ancestry.point));
    let mut conflict = None;
    if let Some(held) = replaced {
        let is_older = held.ancestry.descends_from(new.point);
        let relation = match held.ancestry.is_related_to(&new) {
            _ if is_older => "is older than",
            true => "has diverged from",
            false => "is not known to be related to",
        };
        let text = format!(
            "backup {id} ({}) {relation} backup {} ({}), which volume {volume} holds",
            format_time(new.point.time),
            held.backup,
            format_time(held.ancestry.point.time),
        );
        if !overwrite || (is_older && !is_named) {
            return refuse(format!(
                "{text}: see `plumeria backup ls`. To restore it all the same, add --backup {id} \
                 --overwrite; a snapshot then keeps the present content"
            ));
        }
        conflict = Some(text);
    }
    if is_named {
        return Ok(());
    }
    let name = &backup.summary.volume.name;
    let Some(Newest { rivals, abandoned, .. }) = newest_like(backup, listing) else {
        return Ok(());
    };
    if let Some(other) = abandoned.filter(|_| held.is_none() && rivals.is_empty()) {
        let (time, other) = (format_time(other.summary.snapshot.created), other.id);
        tracing::warn!(
            "the newest backup of volume {name} does not continue backup {other} ({time}); to restore \
             that one, add --backup {other}"
        );
    }
    // A standby goes on following its own lineage.
    let followed = held.filter(|_| !overwrite).map(|it| it.ancestry.point);
    let is_choice = |rival: &&Backup| {
        followed.is_none_or(|point| rival.summary.ancestry().descends_from(point))
    };
    match rivals.into_iter().rfind(is_choice) {
        None => {
            if let Some(text) = conflict {
                tracing::warn!("{text}; a snapshot keeps the present content");
            }
            Ok(())
        }
        Some(rival) => refuse(format!(
            "the backups {id} ({}) and {} ({}) are from two volumes named {name} that were in use at \
             the same time: see `plumeria backup ls`, and choose one with --backup",
            format_time(backup.summary.snapshot.created),
            rival.id,
            format_time(rival.summary.snapshot.created),
        )),
    }
}

/// Refuses an incomplete backup, unless the operator accepts losses.
pub(super) fn require_complete(request: &Request<'_>, listing: &Listing) -> Outcome {
    let Request { backup, accepts_loss, .. } = *request;
    if accepts_loss || backup.summary.unreadable_bytes == 0 {
        return Ok(());
    }
    let is_complete = |it: &&Backup| {
        it.summary.volume == backup.summary.volume && it.summary.unreadable_bytes == 0
    };
    let complete =
        listing.backups.iter().rfind(is_complete).map(|Backup { id, summary, .. }| {
            let time = format_time(summary.snapshot.created);
            format!(", and --backup {id} the last complete one, of {time}")
        });
    let message = format!(
        "backup {} lacks data that its volume could not read, so nothing was restored: see `plumeria \
         backup verify`. --accept-data-loss restores the rest of it{}",
        backup.id,
        complete.unwrap_or_default()
    );
    Err(Failure::new(Kind::Damage, message))
}

/// Whether the repository has newer data of the backup's volume.
pub(super) fn is_step_back(backup: &Backup, listing: &Listing) -> bool {
    let point = |it: &Backup| it.summary.ancestry().point;
    newest_like(backup, listing).is_some_and(|newest| point(newest.backup) != point(backup))
}

/// The newest backup of the volumes that have the name of that of `backup`.
fn newest_like<'a>(backup: &Backup, listing: &'a Listing) -> Option<Newest<'a>> {
    let has_name = |it: &&Backup| it.summary.volume.name == backup.summary.volume.name;
    backup::newest(&listing.backups.iter().filter(has_name).collect::<Vec<_>>())
}
