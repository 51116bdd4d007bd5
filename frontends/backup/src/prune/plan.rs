//! Decides what a prune keeps. In doubt, it keeps.

use std::collections::BTreeSet;

use super::{PruneRequest, mark::mark, unfinished};
use crate::{
    error::{Error, Result},
    format::names::{BackupId, Kind, ManifestName, PackId},
    meter::Meter,
    repository::{Backup, Folder, Listing, ManifestObject, Repository, current},
    scan::Packs,
    verify::{Checker, Depth},
};

#[derive(Default)]
pub(super) struct Plan {
    pub(super) kept: Vec<Backup>,
    pub(super) removed: Vec<BackupId>,
    /// Those of `kept` that are damaged.
    pub(super) damaged: Vec<BackupId>,
    /// All revisions of `kept`.
    pub(super) manifests: Vec<ManifestObject>,
    /// The checkpoints and pending manifests that stay.
    pub(super) unfinished: Vec<ManifestName>,
    /// The packs that are neither deleted nor emptied, however little of them is used.
    pub(super) pinned: BTreeSet<PackId>,
}

impl Plan {
    /// Also counts the used bytes of `packs`.
    pub(super) async fn new(
        repository: &Repository,
        request: &PruneRequest,
        packs: &mut Packs,
        meter: &Meter,
    ) -> Result<Self> {
        let folder = repository.folder(Kind::Backup).await?;
        let listing = repository.summaries(current(&folder.confirmed)).await?;
        let mut plan = Self::select(&folder, &listing, request, &[])?;
        match mark(repository, &plan.manifests, packs, meter).await {
            Ok(unsound) if unsound.is_empty() => {}
            Ok(_) | Err(Error::Damaged(_)) => {
                let (damaged, opaque) = find_damage(repository, &listing, packs, meter).await?;
                plan = Self::select(&folder, &listing, request, &damaged)?;
                if let Some(backup) = plan.kept.iter().find(|it| opaque.contains(&it.id)) {
                    return Err(needs_unknown_packs(backup.id));
                }
                plan.pinned = mark(repository, &plan.manifests, packs, meter).await?;
            }
            Err(error) => return Err(error),
        }
        let unfinished =
            unfinished::to_keep(repository, request, &folder, &plan.kept, packs, meter);
        for (name, used) in unfinished.await? {
            plan.unfinished.push(name);
            plan.pinned.extend(used);
        }
        let has_strays = packs.listed.iter().any(|pack| !plan.pinned.contains(&pack.id));
        if folder.confirmed.is_empty() && has_strays && !request.removes_unfinished {
            tracing::warn!(
                "the repository has data but no finished backup, so the data stays: its folder \
                 backups may be lost. --unfinished frees it"
            );
            plan.pinned.extend(packs.listed.iter().map(|pack| pack.id));
        }
        Ok(plan)
    }

    /// The `damaged` backups displace no others, because each may have what the others lack.
    fn select(
        folder: &Folder,
        listing: &Listing,
        request: &PruneRequest,
        damaged: &[BackupId],
    ) -> Result<Self> {
        if let Some(id) = listing.unreadable.iter().find(|id| !request.remove.contains(id)) {
            return Err(needs_unknown_packs(*id));
        }
        // Backups that are removed by their IDs do not count for the retention.
        let retain = |also: Option<BackupId>| {
            let counts =
                |id| !request.remove.contains(&id) && (also == Some(id) || !damaged.contains(&id));
            let backups: Vec<&Backup> = listing.backups.iter().filter(|it| counts(it.id)).collect();
            let is_kept =
                request.retention.keeps(&backups.iter().map(|it| &it.summary).collect::<Vec<_>>());
            let kept = backups.into_iter().zip(is_kept);
            kept.filter(|(it, is_kept)| *is_kept || !request.covers(&it.summary))
                .map(|(it, _)| it.id)
        };
        let survives = |id: &BackupId| retain(Some(*id)).any(|kept| kept == *id);
        let ids: BTreeSet<BackupId> =
            retain(None).chain(damaged.iter().copied().filter(survives)).collect();
        let (kept, removed): (Vec<_>, Vec<_>) =
            listing.backups.iter().cloned().partition(|backup| ids.contains(&backup.id));
        Ok(Self {
            kept,
            removed: listing
                .unreadable
                .iter()
                .copied()
                .chain(removed.iter().map(|it| it.id))
                .collect(),
            damaged: damaged.iter().copied().filter(|id| ids.contains(id)).collect(),
            manifests: folder
                .confirmed
                .iter()
                .copied()
                .filter(|it| ids.contains(&it.name.id))
                .collect(),
            ..Self::default()
        })
    }
}

/// The damaged backups, and those among them of which it is unknown which packs they need.
async fn find_damage(
    repository: &Repository,
    listing: &Listing,
    packs: &Packs,
    meter: &Meter,
) -> Result<(Vec<BackupId>, Vec<BackupId>)> {
    let (loadable, mut opaque) = repository.split_loadable(listing.backups.clone()).await?;
    let mut checker = Checker::new(repository, packs, Depth::Indexes, meter);
    let checked = checker.check(loadable).await?;
    let damaged = checked.iter().filter(|it| it.damage.bytes > 0).map(|it| it.backup.id);
    let damaged = damaged.chain(opaque.clone()).collect();
    opaque.extend(checker.with_lost_index);
    Ok((damaged, opaque))
}

fn needs_unknown_packs(id: BackupId) -> Error {
    Error::Damaged(format!(
        "nothing was pruned, because the manifest or an index of backup {id} is damaged, and it may \
         need any of the data: put back what `plumeria backup verify` lists, or add --remove {id}"
    ))
}
