//! The committer's work queue.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::store::{HashRange, StoreError};

/// How long the committer waits for work before an idle tick.
const IDLE_TICK: Duration = Duration::from_millis(50);

/// Receives the result of a commit.
pub(super) type Waiter = oneshot::Sender<Result<(), StoreError>>;

/// A requested commit.
pub(super) struct CommitRequest {
    pub(super) scope: Vec<HashRange>,
    pub(super) waiter: Waiter,
}

/// The committer's next task.
pub(super) enum Work {
    /// Serve these requests, which may be empty, and any background work that is due.
    Commit(Vec<CommitRequest>),
    Idle,
    /// Commit everything and stop. If the flag is set, write the clean-stop marker.
    Close(bool, Vec<CommitRequest>),
    /// Stop immediately.
    Abort,
}

#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<QueueState>,
    wake: Condvar,
}

#[derive(Default)]
struct QueueState {
    requests: Vec<CommitRequest>,
    /// Background work may be due.
    kicked: bool,
    /// The queue accepts no more requests.
    ended: bool,
    /// An orderly close was requested, and whether it is clean.
    close: Option<bool>,
}

impl QueueState {
    fn next(&mut self) -> Option<Work> {
        let requests = std::mem::take(&mut self.requests);
        if self.ended {
            return Some(
                self.close.take().map_or(Work::Abort, |clean| Work::Close(clean, requests)),
            );
        }
        (std::mem::take(&mut self.kicked) || !requests.is_empty()).then_some(Work::Commit(requests))
    }
}

impl Queue {
    fn change(&self, change: impl FnOnce(&mut QueueState)) {
        change(&mut self.state.lock());
        self.wake.notify_one();
    }

    /// Queues a commit. If the queue has ended, the waiter is dropped.
    pub(super) fn request(&self, request: CommitRequest) {
        self.change(|state| state.requests.extend((!state.ended).then_some(request)));
    }

    /// Wakes the committer to check for background work.
    pub(super) fn kick(&self) {
        self.change(|state| state.kicked = true);
    }

    /// Queues [`Work::Close`], unless the queue has ended.
    pub(super) fn close(&self, clean: bool, waiter: Waiter) {
        self.change(|state| {
            if !std::mem::replace(&mut state.ended, true) {
                state.close = Some(clean);
                state.requests.push(CommitRequest { scope: vec![HashRange::ALL], waiter });
            }
        });
    }

    /// Queues [`Work::Abort`] and drops all waiters.
    pub(super) fn abort(&self) {
        self.change(|state| *state = QueueState { ended: true, ..QueueState::default() });
    }

    #[cfg(test)]
    pub(super) fn has_ended(&self) -> bool {
        self.state.lock().ended
    }

    /// The pending work, if any.
    pub(super) fn next(&self) -> Option<Work> {
        self.state.lock().next()
    }

    /// Blocks until there is work or an idle tick.
    pub(super) fn wait(&self) -> Work {
        let mut state = self.state.lock();
        loop {
            if let Some(work) = state.next() {
                return work;
            }
            if self.wake.wait_for(&mut state, IDLE_TICK).timed_out() {
                return Work::Idle;
            }
        }
    }

    /// Blocks the thread for `time`.
    pub(super) fn pause(&self, time: Duration) {
        Condvar::new().wait_for(&mut self.state.lock(), time);
    }
}
