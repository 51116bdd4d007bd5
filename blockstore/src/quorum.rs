//! Quorum journals: the newest part of a client's journal, stored on a quorum of block servers.
//!
//! A chain waits for all of its members, so one dead server stalls it for a lease. A client
//! therefore sends each batch of its journal to several servers in parallel, and commits once a
//! majority has synced the batch. The client copies the batches to the virtual disk soon afterwards,
//! and the replicas drop them. Repair, rebalancing and snapshots deal only with that copy.
//!
//! The client must record the [`ReplicaSet`] on the virtual disk before it appends, and may replace
//! that record only when the virtual disk has every committed batch.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use crate::error::Error;

/// The largest batch that a replica accepts.
pub const MAX_BATCH_BYTES: usize = 1 << 20;
/// The fewest replicas whose quorum tolerates a failure.
pub const MIN_REPLICAS: usize = 3;
/// The most replicas of one journal.
pub const MAX_REPLICAS: usize = 6;

/// How many servers store a journal's newest batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Quorum {
    /// A majority of the journal's chain: 2 of 3 with the default number of copies.
    #[default]
    Majority,
    /// 4 of 6 servers, two in each of three failure domains. Without such servers, as `Majority`.
    FourOfSix,
}

/// The servers that hold the replicas of a journal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaSet {
    /// The number of the session that writes the journal.
    pub session: u64,
    /// Increases with each set of one session.
    pub epoch: u64,
    /// The numbers of the servers, sorted.
    pub servers: Vec<u64>,
}

impl ReplicaSet {
    /// The number of replicas that must have a batch: a majority.
    #[must_use]
    pub const fn write_quorum(&self) -> usize {
        self.servers.len() / 2 + 1
    }

    /// The number of replicas that includes one of every write quorum.
    #[must_use]
    pub(crate) const fn read_quorum(&self) -> usize {
        self.servers.len() + 1 - self.write_quorum()
    }
}

/// A piece of a journal's stream of bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    /// The position of the first byte.
    pub at: u64,
    /// The content.
    pub bytes: Bytes,
}

impl Batch {
    /// The position after the last byte.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.at + self.bytes.len() as u64
    }
}

/// Creates and recovers the quorum journals of one volume.
#[async_trait]
pub trait JournalStore: Send + Sync {
    /// The sorted servers for a journal at byte `offset` of the volume. They may be fewer than
    /// [`MIN_REPLICAS`].
    async fn choose_servers(&self, offset: u64, quorum: Quorum) -> Result<Vec<u64>, Error>;

    /// Durably creates all replicas of `set`, which belongs to the disk's own session. The virtual
    /// disk has the journal up to position `copied`.
    async fn open(&self, set: ReplicaSet, copied: u64) -> Result<Arc<dyn QuorumJournal>, Error>;

    /// Reads the batches of a fenced session from a read quorum, sorted by position. The result has
    /// every committed batch that the virtual disk lacks, and none can be committed later.
    ///
    /// Without a read quorum, the call reports a [`JournalLoss`](crate::map::JournalLoss) and waits.
    /// Once an operator has accepted that, the result is what the running servers have.
    async fn seal(&self, set: &ReplicaSet) -> Result<Vec<Batch>, Error>;

    /// Whether a running server has a replica of `set`, whose session is fenced.
    async fn has_replica(&self, set: &ReplicaSet) -> Result<bool, Error>;

    /// Deletes the replicas of `set` in the background. Servers delete what
    /// is left some time after the session has ended.
    fn remove(&self, set: &ReplicaSet);
}

/// The writer's handle of a quorum journal.
#[async_trait]
pub trait QuorumJournal: Send + Sync {
    /// Sends `batch` to all replicas, and returns once a write quorum has synced it. The virtual disk
    /// has the journal up to position `copied`. May be cancelled and repeated.
    async fn append(&self, batch: Batch, copied: u64) -> Result<(), Error>;

    /// Lets the replicas drop the batches before position `copied`, in the background.
    fn release(&self, copied: u64);

    /// Whether a server has lost its replica, so that the writer should open a new set.
    fn has_lost_replica(&self) -> bool;
}
