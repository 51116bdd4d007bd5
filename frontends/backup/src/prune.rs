//! Removes backups, and frees the space that no other backup uses.
//!
//! A pack is deleted only after every manifest that uses it, and after the lock was checked. So a
//! prune may be killed, or stall until it loses its lock, at any point.

mod mark;
mod repack;
mod revisions;
mod unfinished;

use std::{collections::BTreeSet, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use self::mark::mark;
use crate::{
    error::{Error, Result},
    format::names::{BackupId, Kind, ManifestName, PENDING, PackId, PendingMarker},
    lock::{Lock, Purpose},
    meter::Meter,
    repository::{Backup, Listing, Repository, current},
    retention::Retention,
    scan::Packs,
    store::TEMPORARY_SUFFIX,
};

/// Limit on the data that one prune copies.
const MAX_REPACKED_BYTES: u64 = 16 << 30;
const MAX_CONCURRENT_DELETES: usize = 16;

/// What a prune removes.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct PruneRequest {
    /// The backups to keep.
    pub retention: Retention,
    /// Applies `retention` only to the volumes of this name.
    pub volume: Option<String>,
    /// Backups to remove in any case.
    pub remove: Vec<BackupId>,
    /// Changes nothing.
    pub is_dry_run: bool,
}

/// What a prune has done, or would do.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Pruned {
    /// The backups that remain, oldest first.
    pub kept: Vec<Backup>,
    /// The others.
    pub removed: Vec<BackupId>,
    /// By how much the packs have shrunk.
    pub freed_bytes: u64,
    /// The data that was copied out of packs that were mostly unused.
    pub repacked_bytes: u64,
}

/// How a pass of a prune has ended.
enum Repacking {
    NotNeeded,
    Done,
    /// The storage has failed, for this reason.
    Failed(String),
}

/// A prune that has its lock. The caller must [close](Self::close) it.
pub struct PruneSession {
    repository: Repository,
    lock: Lock,
}

impl Repository {
    /// Waits up to `wait` for running backups and prunes, and keeps new ones out.
    ///
    /// # Errors
    /// [`Error::Busy`], or if the storage fails.
    pub async fn begin_prune(&self, wait: Duration) -> Result<PruneSession> {
        let lock = Lock::acquire(self, Purpose::Prune, wait).await?;
        Ok(PruneSession { repository: self.clone(), lock })
    }
}

impl PruneSession {
    /// Prunes. The future may be dropped at any time.
    ///
    /// # Errors
    /// [`Error::Damaged`], before any change, if a backup that would remain lacks a pack or has a
    /// damaged manifest or index. Otherwise, if the storage fails or the lock was lost.
    #[world::internal::compile_once]
    pub async fn prune(&self, request: &PruneRequest, meter: &Meter) -> Result<Pruned> {
        let pruned = self.run_passes(request, meter).await;
        if matches!(pruned, Err(Error::Damaged(_) | Error::Removed(_))) {
            // Another prune may have deleted what is missing.
            self.lock.check().await?;
        }
        pruned
    }

    async fn run_passes(&self, request: &PruneRequest, meter: &Meter) -> Result<Pruned> {
        let mut pruned = Pruned::default();
        let first = self.pass(request, MAX_REPACKED_BYTES, &mut pruned, meter).await?;
        if !matches!(first, Repacking::Failed(_)) {
            return Ok(pruned);
        }
        // The storage may be nearly full. Each further pass uses the space that the earlier ones freed.
        loop {
            let limit = pruned.freed_bytes / 2;
            match self.pass(request, limit, &mut pruned, meter).await? {
                Repacking::Done if pruned.repacked_bytes < MAX_REPACKED_BYTES => {}
                Repacking::Done | Repacking::NotNeeded => return Ok(pruned),
                Repacking::Failed(cause) => {
                    return Err(Error::Storage(format!(
                        "the old backups are removed, but freeing all their data needs space for \
                         one more pack: {cause}"
                    )));
                }
            }
        }
    }

    /// Marks, sweeps, and repacks about `limit` bytes. Adds what it has done to `pruned`.
    async fn pass(
        &self,
        request: &PruneRequest,
        limit: u64,
        pruned: &mut Pruned,
        meter: &Meter,
    ) -> Result<Repacking> {
        let repository = &self.repository;
        let mut temporary = Vec::new();
        let mut packs = Packs::list(repository, |name| temporary.push(name)).await?;
        if !request.is_dry_run {
            revisions::settle(repository, &self.lock, &packs, meter).await?;
        }
        let folder = repository.folder(Kind::Backup).await?;
        let (kept, removed) =
            select(repository.summaries(current(&folder.confirmed)).await?, request)?;
        let unfinished = unfinished::to_keep(repository, &folder, &kept, &packs, meter).await?;
        let kept_ids: BTreeSet<BackupId> = kept.iter().map(|backup| backup.id).collect();
        let mut manifests = folder.confirmed;
        manifests.retain(|object| kept_ids.contains(&object.name.id));
        mark(repository, &manifests, &mut packs, meter).await?;

        let pinned: BTreeSet<PackId> = unfinished.values().flatten().copied().collect();
        let sparse = repack::select(&packs, &pinned, limit);
        pruned.kept = kept;
        pruned.removed.extend(removed);
        if request.is_dry_run {
            let is_freed = |id| !pinned.contains(&id);
            for pack in packs.0.iter().filter(|it| it.used == 0 || sparse.contains(&it.id)) {
                pruned.freed_bytes +=
                    u64::from(pack.size - pack.used) * u64::from(is_freed(pack.id));
                pruned.repacked_bytes += u64::from(pack.used);
            }
            return Ok(Repacking::NotNeeded);
        }

        let marked = manifests.iter().map(|it| it.name).chain(unfinished.into_keys()).collect();
        self.delete_manifests(&marked, &pruned.removed, temporary).await?;
        // Before anything is written, because the storage may be full.
        pruned.freed_bytes += self.sweep(&mut packs, &pinned).await?;
        if sparse.is_empty() {
            return Ok(Repacking::NotNeeded);
        }
        let repacked = repack::run(repository, &self.lock, manifests, &mut packs, &sparse, meter);
        let written = match repacked.await {
            Err(Error::Storage(cause)) => return Ok(Repacking::Failed(cause)),
            written => written?,
        };
        pruned.repacked_bytes += written;
        pruned.freed_bytes += self.sweep(&mut packs, &pinned).await?.saturating_sub(written);
        Ok(Repacking::Done)
    }

