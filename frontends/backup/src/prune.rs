//! Removes backups, and frees the space that no other backup uses.
//!
//! A pack is deleted only after every manifest that uses it, and after the lock was checked. So a
//! prune may be killed, or stall until it loses its lock, at any point.

mod mark;
mod plan;
mod repack;
mod revisions;
mod unfinished;
pub(crate) mod upgrade;

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use self::{plan::Plan, repack::Goal};
use crate::{
    error::{Error, Result},
    format::{
        manifest::Summary,
        names::{
            BackupId, Instance, Kind, ManifestName, PENDING, PackId, PendingMarker, REMOVING,
            RemovalMarker,
        },
    },
    lock::{Lock, Purpose},
    meter::Meter,
    packs::Packs,
    repository::{Backup, Repository},
    retention::Retention,
    store::{Object, TEMPORARY_SUFFIX},
};

/// Limit on the data that one prune copies.
const MAX_REPACKED_BYTES: u64 = 16 << 30;
const MAX_CONCURRENT_DELETES: usize = 16;

/// What a prune removes.
#[derive(Clone, Debug, Default)]
pub struct PruneRequest {
    /// The backups to keep.
    pub retention: Retention,
    /// Applies `retention` only to the volumes of this name.
    pub volume: Option<String>,
    /// Backups to remove in any case.
    pub remove: Vec<BackupId>,
    /// Changes nothing.
    pub is_dry_run: bool,
    /// Also frees what unfinished backups have sent, to the repository or to `volume`.
    pub removes_unfinished: bool,
}

impl PruneRequest {
    fn covers(&self, summary: &Summary) -> bool {
        self.volume.as_ref().is_none_or(|name| *name == summary.volume.name)
    }
}

/// What a prune has done, or would do.
#[derive(Clone, Debug, Default)]
pub struct Pruned {
    /// The backups that remain, oldest first.
    pub kept: Vec<Backup>,
    /// The others.
    pub removed: Vec<BackupId>,
    /// By how much the packs have shrunk.
    pub freed_bytes: u64,
    /// The data that was copied out of packs that were mostly unused, or had lost their spares.
    pub repacked_bytes: u64,
    /// The damaged backups that remain. `kept` lacks those whose summaries are unreadable.
    pub damaged: Vec<BackupId>,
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

    /// What a prune would do now. Takes no lock, and writes nothing.
    ///
    /// # Errors
    /// As for [`PruneSession::prune`].
    #[world::compile_once]
    pub async fn plan_prune(&self, request: &PruneRequest, meter: &Meter) -> Result<Pruned> {
        let mut packs = Packs::list(self, drop).await?;
        let Plan { kept, removed, damaged, pinned, .. } =
            Plan::new(self, request, &mut packs, meter).await?;
        let mut pruned = Pruned { kept, removed, damaged, ..Pruned::default() };
        let sparse = repack::select(&packs, &pinned, MAX_REPACKED_BYTES);
        for pack in packs.listed.iter().filter(|it| it.used == 0 || sparse.contains(&it.id)) {
            if !pinned.contains(&pack.id) {
                let objects = packs.objects(*pack).count() as u64;
                pruned.freed_bytes += objects * u64::from(pack.size - pack.used);
                pruned.repacked_bytes += objects * u64::from(pack.used);
            }
        }
        Ok(pruned)
    }
}

impl PruneSession {
    /// Prunes. The future may be dropped at any time.
    ///
    /// # Errors
    /// If the storage fails or the lock was lost.
    #[world::compile_once]
    pub async fn prune(&self, request: &PruneRequest, meter: &Meter) -> Result<Pruned> {
        let pruned = self.run_passes(request, meter).await;
        if matches!(pruned, Err(Error::Damaged(_) | Error::Removed(_))) {
            // Another prune may have deleted what is missing.
            self.lock.check().await?;
        }
        pruned
    }

