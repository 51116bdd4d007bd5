//! The free space that a server keeps for writers while it is backfilled.

use std::collections::BTreeMap;

use crate::ids::{ChainVersion, Group};

/// The margins of one server, in bytes of the space that it offers. The map's leader chooses them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Margins {
    pub(crate) usual: u64,
    /// The chains with a smaller margin. With `None`, a backfill counts as an ordinary write.
    pub(crate) smaller: BTreeMap<(Group, ChainVersion), Option<u64>>,
}

impl Margins {
    /// The margin for a backfill of this chain.
    pub(crate) fn of(&self, group: Group, chain: ChainVersion) -> Option<u64> {
        self.smaller.get(&(group, chain)).copied().unwrap_or(Some(self.usual))
    }
}
