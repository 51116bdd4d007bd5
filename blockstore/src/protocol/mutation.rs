//! The mutations that a chain orders and replicates.

use super::message::Change;
use crate::{
    disk::CHUNK,
    ids::{Target, Volume, chunk_hash},
};

/// One entry in the order of a chain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Mutation {
    /// A client's write or discard.
    Data(Change),
    /// A barrier.
    Barrier(Barrier),
    /// A purge.
    Purge(Purge),
}

/// Changes nothing. Each member accepts it only once it has `revision` of the catalog.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Barrier {
    /// The base volume.
    pub(crate) volume: Volume,
    pub(crate) revision: u32,
    /// The number of a chunk whose earlier mutations become durable with the barrier. Only the head
    /// sets it; a client flushes instead.
    pub(crate) chunk: Option<u64>,
}

/// Deletes the versions that some blocks of one chunk have in one epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Purge {
    /// The base volume.
    pub(crate) volume: Volume,
    pub(crate) epoch: u32,
    /// The number of the chunk.
    pub(crate) chunk: u64,
    /// The numbers of the blocks within the volume, ascending.
    pub(crate) blocks: Vec<u64>,
    /// The purge, and all earlier mutations of the chunk, must be durable before the reply.
    pub(crate) durable: bool,
}

impl Mutation {
    pub(crate) const fn data(&self) -> Option<&Change> {
        match self {
            Self::Data(change) => Some(change),
            Self::Barrier(_) | Self::Purge(_) => None,
        }
    }

    /// Whether this is a write or discard of a base volume, which needs no copy-on-write.
    pub(crate) fn changes_base(&self) -> bool {
        self.data().is_some_and(|change| change.volume().target() == Target::Base)
    }

    /// The hash of the chunk that must be committed before the reply, if there is one.
    pub(crate) fn durable_chunk(&self) -> Option<u64> {
        match self {
            Self::Data(Change::Write(write)) => {
                write.durable.then(|| chunk_hash(write.volume, write.offset / CHUNK))
            }
            Self::Barrier(barrier) => barrier.chunk.map(|chunk| chunk_hash(barrier.volume, chunk)),
            Self::Purge(purge) => purge.durable.then(|| chunk_hash(purge.volume, purge.chunk)),
            Self::Data(Change::Discard(_)) => None,
        }
    }
}
