//! Lists the packs of a repository, and tells which frames can be built on.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::TryStreamExt as _;

use crate::{
    error::Result,
    format::{
        index::{Entry, Index, Location},
        manifest::Table,
        names::{DAMAGED, DamageMarker, Instance, PACKS, PackId, PackObject, SPARE_PACKS},
    },
    meter::{Meter, Step},
    pack_reader::Spares,
    repository::Repository,
    scan::{IndexRange, Scanned},
    store::Object,
};

/// A pack of which an object exists.
#[derive(Clone, Copy)]
pub(crate) struct Pack {
    pub(crate) id: PackId,
    /// That of the longer object.
    pub(crate) size: u32,
    /// The size of the frames that a scan has found in use.
    pub(crate) used: u32,
}

/// The sizes of the objects of a pack whose spare exists.
#[derive(Clone, Copy)]
struct Sizes {
    original: Option<u32>,
    spare: u32,
}

/// The packs of a repository.
pub(crate) struct Packs {
    /// Sorted by ID.
    pub(crate) listed: Vec<Pack>,
    with_spare: BTreeMap<PackId, Sizes>,
    /// The packs that have a [`DamageMarker`]. They need not exist.
    pub(crate) suspects: BTreeSet<PackId>,
}

impl Packs {
    /// Passes the names of all other objects in their folders to `other`.
    pub(crate) async fn list(
        repository: &Repository,
        mut other: impl FnMut(String) + Send,
    ) -> Result<Self> {
        let (mut listed, mut with_spare) = (Vec::new(), BTreeMap::new());
        for folder in [SPARE_PACKS, PACKS] {
            let visit = |object: Object| {
                let (instance, name) = Instance::split(&object.name);
                let Some(id) = PackId::parse(name) else { return other(object.name) };
                let size = u32::try_from(object.size).unwrap_or(u32::MAX);
                listed.push(Pack { id, size, used: 0 });
                if instance == Instance::Spare {
                    with_spare.insert(id, Sizes { original: None, spare: size });
                } else if let Some(sizes) = with_spare.get_mut(&id) {
                    sizes.original = Some(size);
                }
            };
            repository.store.for_each(folder, visit).await?;
        }
        listed.sort_unstable_by_key(|pack| (pack.id, std::cmp::Reverse(pack.size)));
        listed.dedup_by_key(|pack| pack.id);
        let markers = repository.store.list(DAMAGED).await?;
        let markers = markers.iter().filter_map(|object| DamageMarker::parse(&object.name));
        Ok(Self { listed, with_spare, suspects: markers.map(|marker| marker.0).collect() })
    }

    pub(crate) fn position(&self, pack: PackId) -> Option<usize> {
        self.listed.binary_search_by_key(&pack, |pack| pack.id).ok()
    }

    /// The position of the pack, if one of its objects is long enough for the frame.
    pub(crate) fn holding(&self, frame: Location) -> Option<usize> {
        self.position(frame.pack).filter(|it| frame.end() <= self.listed[*it].size.into())
    }

    /// The listed objects of `pack`, with their sizes.
    pub(crate) fn objects(&self, pack: Pack) -> impl Iterator<Item = (Instance, u32)> + use<> {
        let sizes = self.with_spare.get(&pack.id);
        let original = sizes.map_or(Some(pack.size), |sizes| sizes.original);
        let spare = sizes.map(|sizes| (Instance::Spare, sizes.spare));
        original.map(|size| (Instance::Original, size)).into_iter().chain(spare)
    }

    /// The objects that should hold the frame, and are missing or too short.
    pub(crate) fn lacking(&self, frame: Location) -> impl Iterator<Item = PackObject> {
        let pack = self.position(frame.pack).map(|position| self.listed[position]);
        let holds = move |instance: Instance| {
            let mut objects = pack.into_iter().flat_map(|pack| self.objects(pack));
            objects.any(|(it, size)| it == instance && frame.end() <= size.into())
        };
        let lacking = Instance::all(frame.has_spare).iter().filter(move |it| !holds(**it));
        lacking.map(move |instance| (frame.pack, *instance))
    }

    /// Whether all objects of the frame exist, and have no known damage.
    pub(crate) fn has_sound(&self, frame: Location) -> bool {
        self.lacking(frame).next().is_none() && !self.suspects.contains(&frame.pack)
    }

    /// Whether all frames of a block are [sound](Self::has_sound).
    pub(crate) fn has_sound_block(&self, entry: &Entry) -> bool {
        entry.frames.iter().all(|frame| self.has_sound(frame.location))
    }

    /// Whether the index and all its frames are [sound](Self::has_sound).
    pub(crate) fn has_sound_chunk(&self, scanned: &Scanned) -> bool {
        scanned.faults.is_empty() && locations(scanned).all(|frame| self.has_sound(frame))
    }

    /// The chunks of `table` that are not [sound](Self::has_sound_chunk). A pack that is missing or
    /// too short becomes a suspect, because the rest of it may be altered too.
    pub(crate) async fn damaged_chunks(
        &mut self,
        repository: &Repository,
        table: &Table,
        meter: &Meter,
    ) -> Result<BTreeSet<u64>> {
        loop {
            let (mut damaged, mut incomplete) = (BTreeSet::new(), BTreeSet::new());
            let range = IndexRange::of(table);
            meter.progress.begin(Step::Scan, range.len());
            let mut indexes = range.scan(repository, Spares::IfNeeded);
            while let Some(scanned) = indexes.try_next().await? {
                if !self.has_sound_chunk(&scanned) {
                    damaged.insert(scanned.chunk);
                    let lacking = locations(&scanned).flat_map(|frame| self.lacking(frame));
                    incomplete.extend(lacking.chain(scanned.faults.clone()).map(|(pack, _)| pack));
                }
                meter.progress.advance(1);
            }
            incomplete.retain(|pack| self.suspects.insert(*pack));
            if incomplete.is_empty() {
                return Ok(damaged);
            }
            repository.mark_damaged(incomplete).await;
        }
    }
}

/// The places of an index and of its frames.
fn locations(scanned: &Scanned) -> impl Iterator<Item = Location> {
    let frames = scanned.index.iter().flat_map(Index::frames).map(|frame| frame.location);
    frames.chain([scanned.location])
}
