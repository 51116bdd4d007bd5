//! The [`Fs`] type and its life cycle: start, close and failure. The other modules add methods to
//! it by role.

use std::{
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use blockstore::{SpaceRequest, VirtualDisk, quorum::Quorum};
use futures_util::future::try_join;
use lockservice::{Locks, Mode, Span};
use metrics::{Histogram, waits::Cause};
use parking_lot::{Mutex, RwLock};
use world::World;

use crate::{
    config::{Config, Stats},
    error::Error,
    journal::{Journal, Trim},
    kernel::KernelCache,
    layout::{
        features::{Features, LOCK_KNOWS_FEATURES},
        geometry::{JOURNAL_SLOTS, MAX_JOURNAL_SLOTS, journal_lock},
    },
    mkfs, slots,
    snapshots::{open::Snapshots, retained::Retained},
    state::State,
    sync::{Mutexes, Signals},
};

/// How long a closing mount tries to return its space grant.
const RETURN_GRANT_TIMEOUT: Duration = Duration::from_secs(1);

/// A mounted file system.
///
/// To start one, call [`Fs::new`], register the result with the clerk as its
/// [`lockservice::Holder`] (and a [`crate::Recovery`] as its recoverer), then call [`Fs::start`].
///
/// Besides the errors that it lists, any operation can fail with [`Error::Late`],
/// [`Error::Expired`], [`Error::Closed`], [`Error::Damaged`], or an error of the disk or the lock
/// service. The documentation calls these the *general errors*.
pub struct Fs {
    pub(crate) world: World,
    pub(crate) disk: Arc<dyn VirtualDisk>,
    pub(crate) locks: Arc<dyn Locks>,
    pub(crate) config: Config,
    /// Never held across an await. [`crate::sync`] documents the lock order.
    pub(crate) state: Mutex<State>,
    pub(crate) mutexes: Mutexes,
    pub(crate) signals: Arc<Signals>,
    /// The kernel's caches, if the file system is mounted through the kernel.
    pub(crate) kernel: RwLock<Option<Arc<dyn KernelCache>>>,
    /// For spawning tasks. They keep the file system alive while they work, not while they idle.
    pub(crate) weak_self: Weak<Self>,
    /// The volume's features as of the last read of the superblock.
    pub(crate) features: Mutex<Features>,
    /// Unset while the mount is read-only.
    pub(crate) journal: OnceLock<Arc<Journal>>,
    /// Unset if the journal commits only through its chain.
    pub(crate) quorum: OnceLock<Quorum>,
    /// Whether reads update access times.
    pub(crate) updates_atime: AtomicBool,
    /// Whether a mount that started read-only may claim a journal at its first change.
    pub(crate) may_upgrade: AtomicBool,
    /// Whether the disk is a snapshot, which no remount makes writable.
    pub(crate) is_snapshot: AtomicBool,
    /// Set in a read replica.
    pub(crate) max_lag: OnceLock<Duration>,
    /// Whether this mount gives and takes loans.
    uses_loans: AtomicBool,
    pub(crate) snapshots: Snapshots,
    /// Empty except in a read replica. Locked before `state`.
    pub(crate) retained: Mutex<Retained>,
    pub(crate) latencies: Latencies,
}

/// The latency histograms of a mount.
#[derive(Default)]
pub(crate) struct Latencies {
    /// The waits of operations, indexed by [`Cause`].
    pub waits: [Histogram; Cause::ALL.len()],
    pub revocations: Histogram,
    pub commits: Histogram,
}

impl Fs {
    /// Creates a file system that is not started yet. Uses neither the disk nor the locks.
    #[must_use]
    pub fn new(
        world: World,
        disk: Arc<dyn VirtualDisk>,
        locks: Arc<dyn Locks>,
        config: Config,
    ) -> Arc<Self> {
        Arc::new_cyclic(|weak_self| Self {
            world,
            disk,
            locks,
            config,
            state: Mutex::new(State::new()),
            mutexes: Mutexes::default(),
            signals: Arc::default(),
            kernel: RwLock::new(None),
            weak_self: Weak::clone(weak_self),
            features: Mutex::default(),
            journal: OnceLock::new(),
            quorum: OnceLock::new(),
            updates_atime: AtomicBool::new(true),
            may_upgrade: AtomicBool::new(false),
            is_snapshot: AtomicBool::new(false),
            max_lag: OnceLock::new(),
            uses_loans: AtomicBool::new(true),
            snapshots: Snapshots::default(),
            retained: Mutex::default(),
            latencies: Latencies::default(),
        })
    }

    /// Reads the superblock, claims a journal slot and starts the background tasks. The file system
    /// must already be registered with the clerk.
    ///
    /// # Errors
    /// If the volume is unformatted or has an unknown format or feature, all journal slots are in
    /// use, or the disk or the lock service fails.
    pub async fn start(self: &Arc<Self>) -> Result<(), Error> {
        let superblock = mkfs::superblock(&self.disk).await?;
        self.state.lock().hash_key = superblock.hash_key;
        if self.config.read_only {
            self.check_features(false).await?;
        } else {
            self.claim_journal(superblock.log_slots).await?;
        }
        self.start_background_tasks();
        Ok(())
    }

    /// Checks that the features allow writing, and starts a journal in a free slot. The volume was
    /// last seen to have `slots` of them.
    pub(crate) async fn claim_journal(&self, slots: u32) -> Result<(), Error> {
        let slot = self.lock_free_slot(slots).await?;
        // The features are read under the slot's lock, because the slot's previous holder may have
        // enabled quotas and left a ledger.
        if let Err(error) = self.check_features(true).await {
            self.locks.give_up(Span::one(journal_lock(slot))).await?;
            return Err(error);
        }
        // After the features, because a session without their locks counts as version 4.
        self.acquire_barrier().await?;
        if self.journal.get().is_none() {
            try_join(self.load_ledger(slot), self.start_intents(slot)).await?;
        }
        let journal = Journal::start(Arc::clone(&self.disk), self.locks.session(), slot).await?;
        // If the caller starts the file system twice, the first journal stays in use.
        let _ = self.journal.set(Arc::new(journal));
        self.signals.journal_replicas.notify_one();
        Ok(())
    }

    /// Locks a free slot, and adds slots to the volume if it has none.
    async fn lock_free_slot(&self, mut count: u32) -> Result<u32, Error> {
        loop {
            if let Some(slot) = slots::try_lock(&self.world, &*self.locks, count).await? {
                return Ok(slot);
            }
            // A repair holds this lock exclusively, and all slots.
            let connection = Span::one(LOCK_KNOWS_FEATURES);
            if !(JOURNAL_SLOTS..MAX_JOURNAL_SLOTS).contains(&count)
                || self.locks.try_acquire(connection, Mode::Shared).await?.is_none()
            {
                return Err(Error::Format(format!(
                    "all {count} journal slots are in use: unmount another client first, or wait \
                     for the end of `plumeria fsck --repair`"
                )));
            }
            count = self.add_journal_slots(count).await?;
        }
    }

    /// Sets the kernel caches to invalidate when a lock is revoked.
    pub fn attach_kernel(&self, kernel: Arc<dyn KernelCache>) {
        *self.kernel.write() = Some(kernel);
    }

    /// Makes the mount neither give nor take loans, so that it sees only durable changes of other
    /// mounts, and they of it. Call this before the file system is registered with the clerk.
    pub fn disable_loans(&self) {
        self.uses_loans.store(false, Ordering::Relaxed);
    }

    /// Makes syncs commit on a [quorum](blockstore::quorum) of block servers, so that they continue
    /// while one is down. Call this before [`Fs::start`], and only if no client of version 4 can
    /// recover the session.
    pub fn use_journal_quorum(&self, quorum: Quorum) {
        self.quorum.get_or_init(|| quorum);
    }

    pub(crate) fn uses_loans(&self) -> bool {
        self.uses_loans.load(Ordering::Relaxed)
    }

    /// Flushes everything, stops the background tasks, and closes the session with all its locks.
    /// Later operations fail.
    ///
    /// # Errors
    /// If something could not be written. After [`Config::patience`] without progress, the error is
    /// [`Error::Late`] and the session keeps its locks. The caller must then abandon the session or
    /// exit, so that another mount replays the journal.
    pub async fn close(&self) -> Result<(), Error> {
        {
            let mut state = self.state.lock();
            if let Err(error) = state.status.check() {
                let nothing_is_lost = error == Error::Closed || state.status.can_reconnect();
                return if nothing_is_lost { Ok(()) } else { Err(error) };
            }
            state.close_own_files();
            state.reclaim.on_close_all();
        }
        let (started, timeout) = (self.world.clock.now(), self.config.patience);
        // Reclaim may be waiting for another mount, so half of the timeout is kept for the flush.
        let reclaim = async { self.spawn_reclaim()?.await.unwrap_or(Err(Error::Closed)) };
        if let Err(error) = self.until_stalled(started, timeout / 2, "reclaim", reclaim).await {
            tracing::warn!(%error, "cannot free deleted files; the cluster will free them");
        }
        self.state.lock().status.begin_close();
        let flushed =
            self.until_stalled(started, timeout, "the virtual disk", self.flush_all()).await;
        if matches!(flushed, Err(Error::Late(_))) {
            // The locks stay, so that recovery replays the journal.
            return flushed;
        }
        self.end_lending().await;
        self.state.lock().status.check()?;
        if flushed.is_ok() && self.state.lock().credit.has_grant() {
            // If this times out, the volume map expires the grant because it is not renewed.
            let returned = self.disk.reserve(SpaceRequest::default());
            let _ = self.world.until(self.world.clock.now() + RETURN_GRANT_TIMEOUT, returned).await;
        }
        let closed = self.locks.close().await;
        if closed.is_err() {
            // Revocations that are still running must not release unflushed locks.
            self.locks.abandon();
        }
        self.state.lock().status.finish_close();
        self.signals.state_changed.notify_waiters();
        flushed?;
        Ok(closed?)
    }

    async fn flush_all(&self) -> Result<(), Error> {
        // A running batch may still acquire locks and change bitmaps. A closing mount starts no
        // further batch.
        self.wait_until(|state| !state.reclaim.has_running_batch()).await?;
        self.state.lock().update_deleted_usage();
        self.sync().await?;
        // After the sync, so that a discard that keeps failing loses no data.
        self.wait_until(|state| state.reclaim.detached().is_empty()).await?;
        self.commit_journal().await?;
        self.checkpoint(Trim::Now).await?;
        // A list in flight must not arrive after the slot has passed to another mount.
        drop(self.mutexes.intents.lock().await);
        let Some(journal) = self.journal.get() else { return Ok(()) };
        loop {
            match journal.close_replicas().await {
                // The header must not arrive after the slot has passed to another mount.
                Err(Error::Disk(
                    blockstore::Error::Stalled { .. } | blockstore::Error::Unreachable,
                )) => {
                    self.world.clock.sleep(crate::disk::RETRY_INTERVAL).await;
                }
                // The journal is empty, so replicas that stay only take space.
                _ => return Ok(()),
            }
        }
    }

    /// Makes every call fail with `error` from now on, and drops the caches of the mount and the
    /// kernel. Only the first failure has an effect.
    pub(crate) fn fail(&self, error: Error) {
        if error != Error::Expired {
            // A stopped mount cannot checkpoint, and recovery skips the journaled changes under a
            // released lock. The locks must therefore stay until the session is recovered.
            self.locks.abandon();
        }
        {
            let mut state = self.state.lock();
            if state.status.is_stopped() {
                return;
            }
            let lost_bytes = state.cache.dirty_bytes() + state.journal.uncommitted_bytes();
            let reason = error.to_string();
            state.fail(error);
            if self.is_follower() {
                tracing::debug!(error = reason, "read replica stopped");
            } else if state.status.can_reconnect() {
                tracing::warn!(
                    error = reason,
                    "file system is unavailable until the mount reconnects"
                );
            } else {
                tracing::error!(
                    error = reason,
                    lost_bytes,
                    "file system failed permanently: unmount and mount again"
                );
            }
        }
        self.signals.state_changed.notify_waiters();
        let kernel = self.kernel.read().clone();
        if let Some(kernel) = kernel {
            self.world.spawn("invalidate kernel cache", async move { kernel.drop_all().await });
        }
    }

    /// The mount's current statistics.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let state = self.state.lock();
        Stats {
            dirty_bytes: state.cache.dirty_bytes(),
            dirty_metadata: state.journal.dirty_bytes(),
            cached_bytes: state.memory(),
            operations: state.counters.operations,
            waits: state.counters.waits,
            pushes: state.counters.commits,
            revocations: state.counters.revocations,
            lock_messages: self.locks.messages(),
        }
    }
}
