//! Admission of writes by the free space of the server's disk and the memory of its store.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
};

use world::Time;

use super::context::Context;
use crate::{
    disk::Space,
    protocol::message::{Change, Refusal},
    store::Usage,
};

/// The reserve divided by this value is kept for the server's index and for forwarded writes.
const SERVER_RESERVE_DIVISOR: u64 = 16;

/// Decides from the last sample of the disk's free space which writes are admitted.
pub(super) struct SpaceAdmission {
    context: Arc<Context>,
    /// See [`super::ServerConfig::reserve`].
    reserve: u64,
    /// Only the reserve is left, so only durable writes are admitted.
    full: AtomicBool,
    /// The reserve is nearly used up, so no client write is admitted.
    exhausted: AtomicBool,
    /// Bytes admitted since the sample.
    admitted: AtomicU64,
}

impl SpaceAdmission {
    pub(super) fn new(context: &Arc<Context>, reserve: u64) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            reserve,
            full: AtomicBool::new(false),
            exhausted: AtomicBool::new(false),
            admitted: AtomicU64::new(0),
        })
    }

    /// Samples the store's usage, and updates whether writes are admitted.
    pub(super) fn sample(&self) -> Usage {
        let usage = self.context.store.usage();
        // Dirty data takes space when it is committed.
        let free = usage.space.free.saturating_sub(usage.dirty);
        // Only durable writes may use the reserve: clients need their journals to delete files. The
        // last part of the reserve is for the server itself.
        //
        // Grants stop at the reserve, but the index can grow after a grant. Writes are therefore
        // refused only below three quarters of the reserve. On a shared disk the offer is the
        // better measure, since `free` omits the spare slots of the other servers.
        let floor = self.reserve - self.reserve / 4;
        self.full
            .store(free <= floor && self.context.store.offer(floor).free <= usage.dirty, SeqCst);
        self.exhausted.store(free <= self.reserve / SERVER_RESERVE_DIVISOR, SeqCst);
        self.admitted.store(0, SeqCst);
        usage
    }

    /// The space that clients may use.
    pub(super) fn offer(&self) -> Space {
        self.context.store.offer(self.reserve)
    }

    /// Waits until the store has memory for more changes (backpressure).
    pub(super) async fn wait_for_memory(&self, deadline: Time) -> Result<(), Refusal> {
        let ready = self.context.world.until(deadline, self.context.store.room()).await;
        ready.map_err(|_| Refusal::Waiting(self.context.server))
    }

    /// Whether the change must be refused for lack of space.
    pub(super) fn is_full(&self, change: &Change) -> bool {
        let Change::Write(write) = change else { return false };
        let full = self.charge(write.body.len() as u64);
        self.exhausted.load(SeqCst) || full && !write.durable
    }

    /// Whether `bytes` may be copied from an older epoch or added to a journal replica. Both may use
    /// the reserve, because deleting a file needs them.
    pub(super) fn has_space_to_copy(&self, bytes: u64) -> bool {
        self.charge(bytes);
        bytes == 0 || !self.exhausted.load(SeqCst)
    }

    /// Accounts for `bytes` more, and returns whether only the reserve is left. Samples the disk
    /// again after each eighth of the reserve.
    pub(super) fn charge(&self, bytes: u64) -> bool {
        let admitted = self.admitted.fetch_add(bytes, SeqCst) + bytes;
        if admitted > self.reserve / 8 {
            self.sample();
        }
        self.full.load(SeqCst)
    }
}
