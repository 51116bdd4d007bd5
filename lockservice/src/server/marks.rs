//! Timestamped samples of the table's counters.
//!
//! The table stores no times. The leader derives the age of a waiter or a grant from these samples,
//! which start with its term.

use std::{collections::VecDeque, time::Duration};

use world::Time;

use crate::{protocol::name::Grant, table::Mark};

/// Samples in time order. Older ones are thinned out.
#[derive(Default)]
pub(crate) struct Marks(VecDeque<(Time, Mark)>);

/// Above this many samples, every second one in the older half is dropped.
const MAX_SAMPLES: usize = 4096;

impl Marks {
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(crate) fn push(&mut self, now: Time, mark: Mark) {
        if self.0.back().is_some_and(|(_, last)| *last == mark) {
            return;
        }
        self.0.push_back((now, mark));
        if self.0.len() > MAX_SAMPLES {
            let mut place = 0;
            self.0.retain(|_| {
                place += 1;
                place > MAX_SAMPLES / 2 || place % 2 == 1
            });
        }
    }

    /// The last sample taken at or before `time`.
    pub(crate) fn at(&self, time: Time) -> Option<Mark> {
        let after = self.0.partition_point(|(when, _)| *when <= time);
        self.0.get(after.checked_sub(1)?).map(|(_, mark)| *mark)
    }

    /// A lower bound of how long the waiter at `position` has waited.
    pub(crate) fn waited(&self, place: u64, now: Time) -> Duration {
        self.age(now, |mark| mark.waiter <= place)
    }

    /// A lower bound of the age of `grant`.
    pub(crate) fn held(&self, grant: Grant, now: Time) -> Duration {
        self.age(now, |mark| mark.newest < grant)
    }

    fn age(&self, now: Time, before: impl Fn(&Mark) -> bool) -> Duration {
        let first = self.0.partition_point(|(_, mark)| before(mark));
        self.0.get(first).map(|(when, _)| now.since(*when)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use world::Time;

    use super::{MAX_SAMPLES, Marks};
    use crate::{protocol::name::Grant, table::Mark};

    fn second(number: u64) -> Time {
        Time(number * 1_000_000_000)
    }

    fn mark(waiter: u64, newest: u64) -> Mark {
        Mark { waiter, newest: Grant(newest) }
    }

    #[test]
    fn age_counts_from_first_matching_sample() {
        let mut marks = Marks::default();
        marks.push(second(1), mark(0, 0));
        marks.push(second(2), mark(5, 1));
        marks.push(second(3), mark(5, 1));
        marks.push(second(4), mark(6, 9));
        assert_eq!(marks.waited(4, second(10)), Duration::from_secs(8));
        assert_eq!(marks.waited(5, second(10)), Duration::from_secs(6));
        assert_eq!(marks.waited(6, second(10)), Duration::ZERO, "newer than every sample");
        assert_eq!(marks.held(Grant(2), second(10)), Duration::from_secs(6));
        assert_eq!(marks.at(second(3)), Some(mark(5, 1)));
        assert_eq!(marks.at(Time::ZERO), None, "no samples precede the term");
    }

    #[test]
    fn thinning_keeps_first_and_last_sample() {
        let mut marks = Marks::default();
        for number in 0..50_000 {
            marks.push(second(number), mark(number, 0));
        }
        assert!(marks.0.len() <= MAX_SAMPLES);
        assert_eq!(marks.at(second(0)), Some(mark(0, 0)));
        assert_eq!(marks.at(second(60_000)), Some(mark(49_999, 0)));
    }
}
