//! Admission of writes by the free space of the server's disk.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use super::ServerCore;
use crate::{protocol::message::Change, store::Usage};

/// The reserve divided by this value is kept for the server's index and for forwarded writes.
const SERVER_RESERVE_DIVISOR: u64 = 16;

/// The result of the last sample of the disk's free space.
#[derive(Default)]
pub(super) struct SpaceState {
    /// Only the reserve is left, so only durable writes are admitted.
    full: AtomicBool,
    /// The reserve is nearly used up, so no client write is admitted.
    exhausted: AtomicBool,
    /// Bytes admitted since the sample.
    admitted: AtomicU64,
}

impl ServerCore {
    /// Samples the store's usage, and updates whether writes are admitted.
    pub(super) fn sample_space(&self) -> Usage {
        let usage = self.store.usage();
        // Dirty data takes space when it is committed.
        let free = usage.space.free.saturating_sub(usage.dirty);
        // Only durable writes may use the reserve: clients need their journals to delete files. The
        // last part of the reserve is for the server itself.
        //
        // Grants stop at the reserve, but the index can grow after a grant. Writes are therefore
        // refused only below three quarters of the reserve. On a shared disk the offer is the
        // better measure, since `free` omits the spare slots of the other servers.
        let floor = self.config.reserve - self.config.reserve / 4;
        self.space.full.store(free <= floor && self.store.offer(floor).free <= usage.dirty, SeqCst);
        self.space.exhausted.store(free <= self.config.reserve / SERVER_RESERVE_DIVISOR, SeqCst);
        self.space.admitted.store(0, SeqCst);
        usage
    }

    /// Whether the change must be refused for lack of space.
    pub(super) fn is_full(&self, change: &Change) -> bool {
        let Change::Write(write) = change else { return false };
        let full = self.charge_space(write.body.len() as u64);
        self.space.exhausted.load(SeqCst) || full && !write.durable
    }

    /// Whether `bytes` may be copied from an older epoch or added to a journal replica. Both may use
    /// the reserve, because deleting a file needs them.
    pub(super) fn has_space_to_copy(&self, bytes: u64) -> bool {
        self.charge_space(bytes);
        bytes == 0 || !self.space.exhausted.load(SeqCst)
    }

    /// Accounts for `bytes` more, and returns whether only the reserve is left. Samples the disk
    /// again after each eighth of the reserve.
    pub(super) fn charge_space(&self, bytes: u64) -> bool {
        let admitted = self.space.admitted.fetch_add(bytes, SeqCst) + bytes;
        if admitted > self.config.reserve / 8 {
            self.sample_space();
        }
        self.space.full.load(SeqCst)
    }
}
