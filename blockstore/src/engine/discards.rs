//! Finds the stored chunks that range discards overlap.
//!
//! Either side can be large: a group may have millions of chunks, and a mount discards terabytes that
//! hold nothing. The number of index seeks follows the smaller side.

use std::collections::BTreeSet;

use super::index::{self, Index};
use crate::store::{
    HashRange, StoreError,
    overlay::{Key, RangeDiscard},
};

/// The chunks that are visited in order before the hashes of the discarded ones are computed.
const MAX_SCANNED_CHUNKS: usize = 32;

/// The hashes of the chunks in `range` that have a row and overlap one of `discards`.
pub(super) fn stored_chunks(
    index: &dyn Index,
    range: HashRange,
    discards: &[RangeDiscard],
) -> Result<BTreeSet<u64>, StoreError> {
    let (mut from, to) = Key::span(range).into_inner();
    let (mut found, mut candidates) = (BTreeSet::new(), None);
    for visited in 1.. {
        let Some(key) = first_key(index, (from, to))? else { break };
        if discards.iter().any(|discard| discard.overlaps_chunk(key.id)) {
            found.insert(key.hash);
        }
        if visited == MAX_SCANNED_CHUNKS {
            candidates = chunk_hashes(discards);
        }
        from = key.next_chunk();
        if let Some(candidates) = &candidates {
            let Some(&hash) = candidates.range(key.hash..).next() else { break };
            from = from.max(*Key::span(HashRange { first: hash, last: hash }).start());
        }
    }
    Ok(found)
}

fn first_key(index: &dyn Index, (from, to): (Key, Key)) -> Result<Option<Key>, StoreError> {
    let mut first = None;
    if from <= to {
        index::each_entry(index, (from, to), |key, _| {
            first = Some(key);
            false
        })?;
    }
    Ok(first)
}

/// Returns `None` if a discard has too many chunks.
fn chunk_hashes(discards: &[RangeDiscard]) -> Option<BTreeSet<u64>> {
    let hashes: Option<Vec<_>> = discards.iter().map(RangeDiscard::chunk_hashes).collect();
    Some(hashes?.into_iter().flatten().collect())
}
