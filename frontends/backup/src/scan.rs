//! Visits each index of a set of manifests once, chunk by chunk, in bounded memory.
//!
//! A frame belongs to one block, so only indexes of one chunk can share it. Counting, checking and
//! moving frames therefore needs the indexes of one chunk at a time.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};

use crate::{
    error::Result,
    format::{
        index::{Index, Location},
        names::{PACKS, PackId},
    },
    pack_reader,
    repository::{ManifestObject, Repository},
    store::Object,
    task,
};

const MAX_WINDOW_INDEXES: usize = if cfg!(test) { 4 } else { 500_000 };
const MAX_CONCURRENT_INDEXES: usize = 16;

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
        let read = move |(chunk, location)| {
            let (is_first, shared) = (previous.replace(chunk) != Some(chunk), repository.clone());
            task::spawn(&repository.world, async move {
                let index = pack_reader::read_index(&shared, chunk, location).await?;
                Ok(Scanned { chunk, location, index, is_first })
            })
        };
        stream::iter(self.indexes).map(read).buffered(MAX_CONCURRENT_INDEXES).boxed()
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

/// The packs of a repository, sorted by ID.
pub(crate) struct Packs(pub(crate) Vec<Pack>);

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
        Ok(Self(packs))
    }

    /// The position of the pack, if it exists and is long enough for the frame.
    pub(crate) fn holding(&self, frame: Location) -> Option<usize> {
        let position = self.0.binary_search_by_key(&frame.pack, |pack| pack.id).ok()?;
        (frame.end() <= self.0[position].size.into()).then_some(position)
    }
}
