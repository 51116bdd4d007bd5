//! Decides whether an event-loop thread busy-polls while a lone small read waits for the disk.
//!
//! A program that reads one page after another sends its next request as soon as the read is
//! answered. A thread that polls until then need not be woken, and neither does its idle CPU. That
//! pays only if the disk is fast and the CPU has no other work.

use std::time::Duration;

use parking_lot::Mutex;
use world::{Clock, Time};

/// How long to poll: the time for a read from a nearby server, and for the next request.
const SPIN_TIME: Duration = Duration::from_micros(400);
/// After this many failed spins in a row, only one read in [`PROBE_INTERVAL`] spins.
const MAX_FAILURES: u32 = 4;
const PROBE_INTERVAL: u32 = 32;
/// A thread that yields its CPU to a busy program delays the next request. Spinning then stops for
/// this multiple of the delay, up to [`MAX_SUSPENSION`].
const SUSPENSION_FACTOR: u32 = 32;
const MAX_SUSPENSION: Duration = Duration::from_secs(1);

/// The history of the spins of one mount.
#[derive(Default)]
pub(crate) struct ReadSpin(Mutex<History>);

#[derive(Default)]
struct History {
    /// The reads since the last successful spin.
    failures: u32,
    suspended_until: Time,
}

impl History {
    fn admit(&mut self, now: Time) -> bool {
        if now < self.suspended_until {
            return false;
        }
        let failures = self.failures;
        self.failures = failures.wrapping_add(1);
        failures < MAX_FAILURES || failures.is_multiple_of(PROBE_INTERVAL)
    }
}

impl ReadSpin {
    /// Polls until `has_request`, if that is likely to pay. Returns whether a request arrived.
    pub(crate) fn spin(&self, clock: &dyn Clock, mut has_request: impl FnMut() -> bool) -> bool {
        let start = clock.now();
        if !self.0.lock().admit(start) {
            return false;
        }
        let mut now = start;
        while now.since(start) < SPIN_TIME {
            if has_request() {
                self.0.lock().failures = 0;
                return true;
            }
            std::thread::yield_now();
            let before = std::mem::replace(&mut now, clock.now());
            let delay = now.since(before);
            if delay > SPIN_TIME {
                self.0.lock().suspended_until =
                    now + (delay * SUSPENSION_FACTOR).min(MAX_SUSPENSION);
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use futures_util::future::BoxFuture;
    use world::Wall;

    use super::*;

    /// A clock that counts microseconds, and that only the test advances.
    #[derive(Default)]
    struct Microseconds(AtomicU64);

    impl Clock for Microseconds {
        fn now(&self) -> Time {
            Time(self.0.load(Relaxed) * 1000)
        }

        fn wall(&self) -> Wall {
            Wall::default()
        }

        fn sleep_until(&self, _: Time) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
    }

    /// Returns the number of polls of a spin in which each takes `step` microseconds, and the
    /// request arrives at poll `ready_at`.
    fn polls(spin: &ReadSpin, clock: &Microseconds, step: u64, ready_at: u32) -> u32 {
        let mut count = 0;
        spin.spin(clock, || {
            clock.0.fetch_add(step, Relaxed);
            count += 1;
            count == ready_at
        });
        count
    }

    #[test]
    fn slow_disk_is_only_probed() {
        let (spin, clock) = (ReadSpin::default(), Microseconds::default());
        let spins = (0..PROBE_INTERVAL).filter(|_| polls(&spin, &clock, 100, u32::MAX) > 0);
        assert_eq!(spins.count(), MAX_FAILURES as usize);
        assert_eq!([polls(&spin, &clock, 100, 2), polls(&spin, &clock, 100, 2)], [2, 2]);
    }

    #[test]
    fn busy_cpu_suspends_spinning() {
        let (spin, clock) = (ReadSpin::default(), Microseconds::default());
        assert_eq!([polls(&spin, &clock, 3000, 2), polls(&spin, &clock, 10, 2)], [1, 0]);
        clock.0.fetch_add(3000 * u64::from(SUSPENSION_FACTOR), Relaxed);
        assert_eq!(polls(&spin, &clock, 10, 2), 2);
    }
}
