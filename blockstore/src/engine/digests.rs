//! The index's [tree of digests](digest). A checkpoint updates the digests in the same batch as the
//! rows of the blocks.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    EngineCore,
    discards::stored_chunks,
    index::{self, Batch, Index},
};
use crate::{
    ids::BlockVersion,
    store::{DigestLevel, HashRange, StoreError, digest, overlay::Key},
};

const DIGEST_ROW: u8 = b't';
/// The key of the row which says that the tree covers all blocks.
const COMPLETE_KEY: [u8; 1] = *b"s";

fn row_key(level: DigestLevel, hash: u64) -> [u8; 10] {
    let mut key = [DIGEST_ROW; 10];
    key[1] = level.number();
    key[2..].copy_from_slice(&hash.to_be_bytes());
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
        let mut rows = BTreeMap::<_, u64>::new();
        for (hash, change) in self.0.iter().filter(|(_, change)| **change != 0) {
            for level in DigestLevel::all() {
                let sum = rows.entry(row_key(level, level.node(*hash).first)).or_default();
                *sum = sum.wrapping_add(*change);
            }
        }
        for (key, change) in rows {
            match index.get(&key)?.map_or(0, |old| number(&old)).wrapping_add(change) {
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
    /// See [`crate::store::Store::digests`]. Reads the rows of `level`, and below it only those on the
    /// paths to chunks with changes in memory.
    pub(super) fn digests(
        &self,
        range: HashRange,
        level: DigestLevel,
    ) -> Result<Vec<(u64, u64)>, StoreError> {
        // Memory is read first, because a checkpoint moves changes from there to the index.
        let changed = self.changed_chunks(range)?;
        Ok(self.current_digests(range, level, &changed)?.into_iter().collect())
    }

    /// The hashes of the chunks in `range` whose rows may be outdated.
    fn changed_chunks(&self, range: HashRange) -> Result<BTreeSet<u64>, StoreError> {
        let (mut changed, mut discards) = (BTreeSet::new(), Vec::new());
        for layer in self.state.lock().layers() {
            changed.extend(layer.blocks.range(Key::span(range)).map(|(key, _)| key.hash));
            discards
                .extend(layer.range_discards.iter().filter(|it| it.group.overlaps(range)).copied());
        }
        if !discards.is_empty() {
            // A checkpoint that has removed a chunk's rows has also updated its digest.
            changed.extend(stored_chunks(&*self.index, range, &discards)?);
        }
        Ok(changed)
    }

    /// Recomputes each node with a `changed` chunk from its children, and so never uses a row that a
    /// concurrent checkpoint replaces.
    fn current_digests(
        &self,
        range: HashRange,
        level: DigestLevel,
        changed: &BTreeSet<u64>,
    ) -> Result<BTreeMap<u64, u64>, StoreError> {
        let mut digests = self.stored_digests(range, level)?;
        let outdated: BTreeSet<HashRange> =
            changed.range(range.first..=range.last).map(|hash| level.node(*hash)).collect();
        for node in outdated {
            let parts = match level.children() {
                Some(children) => self.current_digests(node, children, changed)?,
                None => digest::by_listing(level, |after, limit| self.list(node, after, limit))?,
            };
            digests.remove(&node.first);
            digests
                .extend(parts.into_values().reduce(u64::wrapping_add).map(|it| (node.first, it)));
        }
        Ok(digests)
    }

    fn stored_digests(
        &self,
        range: HashRange,
        level: DigestLevel,
    ) -> Result<BTreeMap<u64, u64>, StoreError> {
        let mut digests = BTreeMap::new();
        let end = [&row_key(level, range.last)[..], &[0]].concat();
        self.index.each(&row_key(level, range.first), &end, &mut |key, value| {
            digests.insert(number(key), number(value));
            true
        })?;
        Ok(digests)
    }
}
