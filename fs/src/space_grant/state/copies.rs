//! The blocks that a mount's changes make the servers copy, because a snapshot keeps the old version.
//!
//! Only the first change of a block after a snapshot copies it. File data pays for that with each dirty
//! block that is not known to be changed already. This module counts the rest: metadata, and blocks of which only a part is discarded.

use std::collections::{BTreeSet, VecDeque};

use blockstore::{BLOCK, Offset};

/// A forgotten block is only paid for again.
const MAX_KNOWN_BLOCKS: usize = 1 << 16;

#[derive(Default)]
pub(crate) struct BlockCopies {
    /// The numbers of blocks whose next change needs no more space.
    known: BTreeSet<u64>,
    /// For each copy that is paid for and not made yet, the last change before the payment. Ascending.
    awaited: VecDeque<u64>,
    /// A copy was refused since the last payment.
    was_refused: bool,
    generation: u64,
}

impl BlockCopies {
    pub(crate) fn is_known(&self, at: Offset) -> bool {
        self.known.contains(&(at.0 / BLOCK))
    }

    /// Notes that no snapshot keeps these blocks.
    pub(crate) fn add_own(&mut self, blocks: &[Offset]) {
        if self.known.len() + blocks.len() > MAX_KNOWN_BLOCKS {
            self.known.clear();
        }
        self.known.extend(blocks.iter().map(|at| at.0 / BLOCK));
    }

    /// Notes that the change after `last_change` has paid for a copy of the block at `at`.
    pub(crate) fn add_paid(&mut self, at: Offset, last_change: u64) {
        self.add_own(&[at]);
        self.awaited.push_back(last_change);
        self.was_refused = false;
    }

    /// Notes that a copy found no space. Returns whether it is the first in a row.
    pub(crate) const fn note_refusal(&mut self) -> bool {
        !std::mem::replace(&mut self.was_refused, true)
    }

    /// Call when a snapshot may have been taken.
    pub(crate) fn forget_known(&mut self) {
        self.known.clear();
        self.generation += 1;
    }

    /// Changes whenever a snapshot may have been taken.
    pub(crate) const fn generation(&self) -> u64 {
        self.generation
    }

    /// Ends the wait for the copies that a checkpoint of the changes up to `checkpointed` has made.
    /// Returns their space.
    pub(crate) fn settle(&mut self, checkpointed: u64) -> u64 {
        let made = self.awaited.partition_point(|change| *change < checkpointed);
        self.awaited.drain(..made);
        made as u64 * BLOCK
    }

    /// The space of the copies that are still to be made.
    pub(crate) fn awaited_space(&self) -> u64 {
        self.awaited.len() as u64 * BLOCK
    }
}
