//! Stops the event-loop threads from reading requests.
//!
//! fuser has no call for that, so each thread waits inside the handler of its last request. A thread
//! that sleeps in `read` must first be sent a request. Once all threads wait, every request that has
//! left the kernel's queue has been started.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

/// A request for this extended attribute only wakes a thread. The kernel checks no permission for it.
pub(crate) const WAKE_ATTRIBUTE: &str = "system.fuse.wake";

/// How long a thread that has replied may take to pause before another request is sent.
const WAKE_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(crate) struct ReaderPause {
    /// Changed only under the mutex.
    is_requested: AtomicBool,
    /// The number of threads that wait.
    paused: Mutex<usize>,
    changed: Condvar,
}

impl ReaderPause {
    pub(crate) fn is_requested(&self) -> bool {
        self.is_requested.load(Ordering::SeqCst)
    }

    pub(crate) fn set(&self, is_requested: bool) {
        let _paused = self.paused.lock();
        self.is_requested.store(is_requested, Ordering::SeqCst);
        self.changed.notify_all();
    }

    /// Called by an event-loop thread after each request. Blocks during a pause.
    pub(crate) fn wait_if_requested(&self) {
        if self.is_requested() {
            let mut paused = self.paused.lock();
            *paused += 1;
            self.changed.notify_all();
            self.changed.wait_while(&mut paused, |_| self.is_requested());
            *paused -= 1;
        }
    }

    /// Whether all `threads` wait, and will until the pause ends.
    pub(crate) fn is_complete(&self, threads: usize) -> bool {
        let paused = self.paused.lock();
        self.is_requested() && *paused == threads
    }

    /// Calls `send_request` until all `threads` wait or the pause ends. The last request may stay in
    /// the queue, so this can block until somebody reads again.
    pub(crate) fn wake_all(&self, threads: usize, send_request: impl Fn()) {
        let mut paused = self.paused.lock();
        while self.is_requested() && *paused < threads {
            let before = *paused;
            parking_lot::MutexGuard::unlocked(&mut paused, &send_request);
            self.changed.wait_while_for(&mut paused, |now| *now == before, WAKE_INTERVAL);
        }
    }
}
