//! A sorted map of pieces, stored in copy-on-write chunks.
//!
//! A checkpoint of ten million pieces copies only tens of thousands of pointers. A chunk is copied
//! only if it changes while a checkpoint shares it. Chunks are dense, so the overhead per piece is
//! small. The caller keeps the pieces disjoint.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
};

use super::{hold::Hold, visits};
use crate::protocol::name::Name;

/// A range of names with identical holders.
#[derive(Clone, Debug)]
pub(crate) struct Piece {
    pub(crate) start: Name,
    pub(crate) end: Name,
    pub(crate) hold: Hold,
}

/// The maximum number of pieces in a chunk.
const MAX_CHUNK_LEN: usize = 256;

/// Pieces ordered by start name.
#[derive(Clone, Default, Debug)]
pub(crate) struct Chunks {
    /// Each key is at most the start of its chunk's first piece, and above every start in the
    /// previous chunk. The first key is 0, and only that chunk may be empty.
    map: BTreeMap<Name, Arc<Vec<Piece>>>,
}

fn index_of(chunk: &[Piece], start: Name) -> usize {
    chunk.partition_point(|piece| piece.start < start)
}

impl Chunks {
    /// The key of the chunk for a piece that starts at `start`.
    fn key(&self, start: Name) -> Name {
        self.map.range(..=start).next_back().map_or(Name(0), |(key, _)| *key)
    }

