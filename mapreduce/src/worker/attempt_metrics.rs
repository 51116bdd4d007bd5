//! The metrics of a worker's map attempts or reduce attempts.

use std::time::Duration;

use metrics::{Counter, Histogram, Snapshot, catalog};

#[derive(Default)]
pub(super) struct AttemptMetrics {
    durations: Histogram,
    failures: Counter,
}

impl AttemptMetrics {
    pub(super) fn record(&self, took: Duration, succeeded: bool) {
        self.durations.record(took);
        self.failures.add(u64::from(!succeeded));
    }

    pub(super) fn collect(&self, kind: &str, into: &mut Snapshot) {
        into.set_histogram(&catalog::TASK_DURATION, kind, &self.durations);
        into.set_labeled(&catalog::TASK_FAILURES, kind, self.failures.get());
    }
}
