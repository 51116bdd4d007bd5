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
        index::{Index, Location},
        key::Content,
        manifest::Table,
        names::PackObject,
    },
    pack_reader::{Frames, Spares},
    repository::{ManifestObject, Repository},
    task,
};

const MAX_RANGE_INDEXES: usize = if cfg!(test) { 4 } else { 500_000 };
/// The indexes that are fetched together. Those of one backup are adjacent, and share a request.
const BATCH_INDEXES: usize = 32;
const MAX_CONCURRENT_BATCHES: usize = 4;

/// The distinct indexes of a range of chunks.
pub(crate) struct IndexRange {
    indexes: BTreeSet<(u64, Location)>,
    /// The first chunk of the next range.
    pub(crate) next: Option<u64>,
}

/// An index, unless it is damaged.
pub(crate) struct Scanned {
    pub(crate) chunk: u64,
    pub(crate) location: Location,
    pub(crate) index: Option<Index>,
    /// The objects that do not have the index intact.
    pub(crate) faults: Vec<PackObject>,
    /// This is the first index of its chunk.
    pub(crate) is_first: bool,
}

impl IndexRange {
    /// All indexes of one table.
    pub(crate) fn of(table: &Table) -> Self {
        let indexes = table.chunks.iter().filter_map(|chunk| Some((chunk.number, chunk.index?)));
        Self { indexes: indexes.collect(), next: None }
    }

    /// The range that begins with the chunk `start`.
    pub(crate) async fn read(
        repository: &Repository,
        manifests: &[ManifestObject],
        start: u64,
    ) -> Result<Self> {
        let mut range = Self { indexes: BTreeSet::new(), next: None };
        for object in manifests {
            for chunk in repository.load(*object).await?.table.chunks {
                if let Some(location) = chunk.index
                    && (start..range.next.unwrap_or(u64::MAX)).contains(&chunk.number)
                {
                    range.insert(chunk.number, location);
                }
            }
        }
        Ok(range)
    }

    fn insert(&mut self, chunk: u64, location: Location) {
        self.indexes.insert((chunk, location));
        let number = |entry: Option<&(u64, Location)>| entry.map(|(chunk, _)| *chunk);
        let last = number(self.indexes.last());
        if self.indexes.len() > MAX_RANGE_INDEXES && number(self.indexes.first()) != last {
            self.next = last;
            while number(self.indexes.last()) == last {
                self.indexes.pop_last();
            }
        }
    }

    /// Reads the indexes in the order of their chunks.
    pub(crate) fn scan(
        self,
        repository: &Repository,
        spares: Spares,
    ) -> BoxStream<'static, Result<Scanned>> {
        let (repository, mut previous) = (Arc::new(repository.clone()), None);
        let fetch = move |batch: Vec<(u64, Location)>| {
            let shared = Arc::clone(&repository);
            task::spawn(&repository.world, async move {
                let wanted = batch.iter().map(|&(chunk, at)| (at, Content::Index { chunk }));
                let frames = Frames::read(&shared, wanted.collect(), spares).await?;
                let open = move |(chunk, at)| (chunk, at, frames.index(at));
                Ok(stream::iter(batch).map(open).map(Ok::<_, Error>))
            })
        };
        let batches = stream::iter(self.indexes).chunks(BATCH_INDEXES).map(fetch);
        let describe = move |(chunk, location, (index, faults))| Scanned {
            chunk,
            location,
            index,
            faults,
            is_first: previous.replace(chunk) != Some(chunk),
        };
        batches.buffered(MAX_CONCURRENT_BATCHES).try_flatten().map_ok(describe).boxed()
    }

    pub(crate) fn len(&self) -> u64 {
        self.indexes.len() as u64
    }
}
