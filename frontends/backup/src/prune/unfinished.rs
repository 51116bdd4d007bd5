//! Decides which checkpoints and pending manifests a prune keeps.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{PruneRequest, mark::packs_if_complete};
use crate::{
    error::Result,
    format::names::{Kind, ManifestName, PackId},
    meter::Meter,
    packs::Packs,
    repository::{Backup, Folder, Repository},
};

/// How long checkpoints, pending manifests and their markers are kept.
const LIFETIME: Duration = Duration::from_secs(14 * 24 * 3600);

/// Whether `time`, in seconds since 1970, is outside that lifetime.
pub(super) fn has_expired(repository: &Repository, time: i64) -> bool {
    time.abs_diff(repository.world.clock.wall().seconds) > LIFETIME.as_secs()
}

/// The manifests that may still lead to a backup, each with its packs. `folder` is that of the
/// backups, of which `kept` remain.
pub(super) async fn to_keep(
    repository: &Repository,
    request: &PruneRequest,
    folder: &Folder,
    kept: &[Backup],
    packs: &Packs,
    meter: &Meter,
) -> Result<BTreeMap<ManifestName, BTreeSet<PackId>>> {
    let mut candidates = Vec::new();
    for Backup { summary, object, .. } in repository.list_kind(Kind::Checkpoint).await?.backups {
        let is_finished = kept.iter().any(|it| {
            it.summary.volume.identity == summary.volume.identity
                && it.summary.sequence >= summary.sequence
        });
        let is_removed = request.removes_unfinished && request.covers(&summary);
        if !is_finished && !is_removed && !has_expired(repository, summary.snapshot.created) {
            candidates.push(object);
        }
    }
    // A stalled writer may still confirm a new backup, and a later prune would then rely on it.
    for (object, time) in &folder.pending {
        let is_revision = folder.confirmed.iter().any(|it| it.name.id == object.name.id);
        if !is_revision && !has_expired(repository, *time) {
            candidates.push(*object);
        }
    }
    let mut intact = BTreeMap::new();
    for object in candidates {
        let used = packs_if_complete(repository, object, packs, meter).await?;
        intact.extend(used.map(|used| (object.name, used)));
    }
    Ok(intact)
}
