//! Journals that have lost their read quorum, and an operator's consent to recover them anyway.
//!
//! A recoverer reports such a journal and waits. The leader keeps the report in memory while it is
//! repeated. The consent is replicated, and stays as the record of the loss until it is acknowledged.

use crate::{
    disk::Fence,
    ids::{ServerId, Volume},
};

/// A dead session whose last acknowledged commits may be only on servers that are down or lost.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalLoss {
    /// The dead session.
    pub session: Fence,
    /// The name of its volume.
    pub volume: String,
    /// The servers whose replicas cannot be read.
    pub servers: Vec<ServerId>,
    /// When an operator accepted the loss, in seconds since 1970. Until then the recovery waits.
    pub accepted_at: Option<i64>,
}

impl JournalLoss {
    /// A loss that nobody has accepted.
    #[must_use]
    pub const fn new(session: Fence, volume: String, servers: Vec<ServerId>) -> Self {
        Self { session, volume, servers, accepted_at: None }
    }
}

/// A request about a [`JournalLoss`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LossRequest {
    /// A recoverer has read all replicas on running servers, and they are no read quorum.
    Report {
        /// The fenced session.
        session: Fence,
        /// Its volume.
        volume: Volume,
        /// The servers whose replicas cannot be read.
        servers: Vec<ServerId>,
        /// The session that reports. It is refused once it is fenced itself.
        recoverer: Fence,
    },
    /// An operator lets the recovery continue with the remaining replicas.
    Accept(JournalLoss),
    /// An operator deletes the record of an accepted loss.
    Acknowledge(Fence),
}
