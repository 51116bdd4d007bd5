//! The differences between two views of a volume, such as two snapshots.
//!
//! A block differs if the views read it from different epochs, so a block server finds the
//! differences in its index. [`crate::client::Client::list_changes`] collects them from all chains.

use crate::{
    error::Error,
    ids::{ChainVersion, Group, Volume},
};

/// The unit in which differences are listed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Granularity {
    /// Whole blocks that were written or discarded. The servers read no data.
    Block,
    /// The servers also compare each block that both views store, and list only the pages that differ.
    Page,
}

/// Consecutive pages that may differ.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangedRange {
    /// The offset of the first byte in the volume.
    pub offset: u64,
    /// The number of bytes.
    pub length: u64,
    /// Whether the second view may have data here. Otherwise it reads as zeros.
    pub is_stored: bool,
}

impl ChangedRange {
    /// A range of `length` bytes at `offset`.
    #[must_use]
    pub const fn new(offset: u64, length: u64, is_stored: bool) -> Self {
        Self { offset, length, is_stored }
    }

    /// The offset after the last byte, or `u64::MAX` at the end of the disk.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.offset.saturating_add(self.length)
    }
}

/// The differences within one chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangedChunk {
    /// The chunk's offset divided by [`crate::CHUNK`].
    pub number: u64,
    /// Ascending and disjoint.
    pub ranges: Vec<ChangedRange>,
}

impl ChangedChunk {
    /// The chunk `number` with the differences in `ranges`.
    #[must_use]
    pub const fn new(number: u64, ranges: Vec<ChangedRange>) -> Self {
        Self { number, ranges }
    }

    /// Appends a range, and merges it with the last one if possible.
    pub(crate) fn push(&mut self, range: ChangedRange) {
        match self.ranges.last_mut() {
            Some(last) if last.end() == range.offset && last.is_stored == range.is_stored => {
                last.length += range.length;
            }
            _ => self.ranges.push(range),
        }
    }
}

/// The two views to compare. They must have the same base volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Comparison {
    /// The handle of the first view. `None` stands for a volume of zeros.
    pub from: Option<Volume>,
    /// The handle of the second view. If that is a volume's current content, nobody may write to it,
    /// unless `from` is `None`. The result may then lack the changes that overlap the listing.
    pub to: Volume,
    /// The unit of the result.
    pub granularity: Granularity,
    /// Leaves out the blocks that the second view shares with a snapshot or a clone.
    pub(crate) omits_shared: bool,
}

impl Comparison {
    /// Compares `from` with `to`.
    #[must_use]
    pub const fn new(from: Option<Volume>, to: Volume, granularity: Granularity) -> Self {
        Self { from, to, granularity, omits_shared: false }
    }
}

/// Asks any member of a chain for the differences in the next chunks of its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListChanges {
    pub(crate) group: Group,
    pub(crate) chain: ChainVersion,
    pub(crate) comparison: Comparison,
    /// The lowest chunk hash to examine.
    pub(crate) first_hash: u64,
}

/// The reply to [`ListChanges`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangePage {
    /// The chunks that differ.
    pub(crate) chunks: Vec<ChangedChunk>,
    /// The server has examined all chunks up to and including this hash.
    pub(crate) last_hash: u64,
}

/// Why the differences cannot be listed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ListError {
    /// A view was deleted or may not be read, or the servers do not know the request.
    #[error("{0}")]
    Refused(String),
    /// A chain did not answer.
    #[error(transparent)]
    Disk(#[from] Error),
}
