//! Visits each index of a set of manifests once, chunk by chunk, in bounded memory.
//!
//! A frame belongs to one block, so only indexes of one chunk can share it. Counting, checking and
//! moving frames therefore needs the indexes of one chunk at a time.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};

use crate::{
    error::{Error, Result},
    format::{
        index::{Entry, Index, Location},
        manifest::Table,
        names::{DAMAGED, DamageMarker, PACKS, PackId},
    },
    meter::{Meter, Step},
    pack_reader,
    repository::{ManifestObject, Repository},
    store::Object,
    task,
};

const MAX_WINDOW_INDEXES: usize = if cfg!(test) { 4 } else { 500_000 };
/// The indexes that are fetched together. Those of one backup are adjacent, and share a request.
const BATCH_INDEXES: usize = 32;
const MAX_CONCURRENT_BATCHES: usize = 4;

/// The distinct indexes of a range of chunks.
pub(crate) struct Window {
    indexes: BTreeSet<(u64, Location)>,
    /// The first chunk of the next window.
    pub(crate) next: Option<u64>,
}

/// An index, unless it is damaged.
pub(crate) struct Scanned {
    pub(crate) chunk: u64,
    pub(crate) location: Location,
    pub(crate) index: Option<Index>,
    /// This is the first index of its chunk.
    pub(crate) is_first: bool,
}

impl Window {
    /// All indexes of one table.
    pub(crate) fn of(table: &Table) -> Self {
        let indexes = table.chunks.iter().filter_map(|chunk| Some((chunk.number, chunk.index?)));
        Self { indexes: indexes.collect(), next: None }
    }

    /// The window that begins with the chunk `start`.
    pub(crate) async fn read(
        repository: &Repository,
        manifests: &[ManifestObject],
        start: u64,
    ) -> Result<Self> {
        let mut window = Self { indexes: BTreeSet::new(), next: None };
        for object in manifests {
            for chunk in repository.load(*object).await?.table.chunks {
                if let Some(location) = chunk.index
                    && (start..window.next.unwrap_or(u64::MAX)).contains(&chunk.number)
                {
                    window.insert(chunk.number, location);
                }
            }
        }
        Ok(window)
    }

    fn insert(&mut self, chunk: u64, location: Location) {
        self.indexes.insert((chunk, location));
        let number = |entry: Option<&(u64, Location)>| entry.map(|(chunk, _)| *chunk);
        let last = number(self.indexes.last());
        if self.indexes.len() > MAX_WINDOW_INDEXES && number(self.indexes.first()) != last {
            self.next = last;
            while number(self.indexes.last()) == last {
                self.indexes.pop_last();
            }
        }
    }

    /// Reads the indexes in the order of their chunks.
    pub(crate) fn scan(self, repository: &Repository) -> BoxStream<'static, Result<Scanned>> {
        let (repository, mut previous) = (Arc::new(repository.clone()), None);
        let fetch = move |batch: Vec<(u64, Location)>| {
            let shared = Arc::clone(&repository);
            task::spawn(&repository.world, async move {
                let locations = batch.iter().map(|(_, location)| *location).collect();
                let fetched = pack_reader::fetch(&shared, locations).await?;
                let open = move |(chunk, at)| (chunk, at, fetched.index(&shared.key, chunk, at));
                Ok(stream::iter(batch).map(open).map(Ok::<_, Error>))
            })
        };
        let batches = stream::iter(self.indexes).chunks(BATCH_INDEXES).map(fetch);
        let describe = move |(chunk, location, index)| Scanned {
            chunk,
            location,
            index,
            is_first: previous.replace(chunk) != Some(chunk),
        };
        batches.buffered(MAX_CONCURRENT_BATCHES).try_flatten().map_ok(describe).boxed()
    }

    pub(crate) fn len(&self) -> u64 {
        self.indexes.len() as u64
    }
}

/// A pack that exists.
#[derive(Clone, Copy)]
pub(crate) struct Pack {
    pub(crate) id: PackId,
    pub(crate) size: u32,
    /// The size of the frames that a scan has found in use.
    pub(crate) used: u32,
}

/// The packs of a repository.
pub(crate) struct Packs {
    /// Sorted by ID.
    pub(crate) listed: Vec<Pack>,
    /// The packs that have a [`DamageMarker`]. They need not exist.
    pub(crate) suspects: BTreeSet<PackId>,
}

impl Packs {
    /// Passes the names of all other objects in their folder to `other`.
    pub(crate) async fn list(
        repository: &Repository,
        mut other: impl FnMut(String) + Send,
    ) -> Result<Self> {
        let mut packs = Vec::new();
        let visit = |object: Object| match PackId::parse(&object.name) {
            Some(id) => {
                let size = u32::try_from(object.size).unwrap_or(u32::MAX);
                packs.push(Pack { id, size, used: 0 });
            }
            None => other(object.name),
        };
        repository.store.for_each(PACKS, visit).await?;
        packs.sort_unstable_by_key(|pack| pack.id);
        packs.dedup_by_key(|pack| pack.id);
        let markers = repository.store.list(DAMAGED).await?;
        let markers = markers.iter().filter_map(|object| DamageMarker::parse(&object.name));
        Ok(Self { listed: packs, suspects: markers.map(|marker| marker.0).collect() })
    }

    /// The position of the pack, if it exists and is long enough for the frame.
    pub(crate) fn holding(&self, frame: Location) -> Option<usize> {
        let position = self.listed.binary_search_by_key(&frame.pack, |pack| pack.id).ok()?;
        (frame.end() <= self.listed[position].size.into()).then_some(position)
    }

    /// Whether the frame exists, in a pack without known damage.
    pub(crate) fn has_sound(&self, frame: Location) -> bool {
        self.holding(frame).is_some() && !self.suspects.contains(&frame.pack)
    }

    /// Whether all frames of a block are [sound](Self::has_sound).
    pub(crate) fn has_sound_block(&self, entry: &Entry) -> bool {
        entry.frames.iter().all(|frame| self.has_sound(frame.location))
    }

    /// Whether the index and all its frames are [sound](Self::has_sound).
    pub(crate) fn has_sound_chunk(&self, scanned: &Scanned) -> bool {
        let is_sound = |index: &Index| index.frames().all(|frame| self.has_sound(frame.location));
        self.has_sound(scanned.location) && scanned.index.as_ref().is_some_and(is_sound)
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
            let window = Window::of(table);
            meter.progress.begin(Step::Scan, window.len());
            let mut indexes = window.scan(repository);
            while let Some(scanned) = indexes.try_next().await? {
                if !self.has_sound_chunk(&scanned) {
                    damaged.insert(scanned.chunk);
                    incomplete.extend(self.incomplete_packs(&scanned));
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

    fn incomplete_packs(&self, scanned: &Scanned) -> Vec<PackId> {
        let Some(index) = &scanned.index else { return vec![scanned.location.pack] };
        let frames = index.frames().map(|frame| frame.location);
        frames.filter(|frame| self.holding(*frame).is_none()).map(|frame| frame.pack).collect()
    }
}
