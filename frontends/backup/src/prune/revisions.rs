//! Replaces manifests without overwriting an object.
//!
//! A prune deletes a revision only after it has stored a greater one itself, and has found its lock
//! intact afterwards. It never relies on the revision of another prune, which may yet withdraw it.

use super::mark::visit_frames;
use crate::{
    error::{Error, Result},
    format::manifest::Manifest,
    lock::Lock,
    meter::Meter,
    repository::{ManifestObject, Repository},
    scan::Packs,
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
        repository.store.delete(&object.name.to_string()).await?;
    }
    Ok(new)
}

/// Replaces the revisions of each backup that an interrupted prune has left with several. Returns
/// the manifests afterwards.
pub(super) async fn settle(
    repository: &Repository,
    lock: &Lock,
    mut objects: Vec<ManifestObject>,
    packs: &Packs,
    meter: &Meter,
) -> Result<Vec<ManifestObject>> {
    objects.sort_by_key(|object| object.name);
    let groups = objects.chunk_by(|one, next| one.name.id == next.name.id);
    let groups: Vec<Vec<ManifestObject>> = groups.map(<[_]>::to_vec).collect();
    let mut settled = Vec::new();
    for revisions in groups {
        match greatest_intact(repository, &revisions, packs, meter).await? {
            Some(manifest) => settled.push(replace(repository, lock, manifest, &revisions).await?),
            None => settled.extend(revisions),
        }
    }
    Ok(settled)
}

/// Returns `None` for a single revision, and if all are damaged.
async fn greatest_intact(
    repository: &Repository,
    revisions: &[ManifestObject],
    packs: &Packs,
    meter: &Meter,
) -> Result<Option<Manifest>> {
    if revisions.len() == 1 {
        return Ok(None);
    }
    for object in revisions.iter().rev() {
        let exists = |frame| packs.holding(frame).is_some();
        match visit_frames(repository, &[*object], meter, exists).await {
            Ok(()) => return repository.load(*object).await.map(Some),
            Err(Error::Damaged(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}
