//! The index's digest of each chunk. A checkpoint updates the digests in the same batch as the rows
//! of the blocks.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    EngineCore,
    index::{self, Batch, Index},
};
use crate::{
    ids::BlockVersion,
    store::{HashRange, StoreError, digest, overlay::Key},
};

const DIGEST_ROW: u8 = b'd';
/// The key of the row which says that every chunk has its digest.
const COMPLETE_KEY: [u8; 1] = *b"c";

fn row_key(hash: u64) -> [u8; 9] {
    let mut key = [DIGEST_ROW; 9];
    key[1..].copy_from_slice(&hash.to_be_bytes());
    key
}

fn number(bytes: &[u8]) -> u64 {
    bytes.last_chunk().copied().map_or(0, u64::from_be_bytes)
}

/// The amounts to add to stored digests, by chunk hash.
#[derive(Default)]
pub(super) struct DigestChanges(BTreeMap<u64, u64>);

impl DigestChanges {
    /// Records that a block's row changes. `None` means that there is no row.
    pub(super) fn replace(
        &mut self,
        key: Key,
        old: Option<BlockVersion>,
        new: Option<BlockVersion>,
    ) {
        let share = |row: Option<_>| row.map_or(0, |version| digest::of_block(key.id, version));
        let change = self.0.entry(key.hash).or_default();
        *change = change.wrapping_sub(share(old)).wrapping_add(share(new));
    }

    /// Adds the new digests to `batch`.
    pub(super) fn write(&self, index: &dyn Index, batch: &mut Batch) -> Result<(), StoreError> {
        for (hash, change) in self.0.iter().filter(|(_, change)| **change != 0) {
            let key = row_key(*hash);
            match index.get(&key)?.map_or(0, |old| number(&old)).wrapping_add(*change) {
                0 => batch.delete(&key),
                digest => batch.put(&key, digest.to_be_bytes().to_vec()),
            }
        }
        if !self.0.is_empty() {
            batch.put(&COMPLETE_KEY, Vec::new());
        }
        Ok(())
    }
}

/// Adds the digests to an index of version 4, with one scan and one atomic batch.
pub(super) fn upgrade(index: &dyn Index) -> Result<(), StoreError> {
    if index.get(&COMPLETE_KEY)?.is_some() {
        return Ok(());
    }
    let mut digests = DigestChanges::default();
    index::each_entry(index, Key::span(HashRange::ALL).into_inner(), |key, entry| {
        if digests.0.is_empty() {
            tracing::info!("upgrading the index: computing the digest of each chunk");
        }
        digests.replace(key, None, Some(entry.version));
        true
    })?;
    if digests.0.is_empty() {
        return Ok(());
    }
    let mut batch = Batch::default();
    digests.write(index, &mut batch)?;
    index.write(batch)
}

impl EngineCore {
    /// See [`crate::store::Store::chunk_digests`]. Lists only the chunks with changes in memory.
    pub(super) fn chunk_digests(&self, group: HashRange) -> Result<Vec<(u64, u64)>, StoreError> {
        // Memory is read first, because a checkpoint moves changes from there to the index.
        let (mut changed, mut discards) = (BTreeSet::new(), Vec::new());
        for layer in self.state.lock().layers() {
            changed.extend(layer.blocks.range(Key::span(group)).map(|(key, _)| key.hash));
            discards
                .extend(layer.range_discards.iter().filter(|it| it.group.overlaps(group)).copied());
        }
        let mut digests = BTreeMap::new();
        let end = [&row_key(group.last)[..], &[0]].concat();
        self.index.each(&row_key(group.first), &end, &mut |key, value| {
            digests.insert(number(key), number(value));
            true
        })?;
        let chunk = |hash: u64| HashRange { first: hash, last: hash };
        for hash in digests.keys().filter(|_| !discards.is_empty()) {
            // A chunk without rows was discarded after its digest was read.
            let mut is_discarded = true;
            index::each_entry(&*self.index, Key::span(chunk(*hash)).into_inner(), |key, _| {
                is_discarded = discards.iter().any(|discard| discard.overlaps_chunk(key.id));
                false
            })?;
            changed.extend(is_discarded.then_some(*hash));
        }
        for hash in changed {
            digests.remove(&hash);
            digests
                .extend(digest::by_listing(|after, limit| self.list(chunk(hash), after, limit))?);
        }
        Ok(digests.into_iter().collect())
    }
}
