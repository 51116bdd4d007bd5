//! Makes a backup: chooses what it builds on, copies the changed chunks, and writes the manifest.

mod copy;
mod encode;
mod plan;
mod source;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use blockstore::PAGE;

pub use self::source::Source;
use self::{copy::Copier, plan::Plan};
use crate::{
    error::{Error, Result},
    format::{
        manifest::{Manifest, Origin, SnapshotInfo, Summary},
        names::{BackupId, Kind, ManifestName, random},
    },
    lock::{Lock, Purpose},
    meter::Meter,
    repository::{Backup, Repository},
};

/// A backup that has its lock. The caller must [close](Self::close) it.
pub struct BackupSession {
    repository: Repository,
    lock: Lock,
    volume: Origin,
    sequence: u64,
    /// The earlier backups that this one could build on, newest first.
    candidates: Vec<Backup>,
    /// What an interrupted backup has copied.
    checkpoint: Option<Backup>,
    /// All checkpoints of the volume that were there before.
    old_checkpoints: Vec<ManifestName>,
}

/// A finished backup.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Created {
    /// The backup.
    pub backup: Backup,
    /// Only the blocks that changed since an earlier backup were read.
    pub is_incremental: bool,
    /// It continued an interrupted backup.
    pub is_resumed: bool,
    /// The size of the blocks that were examined.
    pub read_bytes: u64,
    /// The size of all that was written to the repository.
    pub sent_bytes: u64,
}

impl Repository {
    /// Begins a backup of `volume`. With `is_full`, it uses nothing of the finished ones. Waits up to
    /// `wait` for a prune, or for another backup of the volume.
    ///
    /// # Errors
    /// [`Error::Busy`], or if the storage fails.
    #[world::internal::compile_once]
    pub async fn begin_backup(
        &self,
        volume: Origin,
        is_full: bool,
        wait: Duration,
    ) -> Result<BackupSession> {
        let hash = self.key.check_value(&format!("of volume {}", volume.identity));
        let purpose = Purpose::Backup(std::array::from_fn(|index| hash[index]));
        let mut session = BackupSession {
            repository: self.clone(),
            lock: Lock::acquire(self, purpose, wait).await?,
            volume,
            sequence: 1,
            candidates: Vec::new(),
            checkpoint: None,
            old_checkpoints: Vec::new(),
        };
        match session.survey(is_full).await {
            Ok(()) => Ok(session),
            Err(error) => {
                session.close().await;
                Err(error)
            }
        }
    }
}

impl BackupSession {
    async fn survey(&mut self, is_full: bool) -> Result<()> {
        let (repository, volume) = (&self.repository, &self.volume);
        let is_own = |backup: &Backup| backup.summary.volume.identity == volume.identity;
        let backups = repository.list().await?.backups;
        self.sequence = backups.last().map_or(1, |it| it.summary.sequence.saturating_add(1));
        let finished = backups.iter().rfind(|it| is_own(it)).map_or(0, |it| it.summary.sequence);

        let mut checkpoints = repository.list_kind(Kind::Checkpoint).await?.backups;
        checkpoints.retain(is_own);
        let objects = repository.manifest_objects(Kind::Checkpoint).await?.into_iter();
        let names = objects.map(|object| object.name);
        self.old_checkpoints =
            names.filter(|name| checkpoints.iter().any(|it| it.id == name.id)).collect();
        let is_usable =
            |it: &Backup| it.summary.sequence > finished && (it.summary.is_full || !is_full);
        self.checkpoint = checkpoints.pop().filter(is_usable);

        if !is_full && !self.checkpoint.as_ref().is_some_and(|it| it.summary.is_full) {
            // A volume of the same name is likely to be the one that this one was restored from. A
            // full backup ends the list, since it may have been made because of damage before it.
            let is_related = |it: &Backup| is_own(it) || it.summary.volume.name == volume.name;
            self.candidates = backups.into_iter().rev().filter(is_related).collect();
            let last = self.candidates.iter().position(|it| it.summary.is_full);
            self.candidates.truncate(last.map_or(usize::MAX, |position| position + 1));
        }
        Ok(())
    }

