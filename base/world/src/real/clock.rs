//! The real clock: `CLOCK_BOOTTIME`, so that leases expire during suspend, with tokio's timers.

use std::time::Duration;

use futures_util::future::BoxFuture;
use rustix::time::{ClockId, clock_gettime};

use crate::clock::{Clock, Time, Wall};

/// Tokio's timers stop during suspend. Long sleeps recheck the clock at this interval, which bounds
/// how late they complete after a resume.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A sleep of at least this length is treated as infinite.
const MAX_SLEEP: Duration = Duration::from_secs(365 * 24 * 3600);

pub(crate) struct RealClock;

#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl Clock for RealClock {
    fn now(&self) -> Time {
        let now = clock_gettime(ClockId::Boottime);
        Time(now.tv_sec.unsigned_abs() * 1_000_000_000 + now.tv_nsec.unsigned_abs())
    }

    fn wall(&self) -> Wall {
        let now = clock_gettime(ClockId::Realtime);
        Wall { seconds: now.tv_sec, nanos: u32::try_from(now.tv_nsec).unwrap_or(0) }
    }

    fn sleep_until(&self, deadline: Time) -> BoxFuture<'static, ()> {
        let remaining = deadline.since(self.now());
        if remaining <= RECHECK_INTERVAL || remaining >= MAX_SLEEP {
            return Box::pin(tokio::time::sleep(remaining.min(MAX_SLEEP)));
        }
        Box::pin(async move {
            loop {
                let remaining = deadline.since(Self.now());
                if remaining.is_zero() {
                    return;
                }
                tokio::time::sleep(remaining.min(RECHECK_INTERVAL)).await;
            }
        })
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.sleep_until(self.now() + duration)
    }
}
