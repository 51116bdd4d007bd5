//! Rates and latencies, computed from two reports of one role.

use metrics::{
    Distribution,
    catalog::{self, Metric},
};
use serde::Serialize;

use crate::report::{Report, Role};

/// What a role did between two reports. Latencies are estimated from histogram buckets.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Load {
    /// File operations of a mount, requests of a server, or task attempts of a worker.
    pub operations_per_second: f64,
    /// The rate of reads.
    pub read_bytes_per_second: f64,
    /// The rate of writes.
    pub write_bytes_per_second: f64,
    /// The median latency of the operations.
    pub p50_seconds: Option<f64>,
    /// The 99th percentile of their latency.
    pub p99_seconds: Option<f64>,
    /// The mean time of a disk sync, or of a client's journal commit.
    pub sync_seconds: Option<f64>,
    /// The share of a client's transactions that needed no read from the block servers.
    pub cache_hit_ratio: Option<f64>,
    /// What a client's operations waited for longest, and the seconds they waited in each second.
    /// That exceeds 1 if operations wait concurrently.
    pub main_wait: Option<(String, f64)>,
    /// The latencies themselves, so that loads can be added.
    #[serde(skip)]
    latencies: Distribution,
}

impl Load {
    /// Returns `None` unless `later` is newer than `earlier`.
    #[must_use]
    pub fn between(role: Role, earlier: &Report, later: &Report) -> Option<Self> {
        let seconds = Some(later.time - earlier.time).filter(|seconds| *seconds > 0.0)?;
        let (operations, bytes, syncs) = match role {
            Role::Mount if later.is_of_s3_gateway() => {
                (catalog::S3_REQUEST_DURATION, catalog::S3_BYTES, catalog::JOURNAL_COMMIT_DURATION)
            }
            Role::Mount => {
                (catalog::OPERATION_DURATION, catalog::FILE_BYTES, catalog::JOURNAL_COMMIT_DURATION)
            }
            Role::Worker => {
                (catalog::TASK_DURATION, catalog::VOLUME_BYTES, catalog::JOURNAL_COMMIT_DURATION)
            }
            Role::Block => {
                (catalog::BLOCK_REQUEST_DURATION, catalog::BLOCK_BYTES, catalog::DISK_SYNC_DURATION)
            }
            Role::Coordinator => {
                (catalog::LOCK_REQUEST_DURATION, catalog::BLOCK_BYTES, catalog::RAFT_SYNC_DURATION)
            }
        };
        let change = Change { earlier, later };
        let hits = change.increase(&catalog::CACHE_HITS, "");
        let lookups = hits + change.increase(&catalog::CACHE_MISSES, "");
        let waits = change.series(&catalog::WAIT_DURATION);
        let waits = waits.map(|(cause, waits)| (cause.to_owned(), waits.sum() / seconds));
        let latencies = change.total(&operations);
        Some(Self {
            operations_per_second: latencies.count() as f64 / seconds,
            read_bytes_per_second: change.increase(&bytes, "read") / seconds,
            write_bytes_per_second: change.increase(&bytes, "write") / seconds,
            p50_seconds: latencies.quantile(0.5),
            p99_seconds: latencies.quantile(0.99),
            sync_seconds: change.total(&syncs).mean(),
            cache_hit_ratio: (lookups > 0.0).then(|| hits / lookups),
            main_wait: waits.filter(|wait| wait.1 > 0.0).max_by(|a, b| a.1.total_cmp(&b.1)),
            latencies,
        })
    }

    /// Adds the rates and latencies of `other`.
    pub(crate) fn add(&mut self, other: &Self) {
        self.operations_per_second += other.operations_per_second;
        self.read_bytes_per_second += other.read_bytes_per_second;
        self.write_bytes_per_second += other.write_bytes_per_second;
        self.latencies.add(&other.latencies);
        self.p50_seconds = self.latencies.quantile(0.5);
        self.p99_seconds = self.latencies.quantile(0.99);
    }

