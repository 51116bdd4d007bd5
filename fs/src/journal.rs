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
pub(crate) mod state;
pub mod truncations;

use std::sync::{
    Arc, OnceLock, Weak,
    atomic::{AtomicU64, Ordering},
};

use async_trait::async_trait;
use blockstore::quorum::Quorum;
use tokio::sync::{Mutex, Notify};
use world::background;

pub use self::{
    replicas::replica_sets,
    ring::{AppendError, Journal, Purpose, RING_BYTES},
};
use crate::{
    context::{Context, owner::WeakOwner},
    error::Error,
    layout::record::MAX_RECORD,
    timing::RETRY_INTERVAL,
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

/// What a commit may have to wait for. The owners of that work commit themselves, so the
/// [`JournalWriter`] reaches them through this trait.
#[async_trait]
pub(crate) trait Prerequisites: Send + Sync {
    /// Waits until the mount holds the snapshot barrier.
    async fn acquire_barrier(&self) -> Result<(), Error>;

    /// Writes back the files that were renamed while dirty. `round` counts the earlier calls for
    /// the same commit.
    async fn write_back_renamed(&self, round: u32) -> Result<(), Error>;
}

/// Commits a mount's changes to its journal, and checkpoints them.
pub(crate) struct JournalWriter {
    ctx: Arc<Context>,
    weak_self: WeakOwner<Self>,
    prerequisites: Weak<dyn Prerequisites>,
    /// Unset while the mount is read-only.
    ring: OnceLock<Arc<Journal>>,
    /// Unset if the journal commits only through its chain.
    quorum: OnceLock<Quorum>,
    /// The sequence number of the last change that a sync has waited for.
    sync_target: AtomicU64,
    sync_arrived: Notify,
    /// Held during a checkpoint and the trim that follows it.
    checkpoint_mutex: Mutex<()>,
    /// Held from appending a record until the record is durable. A checkpoint holds it while it
    /// takes its batch, so the batch contains only durable changes.
    commit_mutex: Mutex<()>,
}

impl JournalWriter {
    pub(crate) fn new(ctx: &Arc<Context>, prerequisites: Weak<dyn Prerequisites>) -> Arc<Self> {
        ctx.new_owner(|weak_self| Self {
            ctx: Arc::clone(ctx),
            weak_self,
            prerequisites,
            ring: OnceLock::new(),
            quorum: OnceLock::new(),
            sync_target: AtomicU64::new(0),
            sync_arrived: Notify::new(),
            checkpoint_mutex: Mutex::default(),
            commit_mutex: Mutex::default(),
        })
    }

    /// Starts the journal in `slot`, whose lock is held.
    pub(crate) async fn start(&self, slot: u32) -> Result<(), Error> {
        let journal =
            Journal::start(Arc::clone(&self.ctx.disk), self.ctx.locks.session(), slot).await?;
        // If the caller starts the file system twice, the first journal stays in use.
        let _ = self.ring.set(Arc::new(journal));
        self.ctx.has_journal.store(true, Ordering::Release);
        self.ctx.signals.journal_replicas.notify_one();
        Ok(())
    }

    /// The journal on the disk, unless the mount is read-only.
    pub(crate) fn ring(&self) -> Option<&Journal> {
        self.ring.get().map(Arc::as_ref)
    }

    /// Makes syncs commit on a quorum of block servers. Only the first call has an effect.
    pub(crate) fn use_quorum(&self, quorum: Quorum) {
        self.quorum.get_or_init(|| quorum);
    }

    pub(crate) fn uses_quorum(&self) -> bool {
        self.quorum.get().is_some()
    }

    /// The bytes of records that fit in the journal before a commit must wait for a checkpoint.
    pub(crate) fn free_bytes(&self) -> u64 {
        let available = self.ring.get().map_or(0, |ring| ring.available(Purpose::Operation));
        available.saturating_sub(MAX_RECORD as u64)
    }

    /// Whether commits may continue while another chain stalls. A cluster that is too small for a
    /// quorum has the same servers in all chains.
    pub(crate) fn may_outlast_a_stall(&self) -> bool {
        self.ring.get().is_some_and(|ring| ring.has_quorum() || !self.uses_quorum())
    }

    /// Removes the replicas of the empty journal of a closing mount.
    pub(crate) async fn close_replicas(&self) {
        let Some(journal) = self.ring.get() else { return };
        loop {
            match journal.close_replicas().await {
                // The header must not arrive after the slot has passed to another mount.
                Err(Error::Disk(
                    blockstore::Error::Stalled { .. } | blockstore::Error::Unreachable,
                )) => {
                    self.ctx.world.clock.sleep(RETRY_INTERVAL).await;
                }
                // The journal is empty, so replicas that stay only take space.
                _ => return,
            }
        }
    }

    /// Reviews which block servers hold the journal's replicas.
    pub(crate) async fn maintain_replicas(&self) {
        let (Some(journal), Some(quorum)) = (self.ring.get(), self.quorum.get()) else { return };
        background::record(&journal.maintain_replicas(*quorum).await);
    }
}
