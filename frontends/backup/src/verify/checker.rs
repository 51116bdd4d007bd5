//! Finds the blocks of each backup that cannot be read.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{Checked, rotation::Share};
use crate::{
    block_set::BlockSet,
    damage::Damage,
    error::Result,
    format::{
        index::{Entry, Index, Location},
        names::{BackupId, PackId},
    },
    meter::{Meter, Step},
    pack_reader::{self, BATCH_BLOCKS},
    repository::{Backup, ManifestObject, Repository},
    scan::{Packs, Scanned, Window},
    task,
};

const MAX_CONCURRENT_BATCHES: usize = 16;

/// What a check reads besides the indexes.
#[derive(Clone, Copy)]
pub(crate) enum Depth {
    /// Nothing. All frames in a suspect pack count as damaged.
    Indexes,
    /// The frames in suspect packs, and in those of this share.
    Data(Share),
}

pub(crate) struct Checker<'a> {
    repository: &'a Repository,
    packs: &'a Packs,
    depth: Depth,
    meter: &'a Meter,
    /// Whether each entry that was read in the current chunk is intact.
    seen: BTreeMap<(u16, Entry), bool>,
    /// The unreadable blocks of each index that has any.
    damaged: BTreeMap<Location, BlockSet>,
    lost_indexes: BTreeSet<Location>,
    /// The backups that have one of those, so that it is unknown which packs they need.
    pub(crate) with_lost_index: Vec<BackupId>,
    pub(crate) damaged_packs: BTreeSet<PackId>,
    pub(crate) read_bytes: u64,
}

impl<'a> Checker<'a> {
    pub(crate) const fn new(
        repository: &'a Repository,
        packs: &'a Packs,
        depth: Depth,
        meter: &'a Meter,
    ) -> Self {
        Self {
            repository,
            packs,
            depth,
            meter,
            seen: BTreeMap::new(),
            damaged: BTreeMap::new(),
            lost_indexes: BTreeSet::new(),
            with_lost_index: Vec::new(),
            damaged_packs: BTreeSet::new(),
            read_bytes: 0,
        }
    }

    /// The manifests of `backups` must be readable.
    pub(crate) async fn check(&mut self, backups: Vec<Backup>) -> Result<Vec<Checked>> {
        let manifests: Vec<ManifestObject> = backups.iter().map(|backup| backup.object).collect();
        let mut next = Some(0);
        while let Some(start) = next {
            let window = Window::read(self.repository, &manifests, start).await?;
            next = window.next;
            self.check_window(window).await?;
        }
        let mut checked = Vec::new();
        for backup in backups {
            checked.push(self.result_of(backup).await?);
        }
        Ok(checked)
    }

    async fn check_window(&mut self, window: Window) -> Result<()> {
        self.meter.progress.begin(Step::Scan, window.len());
        let mut indexes = window.scan(self.repository);
        while let Some(Scanned { chunk, location, index, is_first }) = indexes.try_next().await? {
            if is_first {
                self.seen.clear();
            }
            let damaged = if let Some(index) = index {
                self.check_index(chunk, index).await?
            } else {
                self.damaged_packs.insert(location.pack);
                self.lost_indexes.insert(location);
                BlockSet::Full
            };
            if damaged != BlockSet::Empty {
                self.damaged.insert(location, damaged);
            }
            self.meter.progress.advance(1);
        }
        Ok(())
    }

    /// Returns the blocks that cannot be read.
    async fn check_index(&mut self, chunk: u64, index: Index) -> Result<BlockSet> {
        let (mut damaged, mut unread, packs, depth) =
            (Vec::new(), Vec::new(), self.packs, self.depth);
        let is_missing = |frame: &Location| match depth {
            Depth::Indexes => !packs.has_sound(*frame),
            Depth::Data(_) => packs.holding(*frame).is_none(),
        };
        let is_due = |Location { pack, .. }| {
            packs.suspects.contains(&pack) || matches!(depth, Depth::Data(it) if it.contains(pack))
        };
        for key in index.0 {
            if let Some(is_intact) = self.seen.get(&key) {
                damaged.extend((!is_intact).then_some(key.0));
                continue;
            }
            let locations = || key.1.frames.iter().map(|frame| frame.location);
            let missing: Vec<PackId> = locations().filter(is_missing).map(|it| it.pack).collect();
            if !missing.is_empty() {
                damaged.push(key.0);
                self.damaged_packs.extend(missing);
            } else if locations().any(is_due) {
                unread.push(key);
            }
        }
        let failed = self.read(chunk, &unread).await?;
        for key in unread {
            let is_intact = !failed.contains(&key.0);
            self.seen.insert(key, is_intact);
        }
        Ok(damaged.into_iter().chain(failed).collect())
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

    async fn result_of(&mut self, backup: Backup) -> Result<Checked> {
        let mut damage = Damage::default();
        if self.damaged.is_empty() {
            return Ok(Checked { backup, damage });
        }
        let chunks = self.repository.load(backup.object).await?.table.chunks;
        for chunk in &chunks {
            if let Some(blocks) = chunk.index.and_then(|at| self.damaged.get(&at)) {
                damage.add(chunk.number, blocks);
            }
        }
        if chunks.iter().filter_map(|chunk| chunk.index).any(|at| self.lost_indexes.contains(&at)) {
            self.with_lost_index.push(backup.id);
        }
        Ok(Checked { backup, damage })
    }
}
