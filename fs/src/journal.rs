//! The write-ahead journal of a mount.
//!
//! [`Journal`] is the ring of records on the virtual disk. A *commit* makes all metadata changes
//! durable as one record. A *checkpoint* later writes the changed blocks to their final addresses,
//! and a *trim* drops the records that are no longer needed. When a mount dies, another one replays
//! its journal with [`crate::Recovery`].

mod checkpoint;
mod commit;
pub(crate) mod recover;
mod replicas;
pub(crate) mod ring;
pub(crate) mod seal;
mod stale_extents;

pub use self::{
    replicas::replica_sets,
    ring::{AppendError, Journal, Purpose, RING_BYTES},
};

/// A checkpoint starts early when more than this many bytes of the journal are in use.
pub(crate) const CHECKPOINT_THRESHOLD: u64 = RING_BYTES / 4;

/// Whether a checkpoint also trims the journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Trim {
    /// Always. If the journal's chain does not answer, the next checkpoint tries again.
    Now,
    /// Always, and the checkpoint fails otherwise, because replaying the records could do harm.
    Required,
    /// Only if the journal is long enough to justify a write that other mounts would wait behind.
    /// This suffices for a revocation, because replay ignores changes under a released grant.
    IfWorthwhile,
}
