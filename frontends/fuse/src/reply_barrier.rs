//! Orders replies before invalidations.
//!
//! A reply that was computed before a lock was released must not reach the kernel after the
//! invalidation for that lock, or the kernel would cache stale data. Each poll of an operation,
//! together with sending its reply, therefore holds a [`ReplyGuard`]. An invalidation first waits
//! for the guards that existed when it started, like an RCU grace period.
//!
//! Two other layers also track requests in flight, each for a fact that only it can see. The
//! revocation gate in `fs` records which reads and writes used a lock while it was being revoked.
//! `mount` records which page ranges the kernel keeps locked for pending requests. Neither covers
//! the gap between an operation's return and the write of its reply, which exists only in this
//! crate.

use parking_lot::{Condvar, Mutex};

/// Lets an invalidation wait for the replies that are being computed or sent.
#[derive(Default)]
pub(crate) struct ReplyBarrier {
    state: Mutex<State>,
    drained: Condvar,
    /// Serializes waiters, so that only one flips the phase at a time.
    waiter: Mutex<()>,
}

#[derive(Default)]
struct State {
    /// The index into `active` that new guards use.
    phase: usize,
    /// The number of live guards in each phase.
    active: [u64; 2],
}

/// Held during one poll and its reply.
pub(crate) struct ReplyGuard<'a> {
    barrier: &'a ReplyBarrier,
    phase: usize,
}

impl ReplyBarrier {
    pub(crate) fn enter(&self) -> ReplyGuard<'_> {
        let mut state = self.state.lock();
        let phase = state.phase;
        state.active[phase] += 1;
        ReplyGuard { barrier: self, phase }
    }

    /// Blocks until all guards that exist now are dropped. A guard spans one poll and one reply,
    /// neither of which waits, so no timeout is needed.
    pub(crate) fn wait(&self) {
        let _waiter = self.waiter.lock();
        let mut state = self.state.lock();
        let before = state.phase;
        if state.active == [0, 0] {
            return;
        }
        state.phase = 1 - before;
        while state.active[before] > 0 {
            self.drained.wait(&mut state);
        }
    }
}

impl Drop for ReplyGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.barrier.state.lock();
        state.active[self.phase] -= 1;
        if state.active[self.phase] == 0 && state.phase != self.phase {
            self.barrier.drained.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    };

    use super::ReplyBarrier;

    #[test]
    fn waits_only_for_earlier_guards() {
        let barrier = Arc::new(ReplyBarrier::default());
        let drained = Arc::new(AtomicBool::new(false));
        let early = barrier.enter();
        std::thread::scope(|scope| {
            let waiter = {
                let (barrier, drained) = (barrier.clone(), drained.clone());
                scope.spawn(move || {
                    barrier.wait();
                    assert!(
                        drained.load(Ordering::SeqCst),
                        "returned while an earlier guard was alive"
                    );
                })
            };
            // The wait has started once new guards get the other phase.
            let late = loop {
                let guard = barrier.enter();
                if guard.phase != early.phase {
                    break guard;
                }
                std::thread::yield_now();
            };
            drained.store(true, Ordering::SeqCst);
            drop(early);
            waiter.join().expect("the wait ends while a later guard is alive");
            drop(late);
        });
    }

    #[test]
    fn returns_at_once_without_guards() {
        let barrier = ReplyBarrier::default();
        drop(barrier.enter());
        barrier.wait();
        assert_eq!(barrier.enter().phase, 0, "a wait without guards changed the phase");
    }
}
