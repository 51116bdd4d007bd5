//! Checks that backups are complete and authentic. What several backups share is read once.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::{
    block_set::BlockSet,
    damage::Damage,
    error::{Error, Result},
    format::{
        index::{Entry, Index, Location},
        names::{BackupId, Kind, PackId},
    },
    meter::{Meter, Step},
    pack_reader::{self, BATCH_BLOCKS},
    repository::{Backup, ManifestObject, Repository, current},
    scan::{Packs, Scanned, Window},
    task,
};

const MAX_CONCURRENT_BATCHES: usize = 16;
/// How often the check starts again because a prune has changed the backups.
const MAX_ATTEMPTS: usize = 3;

/// The result of a check.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Verified {
    /// The backups that were checked, oldest first.
    pub backups: Vec<Checked>,
    /// The backups whose manifests are damaged.
    pub unreadable: Vec<BackupId>,
    /// The names of the packs that are missing or damaged.
    pub damaged_objects: Vec<String>,
    /// The size of the data that was read, without manifests and indexes.
    pub read_bytes: u64,
}

/// The result for one backup.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Checked {
    /// The backup.
    pub backup: Backup,
    /// What cannot be read from it.
    pub damage: Damage,
}

impl Verified {
    /// Whether nothing is damaged.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.unreadable.is_empty() && self.damaged_objects.is_empty()
    }
}

struct Checker<'a> {
    repository: &'a Repository,
    meter: &'a Meter,
    reads_data: bool,
    packs: Packs,
    /// Whether each entry that was seen in the current chunk is intact.
    seen: BTreeMap<(u16, Entry), bool>,
    /// The unreadable blocks of each index that has any.
    damaged: BTreeMap<Location, BlockSet>,
    damaged_packs: BTreeSet<PackId>,
    read_bytes: u64,
}

impl Repository {
    /// Checks the manifests and indexes of all backups or `only` one, and that their packs exist.
    /// With `reads_data`, also reads every frame that they use. Takes no lock.
    ///
    /// # Errors
    /// If the storage fails, or prunes keep changing the backups. Damage is no error.
    #[world::internal::compile_once]
    pub async fn verify(
        &self,
        only: Option<BackupId>,
        reads_data: bool,
        meter: &Meter,
    ) -> Result<Verified> {
        for _ in 0..MAX_ATTEMPTS {
            let verified = match self.verify_once(only, reads_data, meter).await {
                Err(Error::Removed(_)) if only.is_none() => continue,
                verified => verified?,
            };
            // A prune deletes a pack only after all manifests that use it.
            let objects = current(&self.manifest_objects(Kind::Backup).await?);
            let is_current = |it: &Checked| objects.contains(&it.backup.object);
            if verified.is_intact() || verified.backups.iter().all(is_current) {
                return Ok(verified);
            }
        }
        Err(Error::Storage(format!("a prune keeps changing {self}; verify it afterwards")))
    }

    async fn verify_once(
        &self,
        only: Option<BackupId>,
        reads_data: bool,
        meter: &Meter,
    ) -> Result<Verified> {
        let (listing, mut backups) = (self.list().await?, Vec::new());
        let is_selected = |id: &BackupId| only.is_none_or(|only| only == *id);
        let mut unreadable: Vec<_> = listing.unreadable.into_iter().filter(is_selected).collect();
        for backup in listing.backups.into_iter().filter(|it| is_selected(&it.id)) {
            match self.load(backup.object).await {
                Ok(_) => backups.push(backup),
                Err(Error::Damaged(_)) => unreadable.push(backup.id),
                Err(error) => return Err(error),
            }
        }
        if let Some(id) = only.filter(|_| backups.is_empty() && unreadable.is_empty()) {
            return Err(Error::Removed(id.to_string()));
        }
        let mut checker = Checker {
            repository: self,
            meter,
            reads_data,
            packs: Packs::list(self, drop).await?,
            seen: BTreeMap::new(),
            damaged: BTreeMap::new(),
            damaged_packs: BTreeSet::new(),
            read_bytes: 0,
        };
        let manifests: Vec<ManifestObject> = backups.iter().map(|backup| backup.object).collect();
        checker.check_all(&manifests).await?;
        let mut checked = Vec::new();
        for backup in backups {
            checked.push(checker.result_of(backup).await?);
        }
        let damaged_objects = checker.damaged_packs.iter().map(PackId::to_string).collect();
        Ok(Verified {
            backups: checked,
            unreadable,
            damaged_objects,
            read_bytes: checker.read_bytes,
        })
    }
}