    /// Releases the lock.
    pub async fn close(self) {
        self.lock.release().await;
    }

    /// Deletes all but the `marked` manifests, and what killed commands have left. `others` has the
    /// names among the packs that are no packs.
    async fn delete_manifests(
        &self,
        marked: &BTreeSet<ManifestName>,
        removed: &[BackupId],
        mut others: Vec<String>,
    ) -> Result<()> {
        let (repository, mut names, mut unseen) = (&self.repository, Vec::new(), None);
        for kind in [Kind::Backup, Kind::Checkpoint] {
            let folder = repository.folder(kind).await?;
            for name in folder.confirmed.iter().map(|object| object.name) {
                if kind == Kind::Backup && !marked.contains(&name) && !removed.contains(&name.id) {
                    unseen = Some(name);
                }
                names.push(name);
            }
            names.extend(folder.pending.iter().map(|(object, _)| object.name));
            others.extend(folder.others);
        }
        let mut expired_markers = Vec::new();
        for object in repository.store.list(PENDING).await? {
            match PendingMarker::parse(&object.name) {
                Some(marker) if marked.contains(&marker.manifest) => {}
                Some(marker) if !unfinished::has_expired(repository, marker.time) => {}
                Some(_) => expired_markers.push(object.name),
                None => others.push(object.name),
            }
        }
        self.lock.check().await?;
        // The packs of a manifest that the first listing has missed were not marked.
        if let Some(name) = unseen {
            let message = format!("{repository} did not list {name} at first; try again");
            return Err(Error::Storage(message));
        }
        names.retain(|name| !marked.contains(name));
        self.delete_all(names.iter().map(ManifestName::to_string).collect()).await?;
        let is_own = |name: &str| {
            PackId::parse(name).is_some()
                || ManifestName::parse(name).is_some()
                || PendingMarker::parse(name).is_some()
        };
        others.retain(|name| name.strip_suffix(TEMPORARY_SUFFIX).is_some_and(is_own));
        others.append(&mut expired_markers);
        self.delete_all(others).await
    }

    /// Deletes the packs that nothing uses, and returns their size.
    async fn sweep(&self, packs: &mut Packs, pinned: &BTreeSet<PackId>) -> Result<u64> {
        self.lock.check().await?;
        let unused = packs.0.extract_if(.., |pack| pack.used == 0 && !pinned.contains(&pack.id));
        let unused: Vec<_> = unused.collect();
        for some in unused.chunks(1000) {
            self.delete_all(some.iter().map(|pack| pack.id.to_string()).collect()).await?;
        }
        Ok(unused.iter().map(|pack| u64::from(pack.size)).sum())
    }

    async fn delete_all(&self, names: Vec<String>) -> Result<()> {
        let store = &self.repository.store;
        let deletes: Vec<_> = names.iter().map(|name| store.delete(name)).collect();
        stream::iter(deletes).buffer_unordered(MAX_CONCURRENT_DELETES).try_collect().await
    }
}

/// The backups that remain, and those that are removed.
fn select(listing: Listing, request: &PruneRequest) -> Result<(Vec<Backup>, Vec<BackupId>)> {
    let Listing { backups, unreadable } = listing;
    if let Some(id) = unreadable.iter().find(|id| !request.remove.contains(id)) {
        return Err(Error::Damaged(format!(
            "the manifest of backup {id} is damaged, so nothing was pruned: put a good copy of it \
             back, or add --remove {id}"
        )));
    }
    // Backups that are removed by their IDs do not count for the retention.
    let (named, backups): (Vec<_>, Vec<_>) =
        backups.into_iter().partition(|backup| request.remove.contains(&backup.id));
    let is_kept =
        request.retention.keeps(&backups.iter().map(|it| &it.summary).collect::<Vec<_>>());
    let (mut kept, mut removed) = (Vec::new(), unreadable);
    removed.extend(named.iter().map(|backup| backup.id));
    for (backup, is_kept) in backups.into_iter().zip(is_kept) {
        if is_kept || request.volume.as_ref().is_some_and(|it| *it != backup.summary.volume.name) {
            kept.push(backup);
        } else {
            removed.push(backup.id);
        }
    }
    Ok((kept, removed))
}
