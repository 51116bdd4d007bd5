//! Bounds the bytes of writes that the daemon has read from the kernel and not yet answered.
//!
//! With asynchronous I/O, a program can submit any number of writes, and the daemon would copy them
//! all. So beyond a limit, the event-loop threads wait before they take more. The kernel has one queue,
//! so all other requests wait too. The threads therefore go on if the earlier writes make no progress
//! for long, or if something that must not be late waits for the queue.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::{Condvar, Mutex, MutexGuard};
use world::{Time, World};

/// Longer than a failover or the recovery of a dead mount, so that neither lifts the bound.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// A notification that takes this long may be waiting for a request in the queue.
const URGENT_AFTER: Duration = Duration::from_millis(20);
/// The time in which the threads empty the queue once they no longer wait.
const CATCH_UP_TIME: Duration = Duration::from_secs(2);

/// The unanswered writes of one mount.
pub(crate) struct WriteBacklog {
    world: World,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    bytes: u64,
    limit: Option<u64>,
    /// The file system's latest count of progress.
    progress: u64,
    /// When that count last changed, or a write began within the limit.
    advanced: Time,
    /// When each [`Urgency`] began, by its number.
    urgencies: BTreeMap<u64, Time>,
    next_urgency: u64,
    last_wait: Option<Time>,
    is_closed: bool,
}

impl State {
    fn is_full(&self) -> bool {
        self.limit.is_some_and(|limit| self.bytes >= limit)
    }

    /// Whether a thread waits for a full backlog.
    fn must_wait(&mut self, progress: u64, now: Time) -> bool {
        if std::mem::replace(&mut self.progress, progress) != progress {
            self.advanced = now;
        }
        let is_urgent =
            self.urgencies.values().next().is_some_and(|it| now.since(*it) >= URGENT_AFTER);
        self.is_full() && !is_urgent && now.since(self.advanced) < STALL_TIMEOUT
    }
}

/// Counts a write until it is dropped.
pub(crate) struct CountedWrite {
    backlog: Arc<WriteBacklog>,
    bytes: u64,
}

/// Work that may depend on a request in the kernel's queue. It ends when this is dropped.
pub struct Urgency {
    backlog: Arc<WriteBacklog>,
    number: u64,
}

impl WriteBacklog {
    pub(crate) fn new(world: &World) -> Arc<Self> {
        Arc::new(Self { world: world.clone(), state: Mutex::default(), changed: Condvar::new() })
    }

    pub(crate) fn set_limit(&self, bytes: u64) {
        self.state.lock().limit = Some(bytes);
    }

    /// Makes the writes fail that wait here, now or later.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }

    /// Blocks until a write of `bytes` may be taken, or returns `None` if it must fail. `progress` is
    /// [`crate::FileSystem::progress`].
    pub(crate) fn admit(
        self: &Arc<Self>,
        bytes: u64,
        progress: impl Fn() -> u64,
    ) -> Option<CountedWrite> {
        let mut state = self.state.lock();
        while state.is_full() {
            if state.is_closed {
                return None;
            }
            let (progress, now) =
                (MutexGuard::unlocked(&mut state, &progress), self.world.clock.now());
            if !state.must_wait(progress, now) {
                break;
            }
            state.last_wait = Some(now);
            self.changed.wait_for(&mut state, URGENT_AFTER);
        }
        if !state.is_full() {
            state.advanced = self.world.clock.now();
        }
        state.bytes += bytes;
        Some(CountedWrite { backlog: Arc::clone(self), bytes })
    }

    pub(crate) fn begin_urgency(self: &Arc<Self>) -> Urgency {
        let mut state = self.state.lock();
        let number = state.next_urgency;
        state.next_urgency += 1;
        state.urgencies.insert(number, self.world.clock.now());
        Urgency { backlog: Arc::clone(self), number }
    }

    /// Whether the kernel's queue may hold requests that were sent long ago.
    pub(crate) fn delays_requests(&self) -> bool {
        self.state
            .lock()
            .last_wait
            .is_some_and(|it| self.world.clock.now().since(it) < CATCH_UP_TIME)
    }
}

impl Drop for CountedWrite {
    fn drop(&mut self) {
        let mut state = self.backlog.state.lock();
        state.bytes -= self.bytes;
        self.backlog.changed.notify_all();
    }
}

impl Drop for Urgency {
    fn drop(&mut self) {
        self.backlog.state.lock().urgencies.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closing_fails_only_the_writes_that_would_wait() {
        world::testing::simulate(|world| async move {
            let backlog = WriteBacklog::new(&world);
            backlog.set_limit(100);
            backlog.close();
            let first = backlog.admit(100, || 0);
            assert!(first.is_some() && backlog.admit(1, || 0).is_none());
        });
    }

    #[test]
    fn threads_wait_only_while_that_is_harmless() {
        let at = |millis| Time::ZERO + Duration::from_millis(millis);
        // The unanswered bytes, the progress since time 0, the start of an urgency, and the time.
        for (bytes, progress, urgency, now, must_wait) in [
            (99, 0, None, 100, false),
            (100, 0, None, 100, true),
            (100, 0, None, 40_000, true),
            (100, 0, None, 61_000, false),
            (100, 1, None, 61_000, true),
            (100, 0, Some(95), 100, true),
            (100, 0, Some(50), 100, false),
        ] {
            let urgencies = urgency.map(|began| (0, at(began))).into_iter().collect();
            let mut state = State { bytes, limit: Some(100), urgencies, ..State::default() };
            assert_eq!(
                state.must_wait(progress, at(now)),
                must_wait,
                "{bytes}, {urgency:?}, {now}"
            );
        }
    }
}