impl Checker<'_> {
    async fn check_all(&mut self, manifests: &[ManifestObject]) -> Result<()> {
        let mut next = Some(0);
        while let Some(start) = next {
            let window = Window::read(self.repository, manifests, start).await?;
            next = window.next;
            self.meter.progress.begin(Step::Scan, window.len());
            let mut indexes = window.scan(self.repository);
            while let Some(Scanned { chunk, location, index, is_first }) =
                indexes.try_next().await?
            {
                if is_first {
                    self.seen.clear();
                }
                let damaged = match index {
                    Some(index) => self.check_index(chunk, index).await?,
                    None => {
                        self.damaged_packs.insert(location.pack);
                        BlockSet::Full
                    }
                };
                if damaged != BlockSet::Empty {
                    self.damaged.insert(location, damaged);
                }
                self.meter.progress.advance(1);
            }
        }
        Ok(())
    }

    /// Returns the blocks that cannot be read.
    async fn check_index(&mut self, chunk: u64, index: Index) -> Result<BlockSet> {
        let (mut damaged, mut unread) = (Vec::new(), Vec::new());
        for key in index.0 {
            if let Some(is_intact) = self.seen.get(&key) {
                damaged.extend((!is_intact).then_some(key.0));
                continue;
            }
            let locations = key.1.frames.iter().map(|frame| frame.location);
            let missing = locations.filter(|it| self.packs.holding(*it).is_none());
            let missing: Vec<PackId> = missing.map(|location| location.pack).collect();
            if missing.is_empty() {
                unread.push(key);
            } else {
                damaged.push(key.0);
                self.damaged_packs.extend(missing);
            }
        }
        if self.reads_data {
            let failed = self.read(chunk, &unread).await?;
            for key in unread {
                let is_intact = !failed.contains(&key.0);
                self.seen.insert(key, is_intact);
            }
            damaged.extend(failed);
        }
        Ok(damaged.into_iter().collect())
    }

    async fn read(&mut self, chunk: u64, entries: &[(u16, Entry)]) -> Result<BTreeSet<u16>> {
        let mut batches = Vec::new();
        for batch in entries.chunks(BATCH_BLOCKS) {
            let frames = batch.iter().flat_map(|(_, entry)| &entry.frames);
            let bytes: u64 = frames.map(|frame| u64::from(frame.location.length)).sum();
            self.read_bytes += bytes;
            let blocks: Vec<_> =
                batch.iter().map(|(block, it)| (*block, Some(it.clone()))).collect();
            let (repository, meter) = (self.repository.clone(), self.meter.clone());
            batches.push(async move {
                meter.throttle(&repository.world, bytes).await;
                Ok(pack_reader::read_blocks(&repository, chunk, blocks).await?.damaged)
            });
        }
        let world = self.repository.world.clone();
        let reads = stream::iter(batches).map(move |batch| task::spawn(&world, batch));
        let failed = reads.buffer_unordered(MAX_CONCURRENT_BATCHES).boxed().try_concat().await?;
        self.damaged_packs.extend(failed.iter().map(|(_, pack)| *pack));
        Ok(failed.into_iter().map(|(block, _)| block).collect())
    }

    async fn result_of(&self, backup: Backup) -> Result<Checked> {
        let mut damage = Damage::default();
        if !self.damaged.is_empty() {
            for chunk in self.repository.load(backup.object).await?.table.chunks {
                if let Some(blocks) = chunk.index.and_then(|at| self.damaged.get(&at)) {
                    damage.add(chunk.number, blocks);
                }
            }
        }
        Ok(Checked { backup, damage })
    }
}
