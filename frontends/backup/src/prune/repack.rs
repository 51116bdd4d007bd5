//! Moves the frames that are in use out of packs that are mostly unused.
//!
//! A frame that moves needs new indexes, and those need new revisions of the manifests.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::TryStreamExt as _;

use super::revisions;
use crate::{
    error::Result,
    format::{
        address,
        index::{Index, Location},
        key::Content,
        names::{DamageMarker, PackId},
    },
    lock::Lock,
    meter::{Meter, Step},
    pack_reader,
    pack_writer::PackWriter,
    repository::{ManifestObject, Repository},
    scan::{Packs, Scanned, Window},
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

/// Empties the `sparse` packs, and lowers the used bytes in `packs` by what has moved. Returns the
/// size of the new packs. After an error, `packs` is invalid.
pub(super) async fn run(
    repository: &Repository,
    lock: &Lock,
    mut manifests: Vec<ManifestObject>,
    packs: &mut Packs,
    sparse: &BTreeSet<PackId>,
    meter: &Meter,
) -> Result<u64> {
    let writer = PackWriter::new(repository, meter);
    let (moved, damaged) = (BTreeMap::new(), BTreeSet::new());
    let mut mover = Mover { repository, meter, writer, packs, sparse, moved, damaged };
    let mut next = Some(0);
    while let Some(start) = next {
        let window = Window::read(repository, &manifests, start).await?;
        next = window.next;
        mover.writer.written_packs.clear();
        let indexes = match mover.move_window(window).await {
            Ok(indexes) => indexes,
            Err(error) => {
                mover.discard_new_packs().await;
                return Err(error);
            }
        };
        if !indexes.is_empty() {
            for object in &mut manifests {
                *object = revise(repository, lock, *object, &indexes).await?;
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
    sparse: &'a BTreeSet<PackId>,
    /// The new places of the frames of the current chunk.
    moved: BTreeMap<Location, Location>,
    /// The packs in which a frame has turned out to be damaged.
    damaged: BTreeSet<PackId>,
}

impl Mover<'_> {
    /// Returns the new place of each index that has changed. All new packs are durable.
    async fn move_window(&mut self, window: Window) -> Result<BTreeMap<Location, Location>> {
        self.meter.progress.begin(Step::Scan, window.len());
        let (mut indexes, mut replaced) = (window.scan(self.repository), BTreeMap::new());
        while let Some(Scanned { chunk, location, index, is_first }) = indexes.try_next().await? {
            if is_first {
                self.moved.clear();
            }
            // Only a revision that has been replaced can have an unreadable index here.
            let Some(mut index) = index else { continue };
            if self.move_frames(chunk, &mut index).await? || self.sparse.contains(&location.pack) {
                replaced.insert(location, self.writer.append_index(chunk, &index).await?);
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
                if self.sparse.contains(&at.pack) && !self.moved.contains_key(&at) {
                    let address = address(chunk, *block);
                    pending.push((at, Content::Pages { address, pages: frame.stored }));
                }
            }
        }
        for batch in pending.chunks(BATCH_FRAMES) {
            let locations = batch.iter().map(|(at, _)| *at).collect();
            let fetched = pack_reader::fetch(self.repository, locations).await?;
            for (at, content) in batch {
                let Some(plain) = fetched.open(&self.repository.key, *at, *content) else {
                    // The frame stays, and so does its pack.
                    if self.damaged.insert(at.pack) {
                        tracing::warn!(error = %self.repository.damage(at.pack), "cannot empty a pack");
                        let marker = DamageMarker(at.pack).to_string();
                        self.repository.store.put(&marker, Bytes::new()).await?;
                    }
                    continue;
                };
                let new = self.writer.append(*content, &plain).await?;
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
        for Location { pack, .. } in &self.writer.written_packs {
            if self.repository.store.delete(&pack.to_string()).await.is_err() {
                return;
            }
        }
    }
}

/// Replaces a manifest with one that uses the new `indexes`, if it uses any of the old ones.
async fn revise(
    repository: &Repository,
    lock: &Lock,
    object: ManifestObject,
    indexes: &BTreeMap<Location, Location>,
) -> Result<ManifestObject> {
    let mut manifest = repository.load(object).await?;
    if !manifest.table.replace_indexes(indexes) {
        return Ok(object);
    }
    revisions::replace(repository, lock, manifest, &[object]).await
}
