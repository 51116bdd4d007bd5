//! The operations on the replicas of quorum journals.

use crate::{
    disk::Fence,
    ids::{ServerId, Volume},
    quorum::Batch,
};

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
/// that was never opened answers `UnknownJournal`.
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
    /// Reads batches for another replica that lacks them. Reply: `Batches`.
    Read {
        /// The first position.
        from: u64,
        /// The server of the other replica.
        by: ServerId,
    },
    /// Reads batches for a recovery. Refused with [`super::message::Refusal::NotReady`] until the server has fenced
    /// the session, so the replica accepts no batch afterwards. Reply: `Batches`.
    Seal {
        /// The first position.
        from: u64,
    },
    /// Deletes the replica.
    Remove,
}
