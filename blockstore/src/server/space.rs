//! Admission of writes by the free space of the server's disk and the memory of its store.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
};

use parking_lot::Mutex;
use world::Time;

use super::{context::Context, reports::Reports};
use crate::{
    disk::{BLOCK, CHUNK, Space},
    protocol::message::Refusal,
    store::{HashRange, Usage},
    timing::EXCLUSION_TIMEOUT,
};

/// The reserve divided by this value is kept for the server's index and for forwarded writes.
const SERVER_RESERVE_DIVISOR: u64 = 16;
/// The reserve divided by this value is [held back](crate::store::Store::hold_back).
pub(super) const BALLAST_DIVISOR: u64 = 4;
/// The server's index and journals, and the local file system's own reserve, take less than the
/// reserve plus this fraction of the disk.
const OVERHEAD_DIVISOR: u64 = 10;

/// Decides from the last sample of the disk's free space which writes are admitted.
pub(super) struct SpaceAdmission {
    context: Arc<Context>,
    /// See [`super::ServerConfig::reserve`].
    reserve: u64,
    /// Only the reserve is left, so only durable writes and overwrites are admitted.
    full: AtomicBool,
    /// The reserve is nearly used up, so no client write is admitted.
    exhausted: AtomicBool,
    /// Bytes admitted since the sample.
    admitted: AtomicU64,
    /// The sample included uncommitted changes, which may need less space than it assumed.
    is_estimate: AtomicBool,
    /// Held while changes are committed for an exact sample.
    settling: tokio::sync::Mutex<()>,
    /// Set while other programs' files fill the disk: until when writes wait instead of failing.
    filled: Mutex<Option<Time>>,
    /// The fewest bytes that other programs have used in any sample.
    least_foreign: AtomicU64,
    reports: Arc<Reports>,
}

impl SpaceAdmission {
    pub(super) fn new(context: &Arc<Context>, reports: &Arc<Reports>, reserve: u64) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            reserve,
            full: AtomicBool::new(false),
            exhausted: AtomicBool::new(false),
            admitted: AtomicU64::new(0),
            is_estimate: AtomicBool::new(false),
            settling: tokio::sync::Mutex::default(),
            filled: Mutex::default(),
            least_foreign: AtomicU64::new(u64::MAX),
            reports: Arc::clone(reports),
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
        let is_full = free <= floor && self.context.store.offer(floor).free <= usage.dirty;
        self.set_filled(self.is_crowded_out(usage, is_full));
        self.full.store(is_full, SeqCst);
        self.exhausted.store(free <= self.reserve / SERVER_RESERVE_DIVISOR, SeqCst);
        self.is_estimate.store(usage.dirty > 0, SeqCst);
        self.admitted.store(0, SeqCst);
        usage
    }

    /// Whether writes are about to fail because other programs' files have grown. A disk that the
    /// cluster has filled itself must stay in its chains, or deleting files could not free it.
    fn is_crowded_out(&self, Usage { space, slots, .. }: Usage, is_full: bool) -> bool {
        let offer = self.offer();
        let servers_on_disk =
            (space.total.saturating_sub(self.reserve) / offer.total.max(1)).max(1);
        let stored = (slots * BLOCK).saturating_mul(servers_on_disk);
        let foreign = space.total.saturating_sub(space.free).saturating_sub(stored);
        let growth = foreign.saturating_sub(self.least_foreign.fetch_min(foreign, SeqCst));
        // Granted writes do not make a disk full, so that shows a growth before the server's start.
        (is_full || offer.grantable() < CHUNK / 2 && growth > 2 * CHUNK)
            && foreign > self.reserve.saturating_add(space.total / OVERHEAD_DIVISOR)
    }

    fn set_filled(&self, is_filled: bool) {
        let mut filled = self.filled.lock();
        if is_filled != filled.is_some() {
            *filled = is_filled.then(|| self.context.world.clock.now() + EXCLUSION_TIMEOUT);
            self.reports.request_heartbeat();
        }
    }

    /// Whether the disk is full, and would not be without other programs' files.
    pub(super) fn is_filled(&self) -> bool {
        self.filled.lock().is_some()
    }

    /// Notes that the map keeps the filled disk in its chains.
    pub(super) fn stop_deferring(&self) {
        self.filled.lock().iter_mut().for_each(|until| *until = Time::ZERO);
    }

    /// The answer to a client's write that has found no space.
    pub(super) fn refusal(&self) -> Refusal {
        let Context { world, server, .. } = &*self.context;
        let is_deferred = self.filled.lock().is_some_and(|until| world.clock.now() < until);
        if is_deferred { Refusal::Waiting(*server) } else { Refusal::NoSpace(*server) }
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

    /// Accounts for a write that may take `bytes`. On a full disk, this first commits the earlier ones:
    /// an overwrite takes a new slot, and frees the old one only then.
    pub(super) async fn make_room(&self, bytes: u64, deadline: Time) -> Result<(), Refusal> {
        let must_settle = || self.full.load(SeqCst) && self.is_estimate.load(SeqCst);
        self.charge(bytes);
        if !must_settle() {
            return Ok(());
        }
        let Context { world, server, .. } = &*self.context;
        let settle = async {
            let _turn = self.settling.lock().await;
            if must_settle() { self.settle().await } else { Ok(()) }
        };
        world.until(deadline, settle).await.unwrap_or(Err(Refusal::Waiting(*server)))
    }

    /// Commits all changes, for an exact sample.
    pub(super) async fn settle(&self) -> Result<(), Refusal> {
        let committed = self.context.store.commit(vec![HashRange::ALL]).await;
        committed.map_err(|error| self.context.refuse(&error))?;
        self.sample();
        self.is_estimate.store(false, SeqCst);
        Ok(())
    }

    /// Whether a client's write is admitted.
    pub(super) fn has_room(&self, may_use_reserve: bool) -> bool {
        !self.exhausted.load(SeqCst) && (may_use_reserve || !self.full.load(SeqCst))
    }

    /// Whether `bytes` may be copied from an older epoch or added to a journal replica. Both may use
    /// the reserve, because deleting a file needs them.
    pub(super) fn has_space_to_copy(&self, bytes: u64) -> bool {
        self.charge(bytes);
        bytes == 0 || !self.exhausted.load(SeqCst)
    }

    /// Accounts for `bytes` more, and returns whether only the reserve is left. Samples the disk
    /// again after each eighth of the reserve, and more often within the reserve.
    pub(super) fn charge(&self, bytes: u64) -> bool {
        let admitted = self.admitted.fetch_add(bytes, SeqCst) + bytes;
        if admitted > self.reserve / if self.full.load(SeqCst) { 32 } else { 8 } {
            self.sample();
        }
        self.full.load(SeqCst)
    }
}
