//! Limits how often a cluster publishes snapshots for read replicas, over all volumes.
//!
//! A publication takes three of the catalog's 2^32 revisions. At this rate they last eleven years.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use world::Time;

/// The least average time between two publications.
const MIN_SPACING: Duration = Duration::from_millis(250);
/// The publications may be ahead of that average by this much.
const MAX_BURST: Duration = Duration::from_secs(10);

/// When the publications so far would have ended at the limit, in nanoseconds. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct PublicationRate(Arc<AtomicU64>);

impl PublicationRate {
    /// Reserves a publication, and returns the time from which it may start. Callers take turns.
    pub(crate) fn reserve(&self, now: Time) -> Time {
        let next = |end| Some((now.max(Time(end)) + MIN_SPACING).0);
        let (Ok(end) | Err(end)) = self.0.try_update(Relaxed, Relaxed, next);
        now + Time(end).since(now).saturating_sub(MAX_BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_last_ten_years_at_the_limit() {
        let (rate, start) = (PublicationRate::default(), Time::ZERO + Duration::from_secs(100));
        let starts: Vec<Time> = (0..14_400).map(|_| rate.reserve(start)).collect();
        assert_eq!(starts[40], start, "a burst is not delayed");
        let hour = starts[14_399].since(start).as_secs_f64();
        let revisions = 3.0 * 14_400.0 / hour * 10.0 * 365.25 * 86_400.0;
        assert!(revisions < f64::from(u32::MAX - (1 << 27)), "{revisions}");

        let later = start + Duration::from_secs(7200);
        assert_eq!(rate.reserve(later), later);
    }
}
