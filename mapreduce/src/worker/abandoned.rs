//! Threads of functions that nobody waits for any more, because they did not return in time: a thread cannot be ended from
//! outside. Each has its memory until it returns or the process ends, so they are counted. What the functions are is
//! not known here.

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

/// A function that nobody waits for may still return by itself within such a time.
pub(crate) const GRACE: Duration = Duration::from_secs(30);
/// How often it is looked how many there are.
const LOOK: Duration = Duration::from_secs(1);
/// Threads that a worker may leave behind, if it has not more slots.
const MOST: usize = 4;
/// Instead of the time since when nobody waits: somebody does.
const AWAITED: u64 = u64::MAX;
/// The same: it has had its time.
const GIVEN_UP: u64 = u64::MAX - 1;

/// The threads of a worker's functions, also those that are waited for.
pub(crate) struct Left {
    world: World,
    most: usize,
    threads: Mutex<Vec<Weak<AtomicU64>>>,
}

/// Held by a thread as long as it runs.
pub(crate) struct Thread {
    _since: Arc<AtomicU64>,
}

/// Held by whoever waits for it.
pub(crate) struct Waits {
    world: World,
    since: Arc<AtomicU64>,
}

impl Left {
    pub(crate) fn new(world: &World, slots: u32) -> Arc<Self> {
        let (most, threads) = (MOST.max(slots as usize), Mutex::default());
        Arc::new(Self { world: world.clone(), most, threads })
    }

    /// For a thread that is about to start.
    pub(crate) fn begin(&self) -> (Thread, Waits) {
        let since = Arc::new(AtomicU64::new(AWAITED));
        let mut threads = self.threads.lock();
        threads.retain(|thread| thread.strong_count() > 0);
        threads.push(Arc::downgrade(&since));
        (Thread { _since: since.clone() }, Waits { world: self.world.clone(), since })
    }

    /// Threads that were left behind and will hardly return.
    pub(crate) fn count(&self) -> usize {
        let now = self.world.clock.now();
        let threads = self.threads.lock();
        let since = threads.iter().filter_map(Weak::upgrade).map(|one| one.load(Ordering::Relaxed));
        let is_left = |since: &u64| match *since {
            AWAITED => false,
            GIVEN_UP => true,
            since => now.since(Time(since)) >= GRACE,
        };
        since.filter(is_left).count()
    }

    /// Whether there are so many that their process should end.
    pub(crate) fn are_too_many(&self) -> bool {
        self.count() > self.most
    }
}

/// Ready when there are too many, or any while no job has needed the worker for a while: then it costs nothing to start anew.
pub(crate) async fn clogged(world: World, left: Arc<Left>, store: Arc<Store>) {
    let mut needed = world.clock.now();
    while !left.are_too_many() {
        let now = world.clock.now();
        if !store.is_idle() {
            needed = now;
        } else if now.since(needed) >= GRACE && left.count() > 0 {
            return;
        }
        world.clock.sleep_until(now + LOOK).await;
    }
}

impl Waits {
    /// It had its time, and more will not help.
    pub(crate) fn give_up(self) {
        self.since.store(GIVEN_UP, Ordering::Relaxed);
    }
}

impl Drop for Waits {
    fn drop(&mut self) {
        if self.since.load(Ordering::Relaxed) == AWAITED {
            self.since.store(self.world.clock.now().0, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicU64, Ordering},
        },
        time::Duration,
    };

    use futures_util::future::{BoxFuture, FutureExt as _, ready};
    use world::{Clock, Time, Wall, World};

    use super::{Left, MOST, clogged};
    use crate::worker::store::Store;

    /// A second passes whenever somebody looks.
    #[derive(Default)]
    struct Hasty(AtomicU64);

    impl Clock for Hasty {
        fn now(&self) -> Time {
            Time::ZERO + Duration::from_secs(self.0.fetch_add(1, Ordering::Relaxed))
        }

        fn wall(&self) -> Wall {
            Wall::default()
        }

        fn sleep_until(&self, _: Time) -> BoxFuture<'static, ()> {
            ready(()).boxed()
        }
    }

    #[tokio::test]
    async fn a_worker_ends_for_too_many_functions_that_never_return_or_for_one_when_it_is_idle() {
        let dir = tempfile::tempdir().unwrap();
        let real = World::real();
        let store = Arc::new(Store::open(&real, dir.path()).unwrap());
        let left = Left::new(&real, 1);
        let mut threads: Vec<_> = (0..=MOST)
            .map(|_| {
                let (thread, waits) = left.begin();
                waits.give_up();
                thread
            })
            .collect();
        let (_awaited, _waits) = left.begin();
        assert!(clogged(real.clone(), left.clone(), store.clone()).now_or_never().is_some());
        // One returns after all.
        threads.pop();
        assert_eq!((left.count(), left.are_too_many()), (MOST, false));
        assert!(clogged(real, left.clone(), store.clone()).now_or_never().is_none());
        let hasty = World { clock: Arc::new(Hasty::default()), ..World::real() };
        clogged(hasty, left, store).await;
    }
}
