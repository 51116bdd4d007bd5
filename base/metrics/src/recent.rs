//! How much some counters have grown recently, so that a single report can show a rate of faults.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use crate::{
    catalog::{self, Metric},
    snapshot::Snapshot,
};

/// Each counter, the gauge of its growth, and the minutes that the gauge covers.
const WATCHED: [(&Metric, &Metric, u64); 2] = [
    (&catalog::OPERATION_ERRORS, &catalog::RECENT_OPERATION_ERRORS, 60),
    (&catalog::S3_RESPONSES, &catalog::S3_RECENT_RESPONSES, 15),
];

/// Follows the snapshots of one process.
#[derive(Default)]
pub struct Recent(BTreeMap<(&'static str, String), Series>);

#[derive(Default)]
struct Series {
    last: u64,
    /// The growth in each minute that had any.
    growth: VecDeque<(u64, u64)>,
}

impl Recent {
    /// Has seen no snapshot yet.
    #[must_use]
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Adds the gauges to `snapshot`. `now` is the time by a monotonic clock.
    pub fn add_gauges(&mut self, snapshot: &mut Snapshot, now: Duration) {
        let minute = now.as_secs() / 60;
        for (count, gauge, minutes) in WATCHED {
            let values = snapshot.numbers(count).map(|(label, it)| (label.to_owned(), it as u64));
            for (label, value) in Vec::from_iter(values) {
                let series = self.0.entry((count.name, label.clone())).or_default();
                // A reconnect may reset a counter.
                let grown = value.checked_sub(series.last).unwrap_or(value);
                series.last = value;
                series.growth.retain(|(at, _)| at + minutes > minute);
                match series.growth.back_mut() {
                    Some((at, sum)) if *at == minute => *sum += grown,
                    _ => series.growth.extend((grown > 0).then_some((minute, grown))),
                }
                snapshot.set_labeled(gauge, &label, series.growth.iter().map(|it| it.1).sum());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauge_has_the_growth_within_its_minutes() {
        let ((count, gauge, _), mut recent) = (WATCHED[0], Recent::new());
        for (minute, value, expected) in
            [(0, 2, 2), (0, 3, 3), (30, 5, 5), (60, 5, 2), (61, 1, 3), (200, 1, 0)]
        {
            let mut snapshot = Snapshot::default();
            snapshot.set_labeled(count, "a", value);
            recent.add_gauges(&mut snapshot, Duration::from_secs(60 * minute));
            assert_eq!(snapshot.number(gauge, "a"), Some(expected.into()), "{minute}");
        }
    }
}
