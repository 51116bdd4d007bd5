//! The fake clock.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::clock::{Clock, Time, Wall};

/// The wall time at [`Time::ZERO`], in seconds.
const WALL_ORIGIN: i64 = 1_700_000_000;

/// A clock that a test controls. Unless it is accelerated, its wall time moves with its monotonic
/// time.
pub struct FakeClock {
    pace: Pace,
    timers: Arc<Mutex<Timers>>,
}

/// How the time moves.
enum Pace {
    /// By this much after each reading, and through [`FakeClock::advance`].
    PerReading(Duration),
    /// Through [`FakeClock::fire_next_timer`]. A timer that is already due also waits for its turn.
    PerTimer,
    /// This many times as fast as another clock.
    Multiple(Arc<dyn Clock>, u64),
}

struct Timers {
    now: Time,
    /// Orders the timers that have the same deadline.
    sequence: u64,
    pending: BTreeMap<(Time, u64), oneshot::Sender<()>>,
}

impl Timers {
    fn advance(&mut self, by: Duration) {
        self.now = self.now + by;
        while let Some(timer) = self.pending.first_entry()
            && timer.key().0 <= self.now
        {
            // The sleep may have been dropped.
            let _ = timer.remove().send(());
        }
    }
}

impl FakeClock {
    /// A clock that moves only through [`FakeClock::advance`].
    #[must_use]
    pub fn manual(start: Time) -> Arc<Self> {
        Self::new(start, Pace::PerReading(Duration::ZERO))
    }

    /// A clock that starts at zero, and advances by `step` after each call of [`Clock::now`].
    #[must_use]
    pub fn stepping(step: Duration) -> Arc<Self> {
        Self::new(Time::ZERO, Pace::PerReading(step))
    }

    /// A clock that runs `factor` times as fast as `base`, and has its wall time.
    #[must_use]
    pub fn accelerated(base: &Arc<dyn Clock>, factor: u64) -> Arc<dyn Clock> {
        Self::new(Time::ZERO, Pace::Multiple(Arc::clone(base), factor))
    }

    /// A clock that moves through [`FakeClock::fire_next_timer`] and [`FakeClock::advance`].
    pub(super) fn per_timer(start: Time) -> Arc<Self> {
        Self::new(start, Pace::PerTimer)
    }

    fn new(start: Time, pace: Pace) -> Arc<Self> {
        let timers = Timers { now: start, sequence: 0, pending: BTreeMap::new() };
        Arc::new(Self { pace, timers: Arc::new(Mutex::new(timers)) })
    }

    /// Moves the time forward, and fires the timers that are then due.
    pub fn advance(&self, by: Duration) {
        self.timers.lock().advance(by);
    }

    /// Moves the time to the earliest timer that a task still waits for, and fires only that one.
    pub(super) fn fire_next_timer(&self) {
        let mut timers = self.timers.lock();
        while let Some(((deadline, _), timer)) = timers.pending.pop_first() {
            if timer.send(()).is_ok() {
                timers.now = timers.now.max(deadline);
                return;
            }
        }
    }
}

impl Clock for FakeClock {
    fn now(&self) -> Time {
        match &self.pace {
            Pace::PerReading(step) => {
                let mut timers = self.timers.lock();
                let now = timers.now;
                timers.advance(*step);
                now
            }
            Pace::PerTimer => self.timers.lock().now,
            Pace::Multiple(base, factor) => Time(base.now().0 * factor),
        }
    }

    fn wall(&self) -> Wall {
        if let Pace::Multiple(base, _) = &self.pace {
            return base.wall();
        }
        let now = self.timers.lock().now.as_duration();
        Wall { seconds: WALL_ORIGIN + now.as_secs().cast_signed(), nanos: now.subsec_nanos() }
    }

    fn sleep_until(&self, deadline: Time) -> BoxFuture<'static, ()> {
        if let Pace::Multiple(base, factor) = &self.pace {
            return base.sleep_until(Time(deadline.0.div_ceil(*factor)));
        }
        let fires_if_due = matches!(self.pace, Pace::PerReading(_));
        let timers = Arc::clone(&self.timers);
        Box::pin(async move {
            let (timer, fired) = oneshot::channel();
            {
                let mut timers = timers.lock();
                timers.sequence += 1;
                let key = (deadline, timers.sequence);
                timers.pending.insert(key, timer);
                if fires_if_due {
                    timers.advance(Duration::ZERO);
                }
            }
            let _ = fired.await;
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn timers_fire_at_their_deadlines() {
        let clock = FakeClock::manual(Time::ZERO + SECOND);
        assert!(clock.sleep_until(Time::ZERO).now_or_never().is_some());
        let mut sleep = clock.sleep(2 * SECOND);
        for _ in 0..2 {
            assert!((&mut sleep).now_or_never().is_none());
            clock.advance(SECOND);
        }
        assert!(sleep.now_or_never().is_some());
    }

    #[test]
    fn stepping_clock_advances_after_each_reading() {
        let clock = FakeClock::stepping(SECOND);
        assert_eq!([clock.now(), clock.now()], [Time::ZERO, Time::ZERO + SECOND]);
    }

    #[test]
    fn accelerated_clock_scales_times_and_timers() {
        let base = FakeClock::manual(Time::ZERO);
        let clock = FakeClock::accelerated(&(Arc::clone(&base) as _), 10);
        let mut sleep = clock.sleep(10 * SECOND);
        assert!((&mut sleep).now_or_never().is_none());
        base.advance(SECOND);
        assert!(sleep.now_or_never().is_some());
        assert_eq!(clock.now(), Time::ZERO + 10 * SECOND);
    }
}
