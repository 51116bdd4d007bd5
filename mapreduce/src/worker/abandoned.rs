//! Tracks the threads that run user functions. A thread cannot be killed, so a function that times
//! out is abandoned and keeps its memory until it returns or the process exits.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use world::{Time, World};

use super::store::Store;

/// How long a function may keep running after its caller has stopped waiting.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_secs(30);
/// Interval between checks of the abandoned thread count.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of abandoned threads that a worker tolerates, unless it has more slots than this.
const MAX_ABANDONED: usize = 4;
/// Thread state: a caller is waiting. Any other value except [`GIVEN_UP`] is the time at which the
/// caller stopped waiting.
const AWAITED: u64 = u64::MAX;
/// Thread state: the function has timed out.
const GIVEN_UP: u64 = u64::MAX - 1;

/// The threads of a worker's user functions, whether awaited or abandoned.
pub(crate) struct UserThreads {
    world: World,
    limit: usize,
    threads: Mutex<Vec<Weak<AtomicU64>>>,
}

/// Held by a thread while it runs.
pub(crate) struct ThreadGuard {
    _since: Arc<AtomicU64>,
}

/// Held by the caller while it waits for the thread.
pub(crate) struct ThreadWaiter {
    world: World,
    since: Arc<AtomicU64>,
}

impl UserThreads {
    pub(crate) fn new(world: &World, slots: u32) -> Arc<Self> {
        let (limit, threads) = (MAX_ABANDONED.max(slots as usize), Mutex::default());
        Arc::new(Self { world: world.clone(), limit, threads })
    }

    /// Registers a thread that is about to start.
    pub(crate) fn begin(&self) -> (ThreadGuard, ThreadWaiter) {
        let since = Arc::new(AtomicU64::new(AWAITED));
        let mut threads = self.threads.lock();
        threads.retain(|thread| thread.strong_count() > 0);
        threads.push(Arc::downgrade(&since));
        (ThreadGuard { _since: since.clone() }, ThreadWaiter { world: self.world.clone(), since })
    }

    /// Number of abandoned threads that are unlikely to return.
    pub(crate) fn count(&self) -> usize {
        let now = self.world.clock.now();
        let threads = self.threads.lock();
        let since =
            threads.iter().filter_map(Weak::upgrade).map(|state| state.load(Ordering::Relaxed));
        let is_abandoned = |since: &u64| match *since {
            AWAITED => false,
            GIVEN_UP => true,
            since => now.since(Time(since)) >= GRACE_PERIOD,
        };
        since.filter(is_abandoned).count()
    }

    /// Whether so many threads are abandoned that the process should exit.
    pub(crate) fn are_too_many(&self) -> bool {
        self.count() > self.limit
    }
}

/// Completes when too many threads are abandoned, or when any are and the worker has been idle long
/// enough for a restart to cost nothing.
pub(crate) async fn wait_for_hung_threads(
    world: World,
    tracker: Arc<UserThreads>,
    store: Arc<Store>,
) {
    let mut last_busy = world.clock.now();
    while !tracker.are_too_many() {
        let now = world.clock.now();
        if !store.is_idle() {
            last_busy = now;
        } else if now.since(last_busy) >= GRACE_PERIOD && tracker.count() > 0 {
            return;
        }
        world.clock.sleep_until(now + POLL_INTERVAL).await;
    }
}

impl ThreadWaiter {
    /// Marks the thread as abandoned at once, without a grace period.
    pub(crate) fn give_up(self) {
        self.since.store(GIVEN_UP, Ordering::Relaxed);
    }
}

impl Drop for ThreadWaiter {
    fn drop(&mut self) {
        if self.since.load(Ordering::Relaxed) == AWAITED {
            self.since.store(self.world.clock.now().0, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt as _;
    use world::{World, testing::FakeClock};

    use super::{MAX_ABANDONED, POLL_INTERVAL, UserThreads, wait_for_hung_threads};
    use crate::worker::store::Store;

    #[tokio::test]
    async fn hung_threads_trigger_restart() {
        let dir = tempfile::tempdir().unwrap();
        let real = World::real();
        let store = Arc::new(Store::open(&real, dir.path(), dir.path()).unwrap());
        let tracker = UserThreads::new(&real, 1);
        let mut threads: Vec<_> = (0..=MAX_ABANDONED)
            .map(|_| {
                let (thread, waiter) = tracker.begin();
                waiter.give_up();
                thread
            })
            .collect();
        let (_awaited, _waiter) = tracker.begin();
        assert!(
            wait_for_hung_threads(real.clone(), tracker.clone(), store.clone())
                .now_or_never()
                .is_some()
        );
        // One function returns after all.
        threads.pop();
        assert_eq!((tracker.count(), tracker.are_too_many()), (MAX_ABANDONED, false));
        assert!(
            wait_for_hung_threads(real, tracker.clone(), store.clone()).now_or_never().is_none()
        );
        let fast_world = World { clock: FakeClock::stepping(POLL_INTERVAL), ..World::real() };
        wait_for_hung_threads(fast_world, tracker, store).await;
    }
}
