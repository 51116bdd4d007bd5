//! The requests to a block server and their replies: client I/O, replication along a chain, resync,
//! backfill and quorum journals. [`super::bulk`] encodes and transports them.

use std::time::Duration;

use bytes::Bytes;

use super::{
    journal::{JournalId, JournalOp},
    message::{BlockContent, DedupRecord, Freshness, Refusal, ServerStatus, Ticket, Tombstone},
    mutation::Mutation,
};
use crate::{
    changes::{ChangePage, ListChanges},
    ids::{
        BlockId, BlockVersion, ChainVersion, Group, Order, Volume,
        hashes::{DigestLevel, HashRange},
    },
    quorum::Batch,
};

/// Limit on the chunks in one request or reply.
pub(crate) const MAX_CHUNKS: usize = 1 << 16;

/// A request to a block server. A server whose version of the group's chain differs from `chain`
/// refuses with [`Refusal::Stale`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// Reply: [`Reply::Data`].
    Read(Read),
    /// Asks the tail for its last applied mutation. Reply: [`Reply::Applied`].
    Applied {
        /// The group.
        group: Group,
        /// The chain version.
        chain: ChainVersion,
    },
    /// A client's mutation, sent to the head. Reply: [`Reply::Done`].
    Mutate {
        /// The group.
        group: Group,
        /// The chain version.
        chain: ChainVersion,
        /// Identifies the mutation.
        ticket: Ticket,
        /// The mutation.
        mutation: Mutation,
    },
    /// Passes a mutation to a member's successor. Reply: [`Reply::Done`], once that member and all
    /// its successors have the mutation.
    Forward(Group, OrderedMutation),
    /// A request that the member answers alone.
    Member(MemberRequest),
    /// An operation on a journal replica.
    Journal(JournalId, JournalOp),
    /// Asks for the differences between two views. Reply: [`Reply::Changes`].
    ListChanges(ListChanges),
    /// Measures the round trip to a peer. Reply: [`Reply::Latency`].
    Ping {
        /// The request and its reply have the size of a block.
        is_padded: bool,
    },
    /// Asks whether the server admits a write that adds blocks. Reply: [`Reply::Done`], or else the
    /// refusal for such a write.
    HasRoom {
        /// The write is durable.
        may_use_reserve: bool,
    },
    /// Reply: [`Reply::Status`].
    Status,
}

impl Request {
    /// Whether only block servers may send this request.
    pub(crate) const fn is_internal(&self) -> bool {
        match self {
            Self::Journal(_, op) => matches!(op, JournalOp::Read { .. }),
            Self::Member(request) => !matches!(request, MemberRequest::Flush { .. }),
            Self::Read(_) | Self::Mutate { .. } | Self::ListChanges(_) | Self::Status => false,
            Self::Applied { .. } | Self::Forward(..) | Self::Ping { .. } | Self::HasRoom { .. } => {
                true
            }
        }
    }
}

/// A read from one chunk, at any member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Read {
    /// The group.
    pub group: Group,
    /// The chain version.
    pub chain: ChainVersion,
    /// The volume.
    pub volume: Volume,
    /// The first byte; a multiple of a sector.
    pub offset: u64,
    /// The length: whole sectors within one chunk, at most [`super::message::MAX_BODY`].
    pub length: u32,
    /// The consistency level.
    pub freshness: Freshness,
}

/// A mutation with its position in the chain's order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OrderedMutation {
    /// The chain version.
    pub chain: ChainVersion,
    /// The position assigned by the head.
    pub order: Order,
    /// The client's ticket.
    pub ticket: Ticket,
    /// The mutation.
    pub mutation: Mutation,
}

impl OrderedMutation {
    pub(crate) const fn version(&self) -> BlockVersion {
        BlockVersion { chain: self.chain, order: self.order }
    }
}

