//! The committer's work queue.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::store::{HashRange, StoreError};

/// How long the committer waits for work before an idle tick.
const IDLE: Duration = Duration::from_millis(50);

/// Receives the result of a commit.
pub(super) type Waiter = oneshot::Sender<Result<(), StoreError>>;

/// A requested commit.
pub(super) struct Ask {
    pub(super) scope: Vec<HashRange>,
    pub(super) waiter: Waiter,
}

/// The committer's next task.
pub(super) enum Work {
    /// Serve these requests, which may be empty, and any background work that is due.
    Asked(Vec<Ask>),
    Idle,
    /// Commit everything and stop. If the flag is set, write the clean-stop marker.
    Close(bool, Vec<Ask>),
    /// Stop immediately.
    Abort,
}

#[derive(Default)]
pub(super) struct Queue {
    line: Mutex<Line>,
    wake: Condvar,
}

#[derive(Default)]
struct Line {
    asks: Vec<Ask>,
    /// Background work may be due.
    kicked: bool,
    /// The queue accepts no more requests.
    ended: bool,
    /// An orderly close was requested, and whether it is clean.
    close: Option<bool>,
}

impl Line {
    fn next(&mut self) -> Option<Work> {
        let asks = std::mem::take(&mut self.asks);
        if self.ended {
            return Some(self.close.take().map_or(Work::Abort, |clean| Work::Close(clean, asks)));
        }
        (std::mem::take(&mut self.kicked) || !asks.is_empty()).then_some(Work::Asked(asks))
    }
}

impl Queue {
    fn change(&self, change: impl FnOnce(&mut Line)) {
        change(&mut self.line.lock());
        self.wake.notify_one();
    }

    /// Queues a commit. If the queue has ended, the waiter is dropped.
    pub(super) fn ask(&self, ask: Ask) {
        self.change(|line| line.asks.extend((!line.ended).then_some(ask)));
    }

    /// Wakes the committer to check for background work.
    pub(super) fn kick(&self) {
        self.change(|line| line.kicked = true);
    }

    /// Queues [`Work::Close`], unless the queue has ended.
    pub(super) fn close(&self, clean: bool, waiter: Waiter) {
        self.change(|line| {
            if !std::mem::replace(&mut line.ended, true) {
                line.close = Some(clean);
                line.asks.push(Ask { scope: vec![HashRange::ALL], waiter });
            }
        });
    }

    /// Queues [`Work::Abort`] and drops all waiters.
    pub(super) fn abort(&self) {
        self.change(|line| *line = Line { ended: true, ..Line::default() });
    }

    #[cfg(test)]
    pub(super) fn has_ended(&self) -> bool {
        self.line.lock().ended
    }

    /// The pending work, if any.
    pub(super) fn next(&self) -> Option<Work> {
        self.line.lock().next()
    }

    /// Blocks until there is work or an idle tick.
    pub(super) fn wait(&self) -> Work {
        let mut line = self.line.lock();
        loop {
            if let Some(work) = line.next() {
                return work;
            }
            if self.wake.wait_for(&mut line, IDLE).timed_out() {
                return Work::Idle;
            }
        }
    }

    /// Blocks the thread for `time`.
    pub(super) fn pause(&self, time: Duration) {
        Condvar::new().wait_for(&mut self.line.lock(), time);
    }
}
