//! Detects a client that sends or receives too slowly.

use std::{
    io,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use world::{Clock, Time};

/// What a client must transfer within each timeout.
const MIN_BYTES: usize = 64 << 10;

/// The progress of one direction of a transfer. Only time spent waiting for the client counts.
pub(super) struct Pace {
    clock: Arc<dyn Clock>,
    timeout: Duration,
    /// The bytes and the waiting time since the client last completed [`MIN_BYTES`].
    bytes: usize,
    waited: Duration,
    /// The start and the timer of the current wait.
    wait: Option<(Time, BoxFuture<'static, ()>)>,
}

impl Pace {
    pub(super) fn new(clock: Arc<dyn Clock>, timeout: Duration) -> Self {
        Self { clock, timeout, bytes: 0, waited: Duration::ZERO, wait: None }
    }

    /// Records a transfer, which ends the current wait.
    pub(super) fn advance(&mut self, bytes: usize) {
        if let Some((since, _)) = self.wait.take() {
            self.waited += self.clock.now().since(since);
        }
        self.bytes += bytes;
        if self.bytes >= MIN_BYTES {
            (self.bytes, self.waited) = (0, Duration::ZERO);
        }
    }

    /// Call this while the client is not ready. Returns an error once its time is used up.
    pub(super) fn poll_timeout(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        let left = self.timeout.saturating_sub(self.waited);
        let (_, timer) =
            self.wait.get_or_insert_with(|| (self.clock.now(), self.clock.sleep(left)));
        ready!(timer.poll_unpin(context));
        (self.wait, self.waited) = (None, self.timeout);
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "the client is too slow"))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use world::testing::FakeClock;

    use super::*;

    /// The number of transfers of `bytes`, one in four seconds, that a timeout of ten seconds allows.
    fn transfers_until_timeout(bytes: usize) -> Option<usize> {
        let clock = FakeClock::manual(Time::ZERO);
        let mut pace = Pace::new(clock.clone(), Duration::from_secs(10));
        let mut context = Context::from_waker(Waker::noop());
        (0..100).position(|_| {
            // Time in which the server is busy does not count.
            clock.advance(Duration::from_secs(60));
            assert!(pace.poll_timeout(&mut context).is_pending());
            clock.advance(Duration::from_secs(4));
            let has_timed_out = pace.poll_timeout(&mut context).is_ready();
            pace.advance(bytes);
            has_timed_out
        })
    }

    #[test]
    fn single_bytes_do_not_keep_a_transfer_alive() {
        assert_eq!(transfers_until_timeout(1), Some(2));
        assert_eq!(transfers_until_timeout(MIN_BYTES / 2), None);
    }
}
