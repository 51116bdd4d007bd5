//! Decides what a prune keeps. In doubt, it keeps.

use std::collections::BTreeSet;

use super::{
    PruneRequest,
    mark::{Unsound, mark},
    unfinished,
};
use crate::{
    error::{Error, Result},
    format::names::{BackupId, Kind, ManifestName, PackId},
    held::Held,
    meter::Meter,
    packs::Packs,
    repository::{Backup, Folder, Listing, ManifestObject, Repository, current},
    verify::{Checker, Depth},
};

#[derive(Default)]
pub(super) struct Plan {
    pub(super) kept: Vec<Backup>,
    pub(super) removed: Vec<BackupId>,
    /// The damaged backups that stay.
    pub(super) damaged: Vec<BackupId>,
    /// All readable revisions of the backups that stay.
    pub(super) manifests: Vec<ManifestObject>,
    /// The other manifests that stay: unreadable and pending ones, and checkpoints.
    pub(super) other_manifests: Vec<ManifestName>,
    pub(super) held: Held,
    /// The packs that are neither deleted nor emptied, however little of them is used.
    pub(super) pinned: BTreeSet<PackId>,
    /// The packs that are emptied because they or their spares are lost.
    pub(super) weak: BTreeSet<PackId>,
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
        let mut plan = Self::select(&folder, &listing, request, &[], &Held::default());
        let is_sound = match mark(repository, &plan.manifests, packs, meter).await {
            Ok(it) => it.damaged.is_empty() && it.weak.is_empty() && listing.unreadable.is_empty(),
            Err(Error::Damaged(_)) => false,
            Err(error) => return Err(error),
        };
        if is_sound {
            plan.held = Held::read(repository, &[]).await?;
        } else {
            plan =
                Self::around_damage(repository, (&folder, &listing), request, packs, meter).await?;
        }
        let unfinished =
            unfinished::to_keep(repository, request, &folder, &plan.kept, packs, meter);
        for (name, used) in unfinished.await? {
            plan.other_manifests.push(name);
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

    async fn around_damage(
        repository: &Repository,
        (folder, listing): (&Folder, &Listing),
        request: &PruneRequest,
        packs: &mut Packs,
        meter: &Meter,
    ) -> Result<Self> {
        let (damaged, lacks_index) = find_damage(repository, listing, packs, meter).await?;
        let mut first = Self::select(folder, listing, request, &damaged, &Held::default());
        first.set_unreadable_aside(repository).await?;
        let names = first.manifests.iter().map(|it| it.name);
        let opaque: Vec<_> =
            names.filter(|it| lacks_index.contains(&it.id)).chain(first.other_manifests).collect();
        let held = Held::read(repository, &opaque).await?;
        let mut plan = Self::select(folder, listing, request, &damaged, &held);
        plan.set_unreadable_aside(repository).await?;
        Unsound { damaged: plan.pinned, weak: plan.weak } =
            mark(repository, &plan.manifests, packs, meter).await?;
        plan.pinned.extend(packs.listed.iter().map(|pack| pack.id).filter(|id| held.has_pack(*id)));
        Ok(Self { held, ..plan })
    }

    /// The `damaged` backups displace no others, because each may have what the others lack. An
    /// incomplete one displaces only its like. A whole backup stays while its data is `held`.
    fn select(
        folder: &Folder,
        listing: &Listing,
        request: &PruneRequest,
        damaged: &[BackupId],
        held: &Held,
    ) -> Self {
        // Backups that are removed by their IDs do not count for the retention.
        let retain = |counts: &dyn Fn(&Backup) -> bool| {
            let remaining = listing.backups.iter().filter(|it| !request.remove.contains(&it.id));
            let backups: Vec<&Backup> = remaining.filter(|it| counts(it)).collect();
            let is_kept =
                request.retention.keeps(&backups.iter().map(|it| &it.summary).collect::<Vec<_>>());
            let kept = backups.into_iter().zip(is_kept);
            kept.filter(|(it, is_kept)| *is_kept || !request.covers(&it.summary))
                .map(|(it, _)| it.id)
        };
        let is_sound = |it: &Backup| !damaged.contains(&it.id);
        let is_whole = |it: &Backup| is_sound(it) && it.summary.unreadable_bytes == 0;
        let survives =
            |id: &BackupId| retain(&|it| it.id == *id || is_whole(it)).any(|kept| kept == *id);
        let is_held = |id: &BackupId| {
            held.has_backup(*id) && !damaged.contains(id) && !request.remove.contains(id)
        };
        let ids: BTreeSet<BackupId> = retain(&is_whole)
            .chain(retain(&is_sound))
            .chain(damaged.iter().copied().filter(survives))
            .chain(listing.backups.iter().map(|it| it.id).filter(is_held))
            .collect();
        let (kept, removed): (Vec<_>, Vec<_>) =
            listing.backups.iter().cloned().partition(|backup| ids.contains(&backup.id));
        let (dropped, unreadable): (Vec<_>, Vec<_>) =
            listing.unreadable.iter().partition(|id| request.remove.contains(id));
        let revisions = || folder.confirmed.iter().copied();
        let names = revisions().map(|it| it.name);
        Self {
            kept,
            removed: dropped.into_iter().chain(removed.iter().map(|it| it.id)).collect(),
            manifests: revisions().filter(|it| ids.contains(&it.name.id)).collect(),
            other_manifests: names.filter(|it| unreadable.contains(&it.id)).collect(),
            damaged: damaged
                .iter()
                .copied()
                .filter(|id| ids.contains(id))
                .chain(unreadable)
                .collect(),
            ..Self::default()
        }
    }

    async fn set_unreadable_aside(&mut self, repository: &Repository) -> Result<()> {
        for object in std::mem::take(&mut self.manifests) {
            match repository.load(object).await {
                Ok(_) => self.manifests.push(object),
                Err(Error::Damaged(_)) => self.other_manifests.push(object.name),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// The damaged backups, and those among them that have an unreadable index.
async fn find_damage(
    repository: &Repository,
    listing: &Listing,
    packs: &Packs,
    meter: &Meter,
) -> Result<(Vec<BackupId>, Vec<BackupId>)> {
    let (loadable, unloadable) = repository.split_loadable(listing.backups.clone()).await?;
    let mut checker = Checker::new(repository, packs, Depth::Indexes, meter);
    let checked = checker.check(loadable).await?;
    let damaged = checked.iter().filter(|it| it.has_lost_data()).map(|it| it.backup.id);
    Ok((damaged.chain(unloadable).collect(), checker.with_lost_index))
}
