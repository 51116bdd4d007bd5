//! What a block server reports when the volume map is rebuilt: its chains, and a summary of its
//! blocks.

use std::collections::BTreeMap;

use world::Address;

use crate::{
    ids::{BlockId, BlockVersion, ChainVersion, Group, GroupBits, ServerId, combine},
    protocol::{chain_record::ChainRecord, journal::JournalId},
};

/// Why block servers and clients get no service while the map is rebuilt.
pub(crate) const REBUILD_IN_PROGRESS: &str = "`plumeria recover` is rebuilding the volume map";

/// Blocks are summarized in this many hash ranges, whatever the number of groups.
const RANGE_BITS: GroupBits = GroupBits(14);

/// A summary of a set of blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Summary {
    pub(crate) blocks: u64,
    /// The highest chain version under which one of the blocks was written.
    pub(crate) newest: ChainVersion,
    /// The sum of a hash of each block's id and version.
    pub(crate) digest: u64,
}

impl Summary {
    fn merge(self, other: &Self) -> Self {
        Self {
            blocks: self.blocks.saturating_add(other.blocks),
            newest: self.newest.max(other.newest),
            digest: self.digest.wrapping_add(other.digest),
        }
    }
}

/// Journals, each with the servers that were given a replica of it.
pub(crate) type JournalSets = BTreeMap<JournalId, Vec<ServerId>>;

/// The contents of one block server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Inventory {
    /// The address that the server registers.
    pub(crate) address: Address,
    /// Empty on a directory that only version 4 has served.
    pub(crate) record: ChainRecord,
    /// The ranges that have blocks.
    pub(crate) ranges: BTreeMap<Group, Summary>,
    /// The journals that have a replica here, each with all servers of its set. Empty before version 9.
    pub(crate) journals: JournalSets,
}

impl Inventory {
    /// Counts a stored block.
    pub(crate) fn add(&mut self, block: BlockId, version: BlockVersion) {
        let words = [block.block, version.chain.0, version.order.0];
        let digest = words.iter().fold(block.volume.0, |sum, word| combine(sum, *word));
        let summary = self.ranges.entry(RANGE_BITS.of_hash(block.hash())).or_default();
        *summary = summary.merge(&Summary { blocks: 1, newest: version.chain, digest });
    }

    /// The summary of all ranges that overlap the hashes from `first` to `last`.
    pub(crate) fn summary(&self, first: u64, last: u64) -> Summary {
        let ranges = RANGE_BITS.of_hash(first)..=RANGE_BITS.of_hash(last);
        self.ranges.range(ranges).fold(Summary::default(), |sum, (_, range)| sum.merge(range))
    }
}
