//! The Prometheus text format.

use prometheus::{TextEncoder, proto};

use crate::{
    catalog::{self, Kind, Metric},
    histogram::{BOUNDS, Distribution},
    snapshot::{Snapshot, Value},
};

/// The media type of [`Snapshot::to_text`].
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The most series of one metric that are exported, whatever another process has reported.
const MAX_SERIES: usize = 4096;

impl Snapshot {
    /// Encodes the metrics for Prometheus. Values that do not match the catalog are left out.
    #[must_use]
    pub fn to_text(&self) -> String {
        let families: Vec<_> = catalog::ALL.iter().filter_map(|each| self.family(each)).collect();
        // Encoding fails only for a family without a name or without series.
        TextEncoder::new().encode_to_string(&families).unwrap_or_default()
    }

    fn family(&self, metric: &Metric) -> Option<proto::MetricFamily> {
        let all = self.series(metric).filter_map(|(label, value)| series(metric, label, value));
        let mut family = proto::MetricFamily::default();
        family.set_metric(all.take(MAX_SERIES).collect());
        family.set_name(metric.name.to_owned());
        family.set_help(metric.help.to_owned());
        family.set_field_type(match metric.kind {
            Kind::Counter => proto::MetricType::COUNTER,
            Kind::Gauge => proto::MetricType::GAUGE,
            Kind::Histogram => proto::MetricType::HISTOGRAM,
        });
        (!family.get_metric().is_empty()).then_some(family)
    }
}

fn series(metric: &Metric, label: &str, value: &Value) -> Option<proto::Metric> {
    let mut series = proto::Metric::default();
    if metric.label.is_empty() != label.is_empty() {
        return None;
    }
    if !label.is_empty() {
        let mut pair = proto::LabelPair::default();
        pair.set_name(metric.label.to_owned());
        pair.set_value(label.to_owned());
        series.set_label(vec![pair]);
    }
    match (metric.kind, value) {
        (Kind::Counter, Value::Number(number)) => {
            let mut counter = proto::Counter::default();
            counter.set_value(*number);
            series.set_counter(counter);
        }
        (Kind::Gauge, Value::Number(number)) => {
            let mut gauge = proto::Gauge::default();
            gauge.set_value(*number);
            series.set_gauge(gauge);
        }
        (Kind::Histogram, Value::Distribution(all)) => series.set_histogram(histogram(all)),
        _ => return None,
    }
    Some(series)
}

fn histogram(distribution: &Distribution) -> proto::Histogram {
    let bucket = |(bound, total): (f64, u64)| {
        let mut bucket = proto::Bucket::default();
        bucket.set_upper_bound(bound);
        bucket.set_cumulative_count(total);
        bucket
    };
    let mut histogram = proto::Histogram::default();
    histogram.set_bucket(BOUNDS.into_iter().zip(distribution.cumulative()).map(bucket).collect());
    histogram.set_sample_count(distribution.count());
    histogram.set_sample_sum(distribution.sum());
    histogram
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::{Counter, Histogram, Snapshot, catalog};

    #[test]
    fn snapshot_is_exported_after_a_round_trip() {
        let (mut snapshot, histogram) = (Snapshot::default(), Histogram::default());
        histogram.record(Duration::from_millis(2));
        histogram.record(Duration::from_secs(60));
        snapshot.set_histogram(&catalog::OPERATION_DURATION, "read", &histogram);
        snapshot.set_labeled(&catalog::RAFT_TERM, "a\"b\n", 7);
        let json = serde_json::to_string(&snapshot).unwrap();
        let text = serde_json::from_str::<Snapshot>(&json).unwrap().to_text();
        for line in [
            r#"plumeria_operation_duration_seconds_bucket{operation="read",le="0.001"} 0"#,
            r#"plumeria_operation_duration_seconds_bucket{operation="read",le="30"} 1"#,
            r#"plumeria_operation_duration_seconds_bucket{operation="read",le="+Inf"} 2"#,
            r#"plumeria_raft_term{group="a\"b\n"} 7"#,
        ] {
            assert!(text.lines().any(|found| found == line), "no {line} in {text}");
        }
    }

    #[test]
    fn values_that_do_not_match_the_catalog_are_dropped() {
        let json = r#"{"unknown": {"": 1}, "plumeria_ready": {"label": 1},
            "plumeria_operation_duration_seconds": {"read": 1}}"#;
        assert_eq!(serde_json::from_str::<Snapshot>(json).unwrap().to_text(), "");
    }

    /// The value that Prometheus reads for `counter`, after it has passed between two processes.
    fn exported(counter: &Counter) -> f64 {
        let mut snapshot = Snapshot::default();
        snapshot.set_labeled(&catalog::FILE_BYTES, "read", counter.get());
        let json = serde_json::to_string(&snapshot).unwrap();
        let text = serde_json::from_str::<Snapshot>(&json).unwrap().to_text();
        text.split_whitespace().last().unwrap().parse().unwrap()
    }

    #[test]
    fn counters_continue_from_their_ten_year_value() {
        /// Ten years at 100 million a second.
        const TEN_YEARS: u64 = 32_000_000_000_000_000;
        for start in [u64::from(u32::MAX), TEN_YEARS] {
            let counter = Counter::default();
            counter.add(start);
            (0..1000).for_each(|_| counter.add(1_000_000));
            assert_eq!(exported(&counter), (start + 1_000_000_000) as f64);
            // Above 2^53 the exported value is rounded, but the counter stays exact.
            counter.add(1);
            assert_eq!(counter.get(), start + 1_000_000_001);
        }
    }

    #[test]
    fn counter_restarts_from_zero_at_its_limit() {
        let counter = Counter::default();
        counter.add(u64::MAX);
        counter.add(8);
        assert_eq!(exported(&counter), 7.0);
    }
}
