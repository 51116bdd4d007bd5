//! What all owners of a mount share: the disk, the clerk, the settings and the state mutex.
//!
//! A [`Context`] calls no owner. Its methods are the rules that every owner follows: how a mount
//! fails, takes a lock (`locks`), balances its memory (`memory`), repeats a disk request (`retry`)
//! and waits (`wait`, `outage`).

mod locks;
mod memory;
pub(crate) mod outage;
pub(crate) mod owner;
mod retry;
pub(crate) mod signals;
mod state_mutex;
pub(crate) mod wait;

use std::{
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use blockstore::VirtualDisk;
use lockservice::Locks;
use metrics::{Histogram, waits::Cause};
use parking_lot::{Mutex, RwLock};
use world::World;

use self::{outage::Outage, signals::Signals, state_mutex::StateMutex};
use crate::{
    config::Config,
    error::Error,
    keeper::Keeper,
    kernel::KernelCache,
    layout::features::Features,
    state::{State, unsaved::UnsavedFile},
};

/// The evictions, each of bounded effort, after a cache has become smaller. They suffice for 1 GiB,
/// and later transactions evict the rest.
const MAX_SHRINK_ROUNDS: u32 = 64;

/// The part of a mount that all owners use.
pub(crate) struct Context {
    pub world: World,
    pub disk: Arc<dyn VirtualDisk>,
    pub locks: Arc<dyn Locks>,
    pub config: Config,
    /// See [`Self::cache_capacity`].
    cache_capacity: AtomicU64,
    /// Never held across an await. The crate's documentation has the lock order.
    pub state: StateMutex,
    pub signals: Arc<Signals>,
    /// The kernel's caches, if the file system is mounted through the kernel.
    pub kernel: RwLock<Option<Arc<dyn KernelCache>>>,
    pub keeper: OnceLock<Arc<dyn Keeper>>,
    /// The volume's features as of the last read of the superblock.
    pub features: Mutex<Features>,
    /// Whether the mount has started a journal, without which it changes nothing.
    pub has_journal: AtomicBool,
    /// Whether reads update access times.
    pub updates_atime: AtomicBool,
    /// Whether a mount that started read-only may claim a journal at its first change.
    pub may_upgrade: AtomicBool,
    /// Whether the disk is a snapshot, which no remount makes writable.
    pub is_snapshot: AtomicBool,
    /// Set in a read replica.
    pub max_lag: OnceLock<Duration>,
    pub outage: Outage,
    pub latencies: Latencies,
    /// The file system, which holds all owners.
    root: Weak<dyn Send + Sync>,
}

/// The latency histograms of a mount.
#[derive(Default)]
pub(crate) struct Latencies {
    /// The waits of operations, indexed by [`Cause`].
    pub waits: [Histogram; Cause::ALL.len()],
    pub revocations: Histogram,
    pub commits: Histogram,
}

impl Context {
    pub(crate) fn new(
        world: World,
        disk: Arc<dyn VirtualDisk>,
        locks: Arc<dyn Locks>,
        config: Config,
        root: Weak<dyn Send + Sync>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: StateMutex::new(Arc::clone(&world.clock), State::new()),
            world,
            disk,
            locks,
            cache_capacity: AtomicU64::new(config.cache_bytes),
            config,
            signals: Arc::default(),
            kernel: RwLock::new(None),
            keeper: OnceLock::new(),
            features: Mutex::default(),
            has_journal: AtomicBool::new(false),
            updates_atime: AtomicBool::new(true),
            may_upgrade: AtomicBool::new(false),
            is_snapshot: AtomicBool::new(false),
            max_lag: OnceLock::new(),
            outage: Outage::default(),
            latencies: Latencies::default(),
            root,
        })
    }

    /// The size to which the cache is evicted. It is [`Config::cache_bytes`], except in a snapshot
    /// that shares a budget with others.
    pub(crate) fn cache_capacity(&self) -> u64 {
        self.cache_capacity.load(Ordering::Relaxed)
    }

    /// Changes [`Self::cache_capacity`]. A task evicts what no longer fits.
    pub(crate) fn resize_cache(self: &Arc<Self>, capacity: u64) {
        if self.cache_capacity.swap(capacity, Ordering::Relaxed) <= capacity
            || self.state.lock().memory() <= capacity
        {
            return;
        }
        let ctx = Arc::clone(self);
        self.world.spawn("shrink cache", async move {
            for _ in 0..MAX_SHRINK_ROUNDS {
                ctx.state.lock().evict(ctx.cache_capacity());
            }
        });
    }

    pub(crate) fn has_journal(&self) -> bool {
        self.has_journal.load(Ordering::Acquire)
    }

    /// Implements [`crate::Fs::is_follower`].
    pub(crate) fn is_follower(&self) -> bool {
        self.max_lag.get().is_some()
    }

    /// Makes every call fail with `error` from now on, and drops the caches of the mount and the
    /// kernel. Only the first failure has an effect.
    pub(crate) fn fail(&self, error: Error) {
        // The disk may report the end of the session before the lock service does.
        let error = if error.is_session_lost() { Error::Expired } else { error };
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
            let (reason, is_expired) = (error.to_string(), error == Error::Expired);
            let is_closing = state.status.is_closing();
            // Under the mutex, so that whoever sees the failure finds the files with the keeper.
            self.keep(|| state.unsaved_files());
            state.fail(error);
            if self.is_follower() {
                tracing::debug!(error = reason, "read replica stopped");
            } else if state.status.can_reconnect() {
                tracing::warn!(
                    error = reason,
                    "file system is unavailable until the mount reconnects"
                );
            } else if is_expired {
                tracing::error!(lost_bytes, "the session ended with unsaved changes or held locks");
            } else if is_closing {
                tracing::error!(error = reason, lost_bytes, "the last write-back was given up");
            } else {
                tracing::error!(
                    error = reason,
                    lost_bytes,
                    "file system failed permanently: unmount and mount again"
                );
            }
        }
        self.signals.state_changed.notify_waiters();
        self.drop_kernel_cache();
    }

    /// Passes the files that `collect` returns to the keeper, if there is one.
    pub(crate) fn keep(&self, collect: impl FnOnce() -> Vec<UnsavedFile>) {
        if let Some(keeper) = self.keeper.get() {
            collect().into_iter().for_each(|file| keeper.keep(file));
        }
    }

    /// Starts to invalidate everything that the kernel has cached.
    pub(crate) fn drop_kernel_cache(&self) {
        let kernel = self.kernel.read().clone();
        if let Some(kernel) = kernel {
            self.world.spawn("invalidate kernel cache", async move { kernel.drop_all().await });
        }
    }

    pub(crate) fn updates_atime(&self) -> bool {
        self.updates_atime.load(Ordering::Relaxed)
    }
}
