//! How a mount waits through an outage: its time limit, and which calls are stalled.

use std::{
    collections::BTreeMap,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use world::Time;

/// The cause of a wait for a lock or a loan.
pub(crate) const LOCK_HOLDER: &str = "a lock holder";

/// The longest timeout. It keeps the deadline of a call below [`Time::NEVER`], which marks the
/// waits of write-back.
const MAX_TIMEOUT: Duration = Duration::from_secs(100 * 365 * 86_400);

/// The outage settings of a mount, and its stalled waits.
#[derive(Default)]
pub(crate) struct Outage {
    timeout: OnceLock<Duration>,
    /// The mount is being unmounted, so its calls no longer wait through outages.
    is_stopping: AtomicBool,
    /// The mount was stopped during an outage, and had no unsaved changes.
    is_abandoned: AtomicBool,
    /// What each stalled wait is for.
    stalls: Mutex<BTreeMap<StallKey, &'static str>>,
    next_stall: AtomicU64,
}

/// Orders the stalled waits by their start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StallKey {
    since: Time,
    serial: u64,
}

/// Lists a wait as stalled until it is dropped.
pub(super) struct Stall<'a> {
    outage: &'a Outage,
    key: StallKey,
}

impl Drop for Stall<'_> {
    fn drop(&mut self) {
        self.outage.stalls.lock().remove(&self.key);
    }
}

impl Outage {
    /// Sets the timeout. Returns `false` if it was set before.
    pub(crate) fn set_timeout(&self, timeout: Duration) -> bool {
        self.timeout.set(timeout.min(MAX_TIMEOUT)).is_ok()
    }

    /// How long calls wait; `None` if they only have [`crate::Config::patience`].
    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.limit().filter(|_| !self.is_stopping())
    }

    /// The timeout, also while the mount is being unmounted.
    pub(crate) fn limit(&self) -> Option<Duration> {
        self.timeout.get().copied()
    }

    pub(crate) fn stop_waiting(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    pub(crate) fn mark_abandoned(&self) {
        self.is_abandoned.store(true, Ordering::Release);
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Acquire)
    }

    pub(super) fn begin_stall(&self, since: Time, waiting_for: &'static str) -> Stall<'_> {
        let key = StallKey { since, serial: self.next_stall.fetch_add(1, Ordering::Relaxed) };
        self.stalls.lock().insert(key, waiting_for);
        Stall { outage: self, key }
    }

    /// The start and the cause of the longest stalled wait. Waits for locks count last, because a
    /// mount that cannot write back also waits for the locks that it is giving up.
    pub(crate) fn oldest_stall(&self) -> Option<(Time, &'static str)> {
        let stalls = self.stalls.lock();
        let oldest = stalls.iter().min_by_key(|(_, cause)| **cause == LOCK_HOLDER);
        oldest.map(|(key, cause)| (key.since, *cause))
    }
}