    /// For example, `lock 80%`.
    #[must_use]
    pub fn describe_wait(&self) -> String {
        let describe = |(cause, share): &(String, f64)| {
            format!("{} {}", cause.replace('_', "-"), crate::format::percent(Some(*share)))
        };
        self.main_wait.as_ref().map_or_else(|| "-".to_owned(), describe)
    }
}

struct Change<'a> {
    earlier: &'a Report,
    later: &'a Report,
}

impl Change<'_> {
    /// A counter that has decreased was reset, and has counted from zero since.
    fn increase(&self, metric: &Metric, label: &str) -> f64 {
        let [earlier, later] =
            [self.earlier, self.later].map(|it| it.metrics.number(metric, label).unwrap_or(0.0));
        if later < earlier { later } else { later - earlier }
    }

    fn series(&self, metric: &Metric) -> impl Iterator<Item = (&str, Distribution)> {
        self.later.metrics.distributions(metric).map(|(label, later)| {
            let earlier = self.earlier.metrics.distributions(metric).find(|it| it.0 == label);
            (label, earlier.map_or_else(|| later.clone(), |(_, earlier)| later.since(earlier)))
        })
    }

    /// Leaves out the waits for advisory locks, whose length applications choose.
    fn total(&self, metric: &Metric) -> Distribution {
        let mut total = Distribution::default();
        self.series(metric).filter(|it| it.0 != "lock_wait").for_each(|it| total.add(&it.1));
        total
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use metrics::Histogram;

    use super::*;

    /// A mount's report after `reads` reads of 2 ms and 1,000 bytes each.
    fn report(time: f64, reads: u64) -> Report {
        let (mut report, histogram) = (Report { time, ..Report::default() }, Histogram::default());
        (0..reads).for_each(|_| histogram.record(Duration::from_millis(2)));
        report.metrics.set_histogram(&catalog::OPERATION_DURATION, "read", &histogram);
        report.metrics.set_histogram(&catalog::OPERATION_DURATION, "lock_wait", &histogram);
        report.metrics.set_histogram(&catalog::WAIT_DURATION, "write_back", &histogram);
        report.metrics.set_labeled(&catalog::FILE_BYTES, "read", reads * 1000);
        report
    }

    #[test]
    fn rates_cover_only_the_interval() {
        let load = Load::between(Role::Mount, &report(10.0, 100), &report(12.0, 600)).unwrap();
        assert_eq!((load.operations_per_second, load.read_bytes_per_second), (250.0, 250e3));
        assert!((1e-3..2.5e-3).contains(&load.p99_seconds.unwrap()));
        assert_eq!(load.describe_wait(), "write-back 50%");
    }

    #[test]
    fn restart_and_old_report_give_no_negative_rate() {
        let load = Load::between(Role::Mount, &report(10.0, 100), &report(11.0, 5)).unwrap();
        assert_eq!((load.operations_per_second, load.read_bytes_per_second), (5.0, 5e3));
        assert_eq!(Load::between(Role::Mount, &report(10.0, 1), &report(10.0, 1)), None);
    }

    #[test]
    fn rates_are_exact_at_ten_year_values() {
        /// Ten years at 100 million a second.
        const TEN_YEARS: u64 = 32_000_000_000_000_000;
        let report = |time: f64, count: u64| {
            let latencies = serde_json::json!({ "counts": [count], "sum": count as f64 * 1e-6 });
            let metrics =
                serde_json::json!({ (catalog::OPERATION_DURATION.name): { "read": latencies } });
            let metrics = serde_json::from_value(metrics).unwrap();
            let mut report = Report { time, metrics, ..Report::default() };
            report.metrics.set_labeled(&catalog::FILE_BYTES, "read", count);
            report
        };
        for start in [u64::from(u32::MAX), TEN_YEARS] {
            let earlier = report(3.2e8, start);
            let later = report(3.2e8 + 2.0, start + 1000);
            let load = Load::between(Role::Mount, &earlier, &later).unwrap();
            assert_eq!((load.operations_per_second, load.read_bytes_per_second), (500.0, 500.0));
            assert_eq!(load.p50_seconds, Some(2.5e-6));
        }
    }
}
