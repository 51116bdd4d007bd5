//! Makes a backup: chooses what it builds on, copies the changed chunks, writes the manifest, and
//! repairs the earlier backups.

mod copy;
mod encode;
mod plan;
mod reader;
mod repair;
mod source;

use std::{collections::BTreeSet, mem::swap, sync::Arc, time::Duration};

use blockstore::{BLOCK, PAGE};

pub use self::source::Source;
use self::{copy::Copier, plan::Plan};
use crate::{
    error::{Error, Result},
    format::{
        ancestry::Point,
        damage::Damage,
        first_block::FirstBlock,
        manifest::{Manifest, Origin, SnapshotInfo, Summary},
        names::{BackupId, Kind, ManifestName, random},
    },
    held,
    lineage::Descent,
    lock::{Lock, Purpose},
    meter::Meter,
    repository::{Backup, Listing, Repository},
};

/// Limit on [`Summary::earlier`].
const MAX_EARLIER_IDS: usize = 256;

/// A backup that has its lock. The caller must [close](Self::close) it.
pub struct BackupSession {
    repository: Repository,
    lock: Lock,
    volume: Origin,
    sequence: u64,
    /// The backup may use nothing of the finished ones.
    is_full: bool,
    /// The backups that were finished when this one got its lock.
    pub(crate) listing: Listing,
    /// The earlier backups that this one could build on, newest first.
    candidates: Vec<Backup>,
    /// What an interrupted backup has copied.
    checkpoint: Option<Backup>,
    /// All checkpoints of the volume that were there before.
    old_checkpoints: Vec<ManifestName>,
}

/// A finished backup.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "these are independent facts")]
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
    /// The earlier backups in which damaged parts were replaced.
    pub repaired: Vec<BackupId>,
    /// Their repair has failed. The next backup needs their snapshots to try again.
    pub is_repair_unfinished: bool,
    /// What the backup lacks, because the volume could not read it.
    pub unreadable: Damage,
    /// This or an earlier backup has its metadata only once, until the repository is upgraded.
    pub lacks_spares: bool,
}

impl Repository {
    /// Begins a backup of `volume`. With `is_full`, it uses nothing of the finished ones. Waits up to
    /// `wait` for a prune, or for another backup of the volume.
    ///
    /// # Errors
    /// [`Error::Busy`], or if the storage fails.
    #[world::compile_once]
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
            is_full,
            listing: Listing::default(),
            candidates: Vec::new(),
            checkpoint: None,
            old_checkpoints: Vec::new(),
        };
        match session.survey().await {
            Ok(()) => Ok(session),
            Err(error) => {
                session.close().await;
                Err(error)
            }
        }
    }
}

impl BackupSession {
    async fn survey(&mut self) -> Result<()> {
        let (repository, volume) = (&self.repository, &self.volume);
        let is_own = |backup: &Backup| backup.summary.volume.identity == volume.identity;
        self.listing = repository.list().await?;
        let backups = &self.listing.backups;
        self.sequence = backups.last().map_or(1, |it| it.summary.sequence.saturating_add(1));
        let finished = backups.iter().rfind(|it| is_own(it)).map_or(0, |it| it.summary.sequence);

        let mut checkpoints = repository.list_kind(Kind::Checkpoint).await?.backups;
        checkpoints.retain(is_own);
        let objects = repository.manifest_objects(Kind::Checkpoint).await?.into_iter();
        let names = objects.map(|object| object.name);
        self.old_checkpoints =
            names.filter(|name| checkpoints.iter().any(|it| it.id == name.id)).collect();
        let is_usable =
            |it: &Backup| it.summary.sequence > finished && (it.summary.is_full || !self.is_full);
        self.checkpoint = checkpoints.pop().filter(is_usable);
        self.is_full |= self.checkpoint.as_ref().is_some_and(|it| it.summary.is_full);

        // A full backup ends the list, since it may have been made because of damage before it.
        self.candidates = self.related().rev().cloned().collect();
        let last = self.candidates.iter().position(|it| it.summary.is_full);
        self.candidates.truncate(last.map_or(usize::MAX, |position| position + 1));
        Ok(())
    }

