//! Finds the pages of each backup that cannot be read.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{Checked, rotation::Share};
use crate::{
    error::Result,
    format::{
        chunk_range,
        damage::Damage,
        index::{Entry, Frame, Index, Location},
        names::{BackupId, Instance, PackObject},
    },
    meter::{Meter, Step},
    pack_reader::{self, BATCH_BLOCKS, Blocks, Spares},
    packs::Packs,
    repository::{Backup, ManifestObject, Repository},
    scan::{IndexRange, Scanned},
    task,
};

/// Limit on the ranges of damage that are reported for each backup.
const MAX_RANGES: usize = 100_000;
const MAX_CONCURRENT_BATCHES: usize = 16;

/// What a check reads besides the indexes.
#[derive(Clone, Copy)]
pub(crate) enum Depth {
    /// The frames in suspect packs that have spares. Those in other suspects count as damaged.
    Indexes,
    /// The frames in suspect packs, and in those of this share.
    Data(Share),
}

/// The lost pages of each block that has a damaged object. There are none if a spare stands in.
type Faulty = BTreeMap<u16, u16>;

pub(crate) struct Checker<'a> {
    repository: &'a Repository,
    packs: &'a Packs,
    depth: Depth,
    meter: &'a Meter,
    /// What each entry that was read in the current chunk has in [`Faulty`].
    seen: BTreeMap<(u16, Entry), Option<u16>>,
    /// The lost pages of each index that uses a damaged object.
    damaged: BTreeMap<Location, Damage>,
    lost_indexes: BTreeSet<Location>,
    /// The backups that have one of those, so that it is unknown which packs they need.
    pub(crate) with_lost_index: Vec<BackupId>,
    pub(crate) faults: BTreeSet<PackObject>,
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
            faults: BTreeSet::new(),
            read_bytes: 0,
        }
    }

    /// The manifests of `backups` must be readable.
    pub(crate) async fn check(&mut self, backups: Vec<Backup>) -> Result<Vec<Checked>> {
        let manifests: Vec<ManifestObject> = backups.iter().map(|backup| backup.object).collect();
        let mut next = Some(0);
        while let Some(start) = next {
            let range = IndexRange::read(self.repository, &manifests, start).await?;
            next = range.next;
            self.check_range(range).await?;
        }
        let mut checked = Vec::new();
        for backup in backups {
            checked.push(self.result_of(backup).await?);
        }
        Ok(checked)
    }

    async fn check_range(&mut self, range: IndexRange) -> Result<()> {
        self.meter.progress.begin(Step::Scan, range.len());
        let mut indexes = range.scan(self.repository, Spares::Always);
        while let Some(scanned) = indexes.try_next().await? {
            let Scanned { chunk, location, index, faults, is_first } = scanned;
            if is_first {
                self.seen.clear();
            }
            let (mut damage, mut faulty) = (Damage::default(), Faulty::new());
            if let Some(index) = index {
                faulty = self.check_index(chunk, index).await?;
                faulty.iter().for_each(|(block, lost)| damage.add_pages(chunk, *block, *lost));
            } else {
                self.lost_indexes.insert(location);
                damage.add(chunk_range(chunk));
            }
            if !faulty.is_empty() || !faults.is_empty() {
                self.damaged.insert(location, damage);
            }
            self.faults.extend(faults);
            self.meter.progress.advance(1);
        }
        Ok(())
    }

    async fn check_index(&mut self, chunk: u64, index: Index) -> Result<Faulty> {
        let (mut faulty, mut unread) = (Faulty::new(), Vec::new());
        for key in index.0 {
            if let Some(lost) = self.seen.get(&key) {
                faulty.extend(lost.map(|lost| (key.0, lost)));
                continue;
            }
            for frame in &key.1.frames {
                if let Some(lost) = self.check_listing(frame) {
                    *faulty.entry(key.0).or_default() |= lost;
                }
            }
            if key.1.frames.iter().any(|frame| self.is_due(frame.location)) {
                unread.push(key);
            }
        }
        for read in self.read(chunk, &unread).await? {
            for (block, object) in read.faults {
                faulty.entry(block).or_default();
                self.faults.insert(object);
            }
            read.lost.iter().for_each(|it| *faulty.entry(it.block).or_default() |= it.pages);
        }
        for key in unread {
            let lost = faulty.get(&key.0).copied();
            self.seen.insert(key, lost);
        }
        Ok(faulty)
    }

    /// The pages of `frame` that are lost, if the listing shows a fault.
    fn check_listing(&mut self, &Frame { location: at, used, .. }: &Frame) -> Option<u16> {
        let mut faults: Vec<PackObject> = self.packs.lacking(at).collect();
        let is_distrusted = matches!(self.depth, Depth::Indexes)
            && !at.has_spare
            && self.packs.suspects.contains(&at.pack);
        faults.extend(is_distrusted.then_some((at.pack, Instance::Original)));
        let lost = if is_distrusted || self.packs.holding(at).is_none() { used } else { 0 };
        self.faults.extend(&faults);
        (!faults.is_empty()).then_some(lost)
    }

    /// Whether the check reads a frame.
    fn is_due(&self, at: Location) -> bool {
        let is_suspect = self.packs.suspects.contains(&at.pack);
        let is_wanted = match self.depth {
            Depth::Indexes => is_suspect && at.has_spare,
            Depth::Data(share) => is_suspect || share.contains(at.pack),
        };
        is_wanted && self.packs.holding(at).is_some()
    }

    /// Returns the results without their bytes.
    async fn read(&mut self, chunk: u64, entries: &[(u16, Entry)]) -> Result<Vec<Blocks>> {
        let mut batches = Vec::new();
        for batch in entries.chunks(BATCH_BLOCKS) {
            let frames = batch.iter().flat_map(|(_, entry)| &entry.frames);
            let size =
                |at: Location| u64::from(at.length) * Instance::all(at.has_spare).len() as u64;
            let bytes: u64 = frames.map(|frame| size(frame.location)).sum();
            self.read_bytes += bytes;
            let blocks: Vec<_> =
                batch.iter().map(|(block, it)| (*block, Some(it.clone()))).collect();
            let (repository, meter) = (self.repository.clone(), self.meter.clone());
            batches.push(async move {
                meter.throttle(&repository.world, bytes).await;
                let Blocks { lost, faults, .. } =
                    pack_reader::read_blocks(&repository, chunk, blocks, Spares::Always).await?;
                Ok(Blocks { lost, faults, ..Blocks::default() })
            });
        }
        let world = self.repository.world.clone();
        let reads = stream::iter(batches).map(move |batch| task::spawn(&world, batch));
        reads.buffer_unordered(MAX_CONCURRENT_BATCHES).boxed().try_collect().await
    }

    async fn result_of(&mut self, backup: Backup) -> Result<Checked> {
        let mut checked = Checked { backup, damage: Damage::default(), has_damaged_object: false };
        if self.damaged.is_empty() && checked.backup.summary.unreadable_bytes == 0 {
            return Ok(checked);
        }
        let table = self.repository.load(checked.backup.object).await?.table;
        let indexes = || table.chunks.iter().filter_map(|chunk| chunk.index);
        for damage in indexes().filter_map(|at| self.damaged.get(&at)) {
            checked.has_damaged_object = true;
            checked.damage.merge(&damage.ranges);
        }
        checked.damage.merge(&table.unreadable.ranges);
        checked.damage.ranges.truncate(MAX_RANGES);
        checked.damage.ranges.shrink_to_fit();
        if indexes().any(|at| self.lost_indexes.contains(&at)) {
            self.with_lost_index.push(checked.backup.id);
        }
        Ok(checked)
    }
}
