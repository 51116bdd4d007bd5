//! Measures for how long a connection has been moving bytes, so that a call can tell a slow link from
//! a silent server.

use std::{pin::pin, sync::Arc, time::Duration};

use parking_lot::Mutex;
use world::{Clock, Elapsed, Time, World};

/// Fewer bytes are no sign of life: TLS buffers that many for a peer that reads nothing.
pub(super) const MIN_PROGRESS_BYTES: u64 = 16 << 10;

/// The progress of one connection, in both directions.
pub(crate) struct Progress {
    clock: Arc<dyn Clock>,
    moved: Mutex<Moved>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Moved {
    /// The sum of the waits that have ended with progress.
    time: Duration,
    /// The end of the last one.
    until: Time,
    /// The payload bytes that such waits have received.
    pub(super) bytes: u64,
}

impl Progress {
    pub(super) fn new(world: &World) -> Arc<Self> {
        Arc::new(Self { clock: Arc::clone(&world.clock), moved: Mutex::default() })
    }

    pub(super) fn now(&self) -> Time {
        self.clock.now()
    }

    pub(super) fn moved(&self) -> Moved {
        *self.moved.lock()
    }

    /// Records that a wait which began at `since` has ended with progress.
    pub(super) fn record(&self, since: Time, received_bytes: usize) {
        let (now, moved) = (self.now(), &mut *self.moved.lock());
        moved.time += now.since(since.max(moved.until));
        moved.until = moved.until.max(now);
        moved.bytes += received_bytes as u64;
    }

    /// As [`World::until`], but the time in which the connection makes progress does not count.
    pub(super) async fn wait<F: Future>(
        &self,
        world: &World,
        mut deadline: Time,
        work: F,
    ) -> Result<F::Output, Elapsed> {
        let (timeout, mut counted) = (deadline.since(self.now()), self.moved().time);
        let mut work = pin!(work);
        loop {
            if let Ok(output) = world.until(deadline, &mut work).await {
                return Ok(output);
            }
            let Moved { time, until, .. } = self.moved();
            deadline = (deadline + (time - counted)).min(until + timeout);
            counted = time;
            if deadline <= self.now() {
                return Err(Elapsed);
            }
        }
    }
}
