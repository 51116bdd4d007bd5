//! The values of one component's metrics at one moment.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    catalog::Metric,
    histogram::{Distribution, Histogram},
};

/// The value of one series.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Value {
    Number(f64),
    Distribution(Distribution),
}

/// Values by metric name and then by label value, which is empty for a metric without a label.
/// The JSON form travels between processes, and a reader ignores the names that it does not know.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Snapshot(BTreeMap<String, BTreeMap<String, Value>>);

impl Snapshot {
    /// Sets a counter or gauge that has no label.
    pub fn set(&mut self, metric: &Metric, value: u64) {
        self.set_labeled(metric, "", value);
    }

    /// Sets one series of a counter or gauge.
    pub fn set_labeled(&mut self, metric: &Metric, label: &str, value: u64) {
        self.insert(metric, label, Value::Number(value as f64));
    }

    /// Sets a counter or gauge of seconds that has no label.
    pub fn set_seconds(&mut self, metric: &Metric, seconds: f64) {
        self.insert(metric, "", Value::Number(seconds));
    }

    /// Sets one series of a histogram. An empty series with a label is left out, to keep a mount's
    /// lease renewals small.
    pub fn set_histogram(&mut self, metric: &Metric, label: &str, histogram: &Histogram) {
        let distribution = histogram.read();
        if label.is_empty() || distribution.count() > 0 {
            self.insert(metric, label, Value::Distribution(distribution));
        }
    }

    /// One series of a counter or gauge.
    #[must_use]
    pub fn number(&self, metric: &Metric, label: &str) -> Option<f64> {
        match self.0.get(metric.name)?.get(label)? {
            Value::Number(number) => Some(*number),
            Value::Distribution(_) => None,
        }
    }

    /// The series of a counter or gauge, with their label values.
    pub fn numbers(&self, metric: &Metric) -> impl Iterator<Item = (&str, f64)> {
        self.series(metric).filter_map(|(label, value)| match value {
            Value::Number(number) => Some((label, *number)),
            Value::Distribution(_) => None,
        })
    }

    /// The series of a histogram, with their label values.
    pub fn distributions(&self, metric: &Metric) -> impl Iterator<Item = (&str, &Distribution)> {
        self.series(metric).filter_map(|(label, value)| match value {
            Value::Distribution(distribution) => Some((label, distribution)),
            Value::Number(_) => None,
        })
    }

    pub(crate) fn series(&self, metric: &Metric) -> impl Iterator<Item = (&str, &Value)> {
        self.0.get(metric.name).into_iter().flatten().map(|(label, value)| (label.as_str(), value))
    }

    fn insert(&mut self, metric: &Metric, label: &str, value: Value) {
        self.0.entry(metric.name.to_owned()).or_default().insert(label.to_owned(), value);
    }
}