    async fn run_passes(&self, request: &PruneRequest, meter: &Meter) -> Result<Pruned> {
        if request.is_dry_run {
            return self.repository.plan_prune(request, meter).await;
        }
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
        revisions::settle(repository, &self.lock, &packs, meter).await?;
        let Plan { kept, removed, damaged, manifests, other_manifests, held, pinned, weak } =
            Plan::new(repository, request, &mut packs, meter).await?;
        let emptied = &repack::select(&packs, &pinned, limit) | &weak;
        (pruned.kept, pruned.damaged) = (kept, damaged);
        pruned.removed.extend(removed);

        let marked = manifests.iter().map(|it| it.name).chain(other_manifests).collect();
        self.delete_manifests(&marked, &pruned.removed, temporary).await?;
        // Before anything is written, because the storage may be full.
        pruned.freed_bytes += self.sweep(&mut packs, &pinned).await?;
        let in_use = &pinned | &weak;
        repository.delete_markers(packs.suspects.difference(&in_use).copied().collect()).await;
        held.store(repository).await;
        if emptied.is_empty() {
            return Ok(Repacking::NotNeeded);
        }
        let goal = Goal::Empty(&emptied);
        let repacked = repack::run(repository, &self.lock, manifests, &mut packs, goal, meter);
        let written = match repacked.await {
            Err(Error::Storage(cause)) => return Ok(Repacking::Failed(cause)),
            written => written?,
        };
        pruned.repacked_bytes += written;
        pruned.freed_bytes += self.sweep(&mut packs, &pinned).await?.saturating_sub(written);
        let is_gone = |pack: &&PackId| !pinned.contains(pack) && packs.position(**pack).is_none();
        let replaced = weak.intersection(&packs.suspects).filter(is_gone);
        repository.delete_markers(replaced.copied().collect()).await;
        Ok(if written > 0 { Repacking::Done } else { Repacking::NotNeeded })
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
        let mut with_spare = BTreeSet::new();
        for kind in [Kind::Backup, Kind::Checkpoint] {
            let folder = repository.folder(kind).await?;
            with_spare.extend(folder.with_spare.iter().map(|name| name.id));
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
        // A marker only keeps checks from reporting the lone object that a kill can leave.
        for id in removed.iter().filter(|id| with_spare.contains(id)) {
            let _ = repository.store.put(&RemovalMarker(*id).to_string(), Bytes::new()).await;
        }
        let objects = |name: &ManifestName| {
            name.kind.instances().iter().map(|it| it.name(name)).collect::<Vec<_>>()
        };
        self.delete_all(names.iter().flat_map(objects).collect()).await?;
        for Object { name, .. } in repository.store.list(REMOVING).await? {
            let is_marker = RemovalMarker::parse(&name).is_some();
            (if is_marker { &mut expired_markers } else { &mut others }).push(name);
        }
        let is_own = |name: &str| {
            let (_, name) = Instance::split(name);
            PackId::parse(name).is_some()
                || ManifestName::parse(name).is_some()
                || PendingMarker::parse(name).is_some()
                || RemovalMarker::parse(name).is_some()
        };
        others.retain(|name| name.strip_suffix(TEMPORARY_SUFFIX).is_some_and(is_own));
        others.append(&mut expired_markers);
        self.delete_all(others).await
    }

    /// Deletes the packs that nothing uses, and returns their size.
    async fn sweep(&self, packs: &mut Packs, pinned: &BTreeSet<PackId>) -> Result<u64> {
        self.lock.check().await?;
        let unused =
            packs.listed.extract_if(.., |pack| pack.used == 0 && !pinned.contains(&pack.id));
        let (unused, mut freed_bytes) = (unused.collect::<Vec<_>>(), 0);
        for some in unused.chunks(1000) {
            let mut names = Vec::new();
            for pack in some {
                for (instance, size) in packs.objects(*pack) {
                    names.push(instance.name(pack.id));
                    freed_bytes += u64::from(size);
                }
            }
            self.delete_all(names).await?;
        }
        Ok(freed_bytes)
    }

    async fn delete_all(&self, names: Vec<String>) -> Result<()> {
        let store = &self.repository.store;
        let deletes: Vec<_> = names.iter().map(|name| store.delete(name)).collect();
        stream::iter(deletes).buffer_unordered(MAX_CONCURRENT_DELETES).try_collect().await
    }
}
