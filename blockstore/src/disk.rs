//! The interface of the virtual disk: 2^64 bytes, sparse, replicated and checksummed.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;

use crate::{
    error::Error,
    flow::{Direction, Flow},
    quorum::JournalStore,
    version::BlockVersion,
};

/// Bytes per sector. Reads and writes cover whole sectors.
pub const SECTOR: u64 = 512;
/// Bytes per page: the unit of checksums, atomicity and discards.
pub const PAGE: u64 = 4096;
/// Bytes per block: the unit of the index.
pub const BLOCK: u64 = 64 << 10;
/// Bytes per chunk: the unit of placement.
pub const CHUNK: u64 = 64 << 20;
/// The least space that file data leaves free on a server's disk.
pub(crate) const MIN_RESERVE: u64 = 256 << 20;

/// A byte offset on the virtual disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Offset(pub u64);

/// Identifies the session that issues a write. A fenced session can no longer change the disk
/// (invariant B4). The value is opaque; the file system uses its lock session's number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Fence(pub u64);

/// When a write must be on stable storage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// With a later flush. Until then the write is in the memory of every in-sync replica.
    Later,
    /// Before the write is acknowledged. The session's earlier writes to the same chunk become
    /// durable too.
    Now,
}

/// Disk space in bytes. [`VirtualDisk::space`] reports user data, divided by the number of copies.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Space {
    /// The capacity.
    pub total: u64,
    /// The free space.
    pub free: u64,
}

impl Space {
    /// The space withheld from grants for journals, metadata, discards and repair is the capacity
    /// divided by this value, but at most `MAX_RESERVE`.
    const RESERVE_DIVISOR: u64 = 64;
    const MAX_RESERVE: u64 = 64 << 20;

    /// The space that may be granted to all sessions together.
    #[must_use]
    pub fn grantable(&self) -> u64 {
        self.free.saturating_sub((self.total / Self::RESERVE_DIVISOR).min(Self::MAX_RESERVE))
    }
}

/// A session's request for a space grant, in bytes of user data.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SpaceRequest {
    /// Bytes newly allocated since the previous request. The servers may not have reported them as
    /// used yet.
    pub spent: u64,
    /// The remainder of the current grant: dirty data plus unused space.
    pub holds: u64,
    /// The minimum total grant: dirty data plus the pending write.
    pub least: u64,
    /// The preferred total grant.
    pub most: u64,
}

impl SpaceRequest {
    /// Computes the new grant of a session that was granted `had`, when the other sessions leave
    /// `left` bytes.
    ///
    /// The session gets its minimum, and up to an eighth of `left` towards its preferred size, so
    /// that less space lies unused as the disk fills. If the minimum is unavailable, the session
    /// keeps what it still holds.
    #[must_use]
    pub fn share(&self, had: u64, left: u64) -> u64 {
        let holds = had.min(self.holds);
        if self.least > left && self.least > holds {
            return holds;
        }
        self.least.max(self.most.min(left / 8))
    }
}

/// Counters of the requests that a client has sent to block servers.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Traffic {
    /// Read requests.
    pub reads: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Write requests.
    pub writes: u64,
    /// Bytes written, counted once regardless of the number of copies.
    pub written_bytes: u64,
    /// Flushes, counted once per group.
    pub flushes: u64,
    /// Discard requests.
    pub discards: u64,
}

/// Checks that a range consists of whole `unit`s and lies within the disk.
pub(crate) fn check_range(at: Offset, length: u64, unit: u64) -> Result<(), Error> {
    if !at.0.is_multiple_of(unit) || !length.is_multiple_of(unit) {
        return Err(Error::Invalid(
            "offset and length must be whole sectors, or whole pages for a discard",
        ));
    }
    match at.0.checked_add(length) {
        Some(_) => Ok(()),
        None => Err(Error::Invalid("the range ends beyond the disk")),
    }
}

/// A virtual disk, opened for one session.
///
/// Reads and writes may have any length and may cross pages, blocks and chunks; the client splits
/// them. Concurrent requests are unordered, so the caller must serialize conflicting ones.
#[async_trait]
pub trait VirtualDisk: Send + Sync {
    /// Reads `length` bytes at `at`; both are multiples of a sector. Unwritten and discarded ranges
    /// read as zeros.
    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error>;

    /// Writes the concatenation of `data` at `at`; the total is whole sectors. The part within each
    /// page is atomic, even across a power loss.
    ///
    /// [`Error::Stalled`] ends only the wait. The write is retried with the same sequence number
    /// until it is answered or the session ends, and [`VirtualDisk::flush`] waits for it.
    async fn write(&self, at: Offset, data: Vec<Bytes>, when: Durability) -> Result<(), Error>;

    /// Returns the version of the block that contains `at`. The version increases with every
    /// change; an empty block has the default version. Later reads see this version or a newer one.
    async fn version(&self, _at: Offset) -> Result<BlockVersion, Error> {
        Err(Error::Invalid("this disk does not report block versions"))
    }

    /// Durably writes whole sectors within one block if the block still has version `seen`
    /// (compare-and-swap).
    ///
    /// To update a block without a lock: get its version, read it, write it, and start over after
    /// [`Error::Changed`]. The write is applied at most once, whichever servers fail;
    /// [`Error::Doubtful`] means that the outcome is unknown. Do not mix conditional and
    /// unconditional writes on one block.
    async fn write_if(
        &self,
        _at: Offset,
        _data: Vec<Bytes>,
        _seen: BlockVersion,
    ) -> Result<(), Error> {
        Err(Error::Invalid("this disk does not support conditional writes"))
    }

    /// Makes `length` bytes at `at` (whole pages) read as zeros, and frees their space.
    async fn discard(&self, at: Offset, length: u64) -> Result<(), Error>;

    /// Makes all earlier writes and discards durable, including those still in flight.
    async fn flush(&self) -> Result<(), Error>;

    /// Prevents session `dead` from changing the disk. On `Ok`, the fence is recorded, and every
    /// block server has confirmed it or lost its lease.
    ///
    /// The session's earlier changes are also made durable, because other sessions can now see them
    /// but could not flush them.
    async fn fence(&self, dead: Fence) -> Result<(), Error>;

    /// Returns the size of the disk, and what can be written before the first server is full.
    async fn space(&self) -> Result<Space, Error>;

    /// Requests a space grant, and returns the total that the session may hold (dirty or newly
    /// written) until its next request.
    ///
    /// A result below `ask.least` means that the disk is full; the result is then what the session
    /// still holds. Writes within a grant always find space, so the caller can report a full disk
    /// before it accepts data. The grant ends with the session.
    async fn reserve(&self, ask: SpaceRequest) -> Result<u64, Error>;

    /// Whether the volume has a snapshot. An overwrite may then need new space.
    async fn has_snapshots(&self) -> Result<bool, Error>;

    /// The blocks in the chunk of `at` that are known to have data that no snapshot
    /// or clone keeps, so that changing them takes no space.
    async fn own_blocks_near(&self, _at: Offset) -> Vec<Offset> {
        Vec::new()
    }

    /// The store for quorum journals, if the disk has one.
    fn journal_store(&self) -> Option<Arc<dyn JournalStore>> {
        None
    }

    /// Returns the hosts known to store the chunk that contains `at`, as a locality hint.
    fn hosts(&self, _at: Offset) -> BTreeSet<String> {
        BTreeSet::new()
    }

    /// A disk that wraps another one forwards this call.
    fn flow(&self, _direction: Direction) -> Option<Flow> {
        None
    }

    /// Returns the request counters of this client.
    fn traffic(&self) -> Traffic;
}
