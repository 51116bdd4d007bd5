//! Moves the frames that are in use out of packs that are mostly unused, or that lack a spare.
//!
//! A frame that moves needs new indexes, and those need new revisions of the manifests.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::TryStreamExt as _;

use super::revisions;
use crate::{
    error::Result,
    format::{
        index::{Index, Location},
        names::{DamageMarker, Instance, PackId},
    },
    lock::Lock,
    meter::{Meter, Step},
    pack_reader::{self, Frames, Spares},
    pack_writer::PackWriter,
    packs::Packs,
    repository::{ManifestObject, Repository},
    scan::{IndexRange, Scanned},
};

/// The number of frames that are fetched together.
const BATCH_FRAMES: usize = 128;

/// The packs of which less than half is in use, the emptiest first, until their used bytes
/// exceed `limit`.
pub(super) fn select(packs: &Packs, pinned: &BTreeSet<PackId>, limit: u64) -> BTreeSet<PackId> {
    let mut sparse: Vec<_> =
        packs.listed.iter().filter(|it| (1..it.size / 2).contains(&it.used)).collect();
    sparse.retain(|pack| !pinned.contains(&pack.id));
    sparse.sort_by_key(|pack| u64::from(pack.used) * 1000 / u64::from(pack.size));
    let mut total = 0_u64;
    let within_limit = sparse.into_iter().take_while(|pack| {
        let is_within = total <= limit;
        total += u64::from(pack.used);
        is_within
    });
    within_limit.map(|pack| pack.id).collect()
}

/// Which frames move.
#[derive(Clone, Copy)]
pub(super) enum Goal<'a> {
    /// Those of these packs.
    Empty(&'a BTreeSet<PackId>),
    /// The indexes without a spare, and such pages of the chunks for which the function holds.
    AddSpares(fn(u64) -> bool),
}

impl Goal<'_> {
    /// Whether a frame moves. `chunk` is that of its pages; `None` for an index.
    fn moves(self, at: Location, chunk: Option<u64>) -> bool {
        match self {
            Self::Empty(packs) => packs.contains(&at.pack),
            Self::AddSpares(is_metadata) => !at.has_spare && chunk.is_none_or(is_metadata),
        }
    }

    const fn adds_spares(self) -> bool {
        matches!(self, Self::AddSpares(_))
    }
}

/// Moves frames, and lowers the used bytes in `packs` by what has moved. Returns the size of the new
/// packs. After an error, `packs` is invalid.
pub(super) async fn run(
    repository: &Repository,
    lock: &Lock,
    mut manifests: Vec<ManifestObject>,
    packs: &mut Packs,
    goal: Goal<'_>,
    meter: &Meter,
) -> Result<u64> {
    let writer = PackWriter::new(repository, meter);
    let (moved, damaged) = (BTreeMap::new(), BTreeSet::new());
    let mut mover = Mover { repository, meter, writer, packs, goal, moved, damaged };
    let mut next = Some(0);
    while let Some(start) = next {
        let range = IndexRange::read(repository, &manifests, start).await?;
        next = range.next;
        mover.writer.written_packs.clear();
        let indexes = match mover.move_range(range).await {
            Ok(indexes) => indexes,
            Err(error) => {
                mover.discard_new_packs().await;
                return Err(error);
            }
        };
        let has_spares = goal.adds_spares() && next.is_none();
        if !indexes.is_empty() || has_spares {
            for object in &mut manifests {
                *object = revise(repository, lock, *object, &indexes, has_spares).await?;
            }
        }
    }
    Ok(mover.writer.written_bytes)
}

struct Mover<'a> {
    repository: &'a Repository,
    meter: &'a Meter,
    writer: PackWriter,
    packs: &'a mut Packs,
    goal: Goal<'a>,
    /// The new places of the frames of the current chunk.
    moved: BTreeMap<Location, Location>,
    /// The packs in which a frame has turned out to be damaged.
    damaged: BTreeSet<PackId>,
}

impl Mover<'_> {
    /// Returns the new place of each index that has changed. All new packs are durable.
    async fn move_range(&mut self, range: IndexRange) -> Result<BTreeMap<Location, Location>> {
        self.meter.progress.begin(Step::Scan, range.len());
        let mut indexes = range.scan(self.repository, Spares::IfNeeded);
        let mut replaced = BTreeMap::new();
        while let Some(Scanned { chunk, location, index, is_first, .. }) =
            indexes.try_next().await?
        {
            if is_first {
                self.moved.clear();
            }
            let Some(mut index) = index else { continue };
            if self.move_frames(chunk, &mut index).await? || self.goal.moves(location, None) {
                let has_spare = location.has_spare || self.goal.adds_spares();
                replaced
                    .insert(location, self.writer.append_index(chunk, &index, has_spare).await?);
                self.release(location);
            }
            self.meter.progress.advance(1);
        }
        self.writer.flush_and_list().await.map(|_| replaced)
    }

    /// Returns whether `index` has changed.
    async fn move_frames(&mut self, chunk: u64, index: &mut Index) -> Result<bool> {
        let mut pending = Vec::new();
        for (block, entry) in &index.0 {
            for frame in &entry.frames {
                let at = frame.location;
                if self.goal.moves(at, Some(chunk)) && !self.moved.contains_key(&at) {
                    pending.push(pack_reader::describe(chunk, *block, frame));
                }
            }
        }
        for batch in pending.chunks(BATCH_FRAMES) {
            let frames = Frames::read(self.repository, batch.to_vec(), Spares::IfNeeded).await?;
            for (at, content) in batch {
                let Some(plain) = frames.get(*at) else {
                    // The frame stays, and so does its pack.
                    if self.damaged.insert(at.pack) {
                        tracing::warn!(error = %self.repository.damage(at.pack), "cannot copy from a pack");
                        let marker = DamageMarker(at.pack).to_string();
                        self.repository.store.put(&marker, Bytes::new()).await?;
                    }
                    continue;
                };
                let has_spare = at.has_spare || self.goal.adds_spares();
                let new = self.writer.append(*content, plain, has_spare).await?;
                self.moved.insert(*at, new);
                self.release(*at);
            }
        }
        let mut has_changed = false;
        for frame in index.0.values_mut().flat_map(|entry| &mut entry.frames) {
            if let Some(new) = self.moved.get(&frame.location) {
                (frame.location, has_changed) = (*new, true);
            }
        }
        Ok(has_changed)
    }

    fn release(&mut self, frame: Location) {
        if let Some(position) = self.packs.holding(frame) {
            let pack = &mut self.packs.listed[position];
            pack.used = pack.used.saturating_sub(frame.length);
        }
    }

    /// Deletes the packs that no manifest uses yet. They may be what has filled the storage.
    async fn discard_new_packs(&mut self) {
        self.writer.settle().await;
        for Location { pack, has_spare, .. } in &self.writer.written_packs {
            for instance in Instance::all(*has_spare) {
                if self.repository.store.delete(&instance.name(pack)).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// Replaces a manifest with one that uses the new `indexes`, if it uses any of the old ones, or
/// does not say yet that it `has_spares`.
async fn revise(
    repository: &Repository,
    lock: &Lock,
    object: ManifestObject,
    indexes: &BTreeMap<Location, Location>,
    has_spares: bool,
) -> Result<ManifestObject> {
    let mut manifest = repository.load(object).await?;
    let gains_spares = has_spares && !std::mem::replace(&mut manifest.summary.has_spares, true);
    if !manifest.table.replace_indexes(indexes) && !gains_spares {
        return Ok(object);
    }
    revisions::replace(repository, lock, manifest, &[object]).await
}
