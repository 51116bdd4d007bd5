//! The requests to block servers that versions after 4 added: digests for a resync, latency probes,
//! quorum journals and changed blocks. An older server refuses them with [`Refusal::Invalid`].

use std::time::Duration;

use super::{Refusal, Reply};
use crate::{
    changes::{ChangePage, ListChanges},
    disk::Fence,
    ids::{
        BlockId, ChainVersion, Group, ServerId, Volume,
        hashes::{DigestLevel, HashRange},
    },
    quorum::Batch,
};

/// Limit on the chunks in one request or reply.
pub(crate) const MAX_CHUNKS: usize = 1 << 16;

/// A request to a block server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ExtendedRequest {
    /// Asks for digests of a part of a group. Reply: [`ExtendedReply::Digests`].
    Digests {
        /// The group.
        group: Group,
        /// The chain version.
        chain: ChainVersion,
        /// The level of the digests.
        level: DigestLevel,
        /// Sorted and disjoint ranges of whole nodes of that level.
        ranges: Vec<HashRange>,
    },
    /// As [`super::Request::List`], for some chunks of the group.
    ListChunks {
        /// The group.
        group: Group,
        /// The chain version.
        chain: ChainVersion,
        /// The hashes of the chunks, sorted.
        hashes: Vec<u64>,
        /// List the blocks after this one.
        after: Option<BlockId>,
    },
    /// Measures the round trip to a peer. Reply: [`ExtendedReply::Latency`].
    Ping,
    /// An operation on a journal replica.
    Journal(JournalId, JournalOp),
    /// Asks for the differences between two views. Needs version 6. Reply: [`ExtendedReply::Changes`].
    ListChanges(ListChanges),
    /// As [`Self::Ping`], padded to the size of a block. Reply: [`ExtendedReply::PaddedLatency`], or
    /// [`ExtendedReply::Latency`] from a release up to 0.3.0.
    PaddedPing,
    /// Asks whether the server admits a write that adds blocks. Needs version 9. Reply:
    /// [`Reply::Done`], or else the refusal for such a write.
    HasRoom {
        /// The write is durable.
        may_use_reserve: bool,
    },
}

impl ExtendedRequest {
    /// Whether only block servers may send this request.
    pub(crate) const fn is_internal(&self) -> bool {
        match self {
            Self::Journal(_, op) => matches!(op, JournalOp::Read { .. }),
            Self::ListChanges(_) => false,
            Self::Digests { .. }
            | Self::ListChunks { .. }
            | Self::Ping
            | Self::PaddedPing
            | Self::HasRoom { .. } => true,
        }
    }
}

/// Identifies the replicas of a journal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct JournalId {
    /// The volume that holds the journal.
    pub volume: Volume,
    /// The session that writes the journal.
    pub session: Fence,
    /// See [`crate::quorum::ReplicaSet::epoch`].
    pub epoch: u64,
}

/// An operation on a journal replica. Positions count the bytes of the journal's stream. A replica
/// that was never opened answers [`ExtendedReply::UnknownJournal`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JournalOp {
    /// Durably creates the replica.
    Open {
        /// The servers of all replicas.
        servers: Vec<ServerId>,
        /// The virtual disk has the journal up to this position.
        copied: u64,
    },
    /// Durably adds a batch.
    Append {
        /// The batch.
        batch: Batch,
        /// As for [`JournalOp::Release`].
        copied: u64,
    },
    /// Drops the batches that the virtual disk has.
    Release {
        /// The virtual disk has the journal up to this position.
        copied: u64,
    },
    /// Reads batches for another replica that lacks them. Reply: [`ExtendedReply::Batches`].
    Read {
        /// The first position.
        from: u64,
        /// The server of the other replica.
        by: ServerId,
    },
    /// Reads batches for a recovery. Refused with [`Refusal::NotReady`] until the server has fenced
    /// the session, so the replica accepts no batch afterwards. Reply: [`ExtendedReply::Batches`].
    Seal {
        /// The first position.
        from: u64,
    },
    /// Deletes the replica.
    Remove,
}

/// The reply to an [`ExtendedRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ExtendedReply {
    /// A reply that version 4 has too: success, a block list or a refusal.
    Basic(Reply),
    /// See [`crate::store::Store::digests`].
    Digests(Vec<(u64, u64)>),
    /// How long small syncs recently took on the server's disk.
    Latency(Duration),
    /// Batches of a journal replica.
    Batches {
        /// The batches, in order.
        batches: Vec<Batch>,
        /// More batches follow.
        more: bool,
        /// The virtual disk has the journal up to this position.
        copied: u64,
    },
    /// The server has no such replica.
    UnknownJournal,
    /// The differences in some chunks.
    Changes(ChangePage),
    /// As [`Self::Latency`], padded to the size of a block.
    PaddedLatency(Duration),
}

impl From<Refusal> for ExtendedReply {
    fn from(refusal: Refusal) -> Self {
        Self::Basic(Reply::Refused(refusal))
    }
}
