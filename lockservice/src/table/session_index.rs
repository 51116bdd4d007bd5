//! A per-session index of held spans: their counts and approximate locations.
//!
//! Locations are recorded per block of 1,024 names. A batch of a thousand adjacent names then
//! updates one or two entries, and ten million ranges need no second list of ten million names.
//! Listing a session's spans scans its blocks, including other sessions' pieces there.

use std::collections::BTreeMap;

use super::hold::Hold;
use crate::protocol::name::{Name, SessionId};

/// A block has 2^10 names.
const BLOCK_BITS: u32 = 10;

/// An aligned block of adjacent names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Block(u64);

impl Block {
    const fn of(start: Name) -> Self {
        Self(start.0 >> BLOCK_BITS)
    }

    /// The block's first and last name.
    const fn ends(self) -> (Name, Name) {
        let first = self.0 << BLOCK_BITS;
        (Name(first), Name(first | ((1 << BLOCK_BITS) - 1)))
    }
}

/// The index of one session.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
struct Entry {
    /// The number of the session's spans that start in each block.
    starts: BTreeMap<Block, u64>,
    spans: u64,
    names: u64,
}

impl Entry {
    fn add_starts(&mut self, start: Name, spans: u64) {
        *self.starts.entry(Block::of(start)).or_default() += spans;
        self.spans += spans;
    }

    fn remove_start(&mut self, start: Name) {
        let block = Block::of(start);
        let Some(spans) = self.starts.get_mut(&block) else { return };
        *spans -= 1;
        if *spans == 0 {
            self.starts.remove(&block);
        }
        self.spans -= 1;
    }
}

/// The indexes of all sessions that hold locks.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(super) struct SessionIndex(BTreeMap<SessionId, Entry>);

impl SessionIndex {
    /// Records that `session` holds `start..remove_start`.
    pub(super) fn add(&mut self, session: SessionId, start: Name, end: Name) {
        self.add_all(session, std::iter::once((start, end)));
    }

    /// Like [`SessionIndex::add`] for each span, with one map update per run of spans in a block.
    pub(super) fn add_all(
        &mut self,
        session: SessionId,
        spans: impl Iterator<Item = (Name, Name)>,
    ) {
        let mut spans = spans.peekable();
        if spans.peek().is_none() {
            return;
        }
        let entry = self.0.entry(session).or_default();
        while let Some((start, end)) = spans.next() {
            entry.names += end.0 - start.0;
            let mut count = 1;
            let next = |next: &(Name, Name)| Block::of(next.0) == Block::of(start);
            while let Some((start, end)) = spans.next_if(next) {
                entry.names += end.0 - start.0;
                count += 1;
            }
            entry.add_starts(start, count);
        }
    }

    /// Records that `session` no longer holds `start..remove_start`.
    pub(super) fn sub(&mut self, session: SessionId, start: Name, end: Name) {
        let Some(entry) = self.0.get_mut(&session) else { return };
        entry.remove_start(start);
        entry.names -= end.0 - start.0;
        if entry.spans == 0 {
            self.0.remove(&session);
        }
    }

    /// Records that a piece was split at `at`.
    pub(super) fn split_at(&mut self, hold: &Hold, at: Name) {
        hold.sessions(|session| {
            if let Some(entry) = self.0.get_mut(&session) {
                entry.add_starts(at, 1);
            }
        });
    }

    /// Records that two pieces were merged at `at`.
    pub(super) fn merge_adjacent(&mut self, hold: &Hold, at: Name) {
        hold.sessions(|session| {
            if let Some(entry) = self.0.get_mut(&session) {
                entry.remove_start(at);
            }
        });
    }

    /// The sorted, inclusive name ranges in which the spans of `session` start.
    pub(super) fn start_ranges(&self, session: SessionId) -> impl Iterator<Item = (Name, Name)> {
        let blocks = self.0.get(&session).into_iter().flat_map(|entry| entry.starts.keys());
        blocks.map(|block| block.ends())
    }

    /// How many spans and how many names `session` holds.
    pub(super) fn count(&self, session: SessionId) -> (u64, u64) {
        self.0.get(&session).map(|entry| (entry.spans, entry.names)).unwrap_or_default()
    }
}