/// A request that each member of a chain answers from its own store. A server may send it to itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemberRequest {
    /// Makes all acknowledged mutations of the groups durable; sent to every member. Reply:
    /// [`Reply::Done`], or the first refusal.
    Flush {
        /// The groups, each with the version that the sender's writes were acknowledged under.
        groups: Vec<(Group, ChainVersion)>,
    },
    /// Asks for digests of a part of a group. Reply: [`Reply::Digests`].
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
    /// Lists a replica's blocks for a resync or backfill; sent by the head. Reply:
    /// [`Reply::Blocks`].
    List {
        /// The group.
        group: Group,
        /// The chain version. A member that answers also refuses older versions.
        chain: ChainVersion,
        /// The sorted hashes of the chunks to list; `None` for the whole group.
        chunks: Option<Vec<u64>>,
        /// List the blocks after this one, ordered by (hash, volume, block).
        after: Option<BlockId>,
    },
    /// Reads a whole block, to copy it to another replica. Reply: [`Reply::Block`].
    Fetch {
        /// The group.
        group: Group,
        /// The chain version.
        chain: ChainVersion,
        /// The block.
        block: BlockId,
    },
    /// Replaces a whole block. Reply: [`Reply::Done`].
    Install {
        /// The group.
        group: Group,
        /// The chain version.
        chain: ChainVersion,
        /// The block.
        block: BlockId,
        /// The new content.
        content: BlockContent,
    },
    /// Ends a resync and starts serving; sent by the head. Reply: [`Reply::Done`], once the
    /// installed blocks are durable.
    Serve {
        /// The group.
        group: Group,
        /// The chain version.
        chain: ChainVersion,
        /// The deduplication records of all authoritative members.
        seen: Vec<DedupRecord>,
    },
}

/// A block server's reply. Most replies carry the server's chain version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The result of a read.
    Data {
        /// The chain version.
        chain: ChainVersion,
        /// CRC32C of the part that falls in each page, in order; empty if `body` is.
        sums: Vec<u32>,
        /// The bytes; empty if all of the range is zeros.
        body: Bytes,
    },
    /// The request succeeded.
    Done {
        /// The chain version (for a flush: of its last group).
        chain: ChainVersion,
    },
    /// The tail's progress.
    Applied {
        /// The chain version.
        chain: ChainVersion,
        /// The last mutation that the tail applied.
        order: Order,
    },
    /// See [`crate::store::Store::digests`].
    Digests(Vec<(u64, u64)>),
    /// One page of a group's block list.
    Blocks {
        /// The chain version.
        chain: ChainVersion,
        /// Blocks and their versions, in order.
        blocks: Vec<(BlockId, BlockVersion)>,
        /// More blocks follow.
        more: bool,
        /// The member's deduplication records; sent with the last page only.
        seen: Vec<DedupRecord>,
        /// The member's tombstones; sent with the first page only.
        swept: Vec<Tombstone>,
    },
    /// The content of a block.
    Block {
        /// The chain version.
        chain: ChainVersion,
        /// The content; without pages if the block does not exist.
        content: BlockContent,
    },
    /// Batches of a journal replica.
    Batches {
        /// The batches, in order.
        batches: Vec<Batch>,
        /// More batches follow.
        more: bool,
        /// The virtual disk has the journal up to this position.
        copied: u64,
    },
    /// The server has no such journal replica.
    UnknownJournal,
    /// The differences in some chunks.
    Changes(ChangePage),
    /// The answer to a probe.
    Latency {
        /// How long small syncs recently took on the server's disk.
        sync: Duration,
        /// The reply has the size of a block.
        is_padded: bool,
    },
    /// The server's status.
    Status(ServerStatus),
    /// The request was refused.
    Refused(Refusal),
}

impl Reply {
    /// The reply to a request that has no result and concerns no chain.
    pub(crate) const DONE: Self = Self::Done { chain: ChainVersion(0) };

    pub(crate) fn into_result(self) -> Result<Self, Refusal> {
        match self {
            Self::Refused(refusal) => Err(refusal),
            reply => Ok(reply),
        }
    }
}