    /// Iterates over all pieces.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Piece> {
        self.map.values().flat_map(|chunk| chunk.iter()).inspect(|_| visits::count())
    }

    /// Iterates over the chunks.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = &[Piece]> {
        self.map.values().map(|chunk| chunk.as_slice())
    }

    /// Iterates over the pieces that start at or after `start`.
    pub(crate) fn from(&self, start: Name) -> impl Iterator<Item = &Piece> {
        let chunks = self.map.range(self.key(start)..);
        chunks
            .flat_map(move |(_, chunk)| &chunk[index_of(chunk, start)..])
            .inspect(|_| visits::count())
    }

    /// The last piece that starts before `end`.
    pub(crate) fn before(&self, end: Name) -> Option<&Piece> {
        let chunks = self.map.range(..end).rev();
        chunks.filter_map(|(_, chunk)| chunk[..index_of(chunk, end)].last()).next()
    }

    /// The piece that starts at `start`. The caller must not change its start.
    pub(crate) fn get_mut(&mut self, start: Name) -> Option<&mut Piece> {
        let chunk = self.map.get_mut(&self.key(start))?;
        let at = index_of(chunk, start);
        chunk.get(at).filter(|piece| piece.start == start)?;
        Arc::make_mut(chunk).get_mut(at)
    }

    /// Inserts a piece. It must not overlap another.
    pub(crate) fn insert(&mut self, piece: Piece) {
        let key = self.key(piece.start);
        let chunk = Arc::make_mut(self.map.entry(key).or_default());
        let at = index_of(chunk, piece.start);
        let is_disjoint = chunk[..at].last().is_none_or(|before| before.end <= piece.start)
            && chunk.get(at).is_none_or(|after| piece.end <= after.start);
        assert!(piece.start < piece.end && is_disjoint, "{piece:?} is empty or overlaps another");
        if chunk.len() < MAX_CHUNK_LEN {
            chunk.insert(at, piece);
        } else if at == MAX_CHUNK_LEN {
            // Sequential inserts leave full chunks behind.
            self.map.insert(piece.start, Arc::new(vec![piece]));
        } else {
            let rest = chunk.split_off(MAX_CHUNK_LEN / 2);
            chunk.shrink_to(MAX_CHUNK_LEN * 5 / 8);
            self.map.insert(rest[0].start, Arc::new(rest));
            self.insert(piece);
        }
    }

    /// Inserts sorted pieces with new starts, writing each affected chunk once.
    pub(crate) fn insert_all(&mut self, pieces: Vec<Piece>) {
        let mut rest = pieces.into_iter().peekable();
        while let Some(first) = rest.peek() {
            let key = self.key(first.start);
            let next = self.map.range((Excluded(key), Unbounded)).next().map(|(next, _)| *next);
            let chunk = Arc::make_mut(self.map.entry(key).or_default());
            let in_order = chunk.last().is_none_or(|last| last.start < first.start);
            while let Some(piece) = rest.next_if(|piece| next.is_none_or(|next| piece.start < next))
            {
                chunk.push(piece);
            }
            if !in_order {
                chunk.sort_by_key(|piece| piece.start);
            }
            self.split_chunk(key, in_order);
        }
    }

    /// Splits an oversized chunk: into full chunks after an append, otherwise into half-full ones.
    fn split_chunk(&mut self, key: Name, full: bool) {
        let Some(chunk) = self.map.get_mut(&key).filter(|chunk| chunk.len() > MAX_CHUNK_LEN) else {
            return;
        };
        let part = if full { MAX_CHUNK_LEN } else { MAX_CHUNK_LEN / 2 };
        let mut pieces = std::mem::take(Arc::make_mut(chunk)).into_iter();
        let mut parts = std::iter::from_fn(|| {
            let part: Vec<Piece> = pieces.by_ref().take(part).collect();
            (!part.is_empty()).then(|| Arc::new(part))
        });
        if let Some(first) = parts.next() {
            *chunk = first;
        }
        self.map.extend(parts.map(|part| (part[0].start, part)));
    }

    /// Removes the piece that starts at `start`.
    pub(crate) fn remove(&mut self, start: Name) -> Option<Piece> {
        let key = self.key(start);
        let chunk = self.map.get_mut(&key)?;
        let at = index_of(chunk, start);
        chunk.get(at).filter(|piece| piece.start == start)?;
        let chunk = Arc::make_mut(chunk);
        let piece = chunk.remove(at);
        let left = chunk.len();
        if left == 0 && key != Name(0) {
            self.map.remove(&key);
        } else if left < MAX_CHUNK_LEN / 8 {
            self.merge(key);
        }
        Some(piece)
    }

    /// Merges a small chunk with the next one if that is small too.
    fn merge(&mut self, key: Name) {
        let next = self.map.range(Name(key.0.saturating_add(1))..).next();
        let Some((&next, small)) = next.filter(|(_, chunk)| chunk.len() < MAX_CHUNK_LEN / 4) else {
            return;
        };
        let more = small.iter().cloned().collect::<Vec<Piece>>();
        self.map.remove(&next);
        if let Some(chunk) = self.map.get_mut(&key) {
            Arc::make_mut(chunk).extend(more);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::{Chunks, MAX_CHUNK_LEN, Piece};
    use crate::{Grant, Name, SessionId, table::hold::Hold};

    fn piece(start: u64) -> Piece {
        let hold = Hold::Exclusive(SessionId(1), Grant(start));
        Piece { start: Name(start), end: Name(start + 1), hold }
    }

    fn has(chunks: &Chunks, start: u64) -> bool {
        chunks.from(Name(start)).next().is_some_and(|piece| piece.start.0 == start)
    }

    fn starts<'a>(pieces: impl Iterator<Item = &'a Piece>) -> Vec<u64> {
        pieces.map(|piece| piece.start.0).collect()
    }

    proptest! {
        #[test]
        fn chunks_match_a_map_and_clones_are_stable(
            steps in prop::collection::vec((any::<bool>(), 0..3_000_u64), 1..4_000),
            freeze in 0..4_000_usize,
        ) {
            let (mut chunks, mut model) = (Chunks::default(), BTreeMap::new());
            let mut frozen = None;
            for (number, (add, start)) in steps.iter().enumerate() {
                if number == freeze {
                    frozen = Some((chunks.clone(), starts(model.values())));
                }
                if *add && !model.contains_key(start) {
                    chunks.insert(piece(*start));
                    model.insert(*start, piece(*start));
                } else if !add {
                    let found = chunks.remove(Name(*start)).map(|piece| piece.start.0);
                    prop_assert_eq!(found, model.remove(start).map(|piece| piece.start.0));
                } else if let Some(found) = chunks.get_mut(Name(*start)) {
                    found.end = Name(start + 1);
                }
                let before = model.range(..*start).next_back().map(|(start, _)| *start);
                prop_assert_eq!(chunks.before(Name(*start)).map(|piece| piece.start.0), before);
                prop_assert_eq!(has(&chunks, *start), model.contains_key(start));
            }
            let (from, behind) = (Name(1_500), model.range(1_500..).map(|(_, piece)| piece));
            prop_assert_eq!(starts(chunks.from(from)), starts(behind));
            prop_assert_eq!(starts(chunks.iter()), starts(model.values()));
            if let Some((image, was)) = frozen {
                prop_assert_eq!(starts(image.iter()), was);
            }
        }
    }

    proptest! {
        #[test]
        fn bulk_insert_matches_single_inserts(
            rounds in prop::collection::vec(prop::collection::btree_set(0..5_000_u64, 0..900), 1..6),
            frozen in any::<bool>(),
        ) {
            let (mut chunks, mut model) = (Chunks::default(), BTreeSet::new());
            for round in rounds {
                let image = frozen.then(|| (chunks.clone(), model.clone()));
                let fresh: Vec<u64> = round.difference(&model).copied().collect();
                chunks.insert_all(fresh.iter().map(|start| piece(*start)).collect());
                model.extend(fresh);
                prop_assert_eq!(starts(chunks.iter()), Vec::from_iter(model.iter().copied()));
                prop_assert!(chunks.chunks().all(|chunk| chunk.len() <= MAX_CHUNK_LEN));
                for start in &round {
                    prop_assert!(has(&chunks, *start));
                }
                if let Some((image, was)) = image {
                    prop_assert_eq!(starts(image.iter()), Vec::from_iter(was));
                }
            }
        }
    }

    #[test]
    fn chunks_fill_in_order_and_empty_out() {
        let mut chunks = Chunks::default();
        let count = MAX_CHUNK_LEN as u64 * 10;
        chunks.insert_all((0..count / 2).map(piece).collect());
        for start in count / 2..count {
            chunks.insert(piece(start));
        }
        assert_eq!(chunks.chunks().count(), 10);
        for start in 0..count {
            assert!(chunks.remove(Name(start)).is_some());
        }
        assert_eq!(starts(chunks.iter()), [0; 0]);
        assert_eq!(chunks.chunks().count(), 1);
    }
}
