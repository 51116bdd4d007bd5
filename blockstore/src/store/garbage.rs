//! Finds the versions of blocks that no view needs.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    HashRange, Store, StoreError,
    chunks::{self, StoredChunk},
    epochs::Blocks,
};
use crate::{
    ids::Volume,
    snapshot::{Catalog, EpochSet, Family},
};

/// The blocks of one chunk to delete, by epoch, in ascending order.
pub(crate) type Purges = BTreeMap<u32, Vec<u64>>;

/// The garbage of one chunk.
#[derive(Default)]
pub(crate) struct Garbage {
    /// The versions that no view reads.
    pub(crate) unreferenced: Purges,
    /// The whiteouts that hide nothing.
    pub(crate) whiteouts: Purges,
}

impl Garbage {
    pub(crate) fn of(stored: &StoredChunk, family: Family<'_>) -> Self {
        let mut found = Self::default();
        for (epochs, blocks) in stored.by_epochs() {
            for epoch in family.unreferenced(&epochs) {
                found.unreferenced.entry(epoch).or_default().extend(blocks.numbers(stored.chunk));
            }
            for epoch in family.oldest_versions(&epochs) {
                for block in blocks.and(stored.epochs[&epoch].whiteouts).numbers(stored.chunk) {
                    found.whiteouts.entry(epoch).or_default().push(block);
                }
            }
        }
        let lists = found.unreferenced.values_mut().chain(found.whiteouts.values_mut());
        lists.for_each(|blocks| blocks.sort_unstable());
        found
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.unreferenced.is_empty() && self.whiteouts.is_empty()
    }
}

/// Examines the next chunks in `hashes`, and returns those with garbage. Blocks.
pub(crate) fn next_garbage(
    store: &dyn Store,
    catalog: &Catalog,
    mut hashes: Option<HashRange>,
) -> Result<chunks::Step<Vec<(Blocks, Garbage)>>, StoreError> {
    let examine = |stored: StoredChunk| {
        let garbage = Garbage::of(&stored, catalog.family(stored.chunk.volume)?);
        (!garbage.is_empty()).then_some((stored.chunk, garbage))
    };
    let found = chunks::next_chunks(store, &mut hashes)?.into_iter().filter_map(examine).collect();
    Ok((found, hashes))
}

/// The hashes of the chunks in `group` that have a version from the `suspects` of their base. Blocks.
pub(crate) fn suspect_chunks(
    store: &dyn Store,
    group: HashRange,
    suspects: &[(Volume, EpochSet)],
) -> Result<BTreeSet<u64>, StoreError> {
    let mut hashes = BTreeSet::new();
    for (base, epochs) in suspects {
        hashes.extend(chunks::chunks_in(store, group, *base, epochs)?);
    }
    Ok(hashes)
}