    /// The backup to build on, and whether its snapshot exists.
    fn base(&self, exists: impl Fn(&SnapshotInfo) -> bool) -> Option<(&Backup, bool)> {
        let has_snapshot = |it: &&Backup| {
            it.summary.volume.identity == self.volume.identity && exists(&it.summary.snapshot)
        };
        let best = self.candidates.iter().find(has_snapshot).map(|backup| (backup, true));
        best.or_else(|| Some((self.candidates.first()?, false)))
    }

    /// The names of the snapshots that this backup could be compared with.
    #[must_use]
    pub fn snapshot_names(&self) -> BTreeSet<&str> {
        let earlier = self.candidates.iter().chain(&self.checkpoint);
        earlier.map(|backup| backup.summary.snapshot.name.as_str()).collect()
    }

    /// Those of the snapshots for which `exists` holds that this backup will be compared with.
    pub fn needed_snapshots(&self, exists: impl Fn(&SnapshotInfo) -> bool) -> Vec<SnapshotInfo> {
        let base = self.base(&exists).map(|(backup, _)| backup);
        let snapshots = base.into_iter().chain(&self.checkpoint).map(|it| &it.summary.snapshot);
        snapshots.filter(|it| exists(it)).cloned().collect()
    }

    /// Copies `snapshot` of `source`, and finishes the backup. The future may be dropped at any time.
    ///
    /// # Errors
    /// If the volume or the storage fails, or the lock was lost. A new backup that is listed all the
    /// same is complete.
    #[world::internal::compile_once]
    pub async fn copy(
        &self,
        source: Arc<dyn Source>,
        snapshot: SnapshotInfo,
        meter: &Meter,
    ) -> Result<Created> {
        let (repository, rng) = (&self.repository, self.repository.world.rng());
        let chosen = self.base(|snapshot| source.has_snapshot(snapshot));
        let base = self.load(chosen.map(|(backup, _)| backup)).await?;
        let is_incremental = base.is_some() && chosen.is_some_and(|(_, exists)| exists);
        let checkpoint = self.load(self.checkpoint.as_ref()).await?;
        let is_resumed = checkpoint.is_some();
        let summary = Summary {
            sequence: self.sequence,
            volume: self.volume.clone(),
            snapshot,
            is_full: base.is_none() && checkpoint.as_ref().is_none_or(|it| it.summary.is_full),
            size_bytes: 0,
            added_bytes: checkpoint.as_ref().map_or(0, |it| it.summary.added_bytes),
        };
        let plan = Plan::new(&*source, &summary.snapshot, base, is_incremental, checkpoint).await?;

        // The ID of the interrupted backup is kept, so that its checkpoints stay in order.
        let first = || ManifestName::first(Kind::Checkpoint, BackupId(random(rng)), rng);
        let name = self.checkpoint.as_ref().map_or_else(first, |it| it.object.name.next(rng));
        let old = self.old_checkpoints.clone();
        let mut copier = Copier::new(repository, &self.lock, source, meter, summary, name, old);
        let table = copier.run(plan).await?;

        let mut summary = copier.summary();
        summary.size_bytes = table.chunks.iter().map(|it| u64::from(it.pages) * PAGE).sum();
        let name = ManifestName::first(Kind::Backup, BackupId(random(rng)), rng);
        let object = copier.publish(Manifest { name, summary: summary.clone(), table }).await?;
        if let Err(error) = copier.delete_checkpoints().await {
            tracing::warn!(%error, "cannot delete a checkpoint; the next prune does");
        }
        Ok(Created {
            backup: Backup { id: name.id, summary, object },
            is_incremental,
            is_resumed,
            read_bytes: copier.read_bytes,
            sent_bytes: copier.sent_bytes(),
        })
    }

    async fn load(&self, backup: Option<&Backup>) -> Result<Option<Manifest>> {
        let Some(backup) = backup else { return Ok(None) };
        match self.repository.load(backup.object).await {
            Err(error @ Error::Damaged(_)) => {
                tracing::warn!(%error, "an earlier manifest is unusable; copying its data again");
                Ok(None)
            }
            loaded => loaded.map(Some),
        }
    }

    /// Releases the lock.
    pub async fn close(self) {
        self.lock.release().await;
    }
}
