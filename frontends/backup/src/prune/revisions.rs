//! Replaces manifests without overwriting an object.
//!
//! A prune deletes a revision only after it has stored a greater one itself, and has found its lock
//! intact afterwards. It never relies on the revision of another prune, which a third may yet delete.

use super::mark::packs_if_complete;
use crate::{
    error::{Error, Result},
    format::{manifest::Manifest, names::Kind},
    lock::Lock,
    meter::Meter,
    packs::Packs,
    repository::{Backup, ManifestObject, Repository},
    verify::{Checker, Depth, Share},
};

/// Stores `manifest` as the successor of the revisions `old`, and deletes those.
pub(super) async fn replace(
    repository: &Repository,
    lock: &Lock,
    mut manifest: Manifest,
    old: &[ManifestObject],
) -> Result<ManifestObject> {
    let greatest = old.iter().map(|object| object.name).max().unwrap_or(manifest.name);
    manifest.name = greatest.next(repository.world.rng());
    let new = lock.publish(manifest).await?;
    for object in old {
        repository.delete_manifest(object.name).await?;
    }
    Ok(new)
}

/// Replaces the revisions of each backup that a repair or an interrupted prune has left with
/// several, or whose manifest has lost one of its two objects. If the storage is full, they stay.
pub(super) async fn settle(
    repository: &Repository,
    lock: &Lock,
    packs: &Packs,
    meter: &Meter,
) -> Result<()> {
    let mut objects = repository.manifest_objects(Kind::Backup).await?;
    objects.sort_by_key(|object| object.name);
    let groups = objects.chunk_by(|one, next| one.name.id == next.name.id);
    let groups: Vec<Vec<ManifestObject>> = groups.map(<[_]>::to_vec).collect();
    for revisions in groups {
        let Some(manifest) = best_revision(repository, &revisions, packs, meter).await? else {
            continue;
        };
        match replace(repository, lock, manifest, &revisions).await {
            Err(error @ Error::Storage(_)) => tracing::info!(%error, "keeping several revisions"),
            Err(error) => return Err(error),
            Ok(_) => {}
        }
    }
    Ok(())
}

/// The greatest revision that has all its packs, or else the greatest that can be read. An earlier
/// one must have intact data too. Returns `None` for a single revision that needs no repair.
async fn best_revision(
    repository: &Repository,
    revisions: &[ManifestObject],
    packs: &Packs,
    meter: &Meter,
) -> Result<Option<Manifest>> {
    if let [only] = *revisions {
        return match repository.load(only).await {
            Ok(it) if it.has_spare() && !repository.faulty_objects(only).await?.is_empty() => {
                Ok(Some(it))
            }
            Ok(_) | Err(Error::Damaged(_)) => Ok(None),
            Err(error) => Err(error),
        };
    }
    for (age, object) in revisions.iter().rev().enumerate() {
        if packs_if_complete(repository, *object, packs, meter).await?.is_none() {
            continue;
        }
        let manifest = repository.load(*object).await?;
        let backup =
            Backup { id: object.name.id, summary: manifest.summary.clone(), object: *object };
        // No check covers a replaced revision, and a repair has replaced it because of rot.
        let mut checker = Checker::new(repository, packs, Depth::Data(Share::ALL), meter);
        if age == 0 || checker.check(vec![backup]).await?.iter().all(|it| !it.has_lost_data()) {
            return Ok(Some(manifest));
        }
    }
    for object in revisions.iter().rev() {
        match repository.load(*object).await {
            Err(Error::Damaged(_)) => {}
            loaded => return loaded.map(Some),
        }
    }
    Ok(None)
}
