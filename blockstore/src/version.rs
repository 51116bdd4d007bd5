//! Chain and block versions, which order mutations.

use std::fmt;

/// The version of a group's chain. Any change of its members or their incarnations increments it.
/// Zero means unknown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct ChainVersion(pub u64);

/// The position that the head assigns to a mutation, counted from 1 within each chain version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Order(pub u64);

/// The version of a block: the mutation that last changed it. Later mutations compare greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct BlockVersion {
    /// The chain version under which the mutation was ordered.
    pub chain: ChainVersion,
    /// The mutation's position within that chain version.
    pub order: Order,
}

impl fmt::Display for BlockVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.chain.0, self.order.0)
    }
}