    /// A volume of the same name is likely to be the one that this one was restored from.
    fn related(&self) -> impl DoubleEndedIterator<Item = &Backup> {
        self.listing.backups.iter().filter(|it| {
            let volume = &it.summary.volume;
            volume.identity == self.volume.identity || volume.name == self.volume.name
        })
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

    /// Those of the snapshots for which `exists` holds that this backup will be compared with. A
    /// full one needs its predecessor's to repair that, and in case it fails.
    pub fn needed_snapshots(&self, exists: impl Fn(&SnapshotInfo) -> bool) -> Vec<SnapshotInfo> {
        let base = self.base(&exists).map(|(backup, _)| backup);
        let snapshots = base.into_iter().chain(&self.checkpoint).map(|it| &it.summary.snapshot);
        snapshots.filter(|it| exists(it)).cloned().collect()
    }

    /// Copies `snapshot` of `source`, and finishes a backup that has no ancestry. The future may be
    /// dropped at any time.
    ///
    /// # Errors
    /// If the volume or the storage fails, or the lock was lost. A new backup that is listed all the
    /// same is complete.
    #[world::compile_once]
    pub async fn copy(
        &self,
        source: Arc<dyn Source>,
        snapshot: SnapshotInfo,
        meter: &Meter,
    ) -> Result<Created> {
        self.run(source, self.summary(snapshot), meter).await
    }

    /// As [`Self::copy`], and records the backup's ancestry. `step` is the snapshot's number.
    #[world::compile_once]
    pub async fn copy_with_descent(
        &self,
        source: Arc<dyn Source>,
        (snapshot, step): (SnapshotInfo, u32),
        descent: Descent,
        meter: &Meter,
    ) -> Result<Created> {
        let (lineage, sequence) = (self.repository.world.rng().next_u64(), self.sequence);
        let point = Point { lineage, step, time: snapshot.created, sequence };
        let ancestry = Some(descent.place(point, &self.listing.backups));
        self.run(source, Summary { ancestry, ..self.summary(snapshot) }, meter).await
    }

    fn summary(&self, snapshot: SnapshotInfo) -> Summary {
        let Listing { backups, unreadable } = &self.listing;
        let ids = unreadable.iter().chain(backups.iter().rev().map(|backup| &backup.id));
        Summary {
            repository: Some(self.repository.id().to_owned()),
            earlier: ids.take(MAX_EARLIER_IDS).map(BackupId::to_string).collect(),
            ..Summary::new(self.sequence, self.volume.clone(), snapshot)
        }
    }

    async fn run(
        &self,
        source: Arc<dyn Source>,
        mut summary: Summary,
        meter: &Meter,
    ) -> Result<Created> {
        let (repository, rng) = (&self.repository, self.repository.world.rng());
        let markers = held::markers(repository).await.unwrap_or_default();
        let chosen = self.base(|snapshot| source.has_snapshot(snapshot));
        let base = self.load(chosen.filter(|_| !self.is_full).map(|(backup, _)| backup)).await?;
        let is_incremental = base.is_some() && chosen.is_some_and(|(_, exists)| exists);
        let checkpoint = self.load(self.checkpoint.as_ref()).await?;
        let is_resumed = checkpoint.is_some();
        summary.is_full = base.is_none() && checkpoint.as_ref().is_none_or(|it| it.summary.is_full);
        summary.added_bytes = checkpoint.as_ref().map_or(0, |it| it.summary.added_bytes);
        let plan = Plan::new(&*source, &summary.snapshot, base, is_incremental, checkpoint).await?;

        // The ID of the interrupted backup is kept, so that its checkpoints stay in order.
        let first = || ManifestName::first(Kind::Checkpoint, BackupId(random(rng)), rng);
        let name = self.checkpoint.as_ref().map_or_else(first, |it| it.object.name.next(rng));
        let (old, reader) = (self.old_checkpoints.clone(), Arc::clone(&source));
        let mut copier = Copier::new(repository, &self.lock, reader, meter, summary, name, old);
        let mut table = copier.run(plan).await?;
        let mut summary = copier.summary();
        if table.unreadable.bytes > 0
            && source.is_unused(&summary.snapshot, &table.unreadable.ranges).await?
        {
            swap(&mut table.unreadable, &mut table.unused);
            swap(&mut summary.unreadable_bytes, &mut summary.unused_bytes);
        }
        if summary.volume.raw_bytes.is_none() {
            let block = source.read(&summary.snapshot, 0, BLOCK).await;
            summary.first_block = block.ok().and_then(|block| FirstBlock::new(&block));
        }
        source.confirm().await?;

        summary.size_bytes = table.chunks.iter().map(|it| u64::from(it.pages) * PAGE).sum();
        let name = ManifestName::first(Kind::Backup, BackupId(random(rng)), rng);
        let unreadable = table.unreadable.clone();
        let object = copier.publish(Manifest { name, summary: summary.clone(), table }).await?;
        if let Err(error) = copier.delete_checkpoints().await {
            tracing::warn!(%error, "cannot delete a checkpoint; the next prune does");
        }
        if let Err(error) =
            held::record_later(repository, &markers, name.id, &copier.new_packs()).await
        {
            tracing::warn!(%error, "this backup stays for as long as an unreadable one does");
        }
        let earlier = self.listing.backups.iter().map(|it| &it.summary);
        let lacks_spares = earlier.chain([&summary]).any(|it| !it.has_spares);
        let mut created = Created {
            backup: Backup { id: name.id, summary, object },
            is_incremental,
            is_resumed,
            read_bytes: copier.read_bytes,
            sent_bytes: copier.sent_bytes(),
            repaired: Vec::new(),
            is_repair_unfinished: false,
            unreadable,
            lacks_spares,
        };
        let suspects_damage = self.is_full || copier.has_met_damage;
        drop(copier);
        if suspects_damage
            && let Err(error) = repair::run(self, &*source, &mut created, meter).await
        {
            tracing::warn!(%error, "the new backup is complete, but earlier ones were not repaired");
            created.is_repair_unfinished = true;
        }
        Ok(created)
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

    /// The backups that were finished when the session got its lock.
    #[must_use]
    pub fn earlier_backups(&self) -> &[Backup] {
        &self.listing.backups
    }
}
