//! The syncs that wait for write-back jobs, and the files of detached jobs. `writeback::stall`
//! describes those jobs.

use std::collections::BTreeMap;

use lockservice::Span;

use crate::layout::{geometry::InodeNo, span::inodes_in};

/// Invariant: no count is zero.
#[derive(Default)]
pub(crate) struct Stalls {
    /// The number of waiting syncs of each file.
    syncs: BTreeMap<InodeNo, u32>,
    /// For each file, the number of its detached jobs that have not settled.
    detached: BTreeMap<InodeNo, u32>,
}

impl Stalls {
    pub(crate) fn add_sync(&mut self, ino: InodeNo) {
        *self.syncs.entry(ino).or_default() += 1;
    }

    pub(crate) fn remove_sync(&mut self, ino: InodeNo) {
        decrement(&mut self.syncs, ino);
    }

    /// The files with a waiting sync.
    pub(crate) fn syncs(&self) -> impl Iterator<Item = InodeNo> {
        self.syncs.keys().copied()
    }

    pub(crate) fn add_detached(&mut self, inos: &[InodeNo]) {
        for ino in inos {
            *self.detached.entry(*ino).or_default() += 1;
        }
    }

    pub(crate) fn remove_detached(&mut self, inos: &[InodeNo]) {
        for ino in inos {
            decrement(&mut self.detached, *ino);
        }
    }

    /// Whether a detached job still waits for the disk. A flush would then wait too.
    pub(crate) fn is_stalled(&self) -> bool {
        !self.detached.is_empty()
    }

    /// Whether writes of a detached job may still arrive for a file under `span`.
    pub(crate) fn has_detached_in(&self, span: Span) -> bool {
        inodes_in(span).is_some_and(|range| self.detached.range(range).next().is_some())
    }
}

/// The count may be missing, because a failure of the mount resets the state.
fn decrement(counts: &mut BTreeMap<InodeNo, u32>, ino: InodeNo) {
    if let Some(count) = counts.remove(&ino).filter(|count| *count > 1) {
        counts.insert(ino, count - 1);
    }
}
