//! What the committer is asked for, and how it waits for that. What it then does is not known here.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::store::{HashRange, StoreError};

/// How long the committer waits for work before it looks for idle work.
const IDLE: Duration = Duration::from_millis(50);

/// Who waits for a commit.
pub(super) type Waiter = oneshot::Sender<Result<(), StoreError>>;

/// A commit that somebody waits for.
pub(super) struct Ask {
    pub(super) scope: Vec<HashRange>,
    pub(super) waiter: Waiter,
}

/// What is to be done next.
pub(super) enum Work {
    /// These, perhaps none, and whatever else is due.
    Asked(Vec<Ask>),
    Idle,
    /// The end, after a commit of everything, with the mark of a clean stop if the flag says so.
    Close(bool, Vec<Ask>),
    /// The end, at once.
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
    /// Something may be due that nobody has just asked for.
    kicked: bool,
    /// Nothing is queued any more.
    ended: bool,
    /// The end is to be orderly, and whether clean.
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

    /// Asks for a commit. After the end its waiter is dropped.
    pub(super) fn ask(&self, ask: Ask) {
        self.change(|line| line.asks.extend((!line.ended).then_some(ask)));
    }

    /// Has the committer look at what is due.
    pub(super) fn kick(&self) {
        self.change(|line| line.kicked = true);
    }

    /// Asks for [`Work::Close`], unless it is the end already.
    pub(super) fn close(&self, clean: bool, waiter: Waiter) {
        self.change(|line| {
            if !std::mem::replace(&mut line.ended, true) {
                line.close = Some(clean);
                line.asks.push(Ask { scope: vec![HashRange::ALL], waiter });
            }
        });
    }

    /// Asks for [`Work::Abort`]; all waiters are dropped.
    pub(super) fn abort(&self) {
        self.change(|line| *line = Line { ended: true, ..Line::default() });
    }

    #[cfg(test)]
    pub(super) fn has_ended(&self) -> bool {
        self.line.lock().ended
    }

    /// What there is to do, if anything.
    pub(super) fn next(&self) -> Option<Work> {
        self.line.lock().next()
    }

    /// Blocks until there is something to do.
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

    /// Blocks for so long.
    pub(super) fn pause(&self, time: Duration) {
        Condvar::new().wait_for(&mut self.line.lock(), time);
    }
}
