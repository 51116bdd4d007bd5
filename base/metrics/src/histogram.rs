//! Latency histograms. All have the same buckets, so that they can be added and subtracted.

use std::time::Duration;

use prometheus::{HistogramOpts, core::Metric as _};
use serde::{Deserialize, Serialize};

/// The upper bounds of the buckets, in seconds: from a cache hit to a lost lease.
pub(crate) const BOUNDS: [f64; 21] = [
    5e-6, 1e-5, 2.5e-5, 5e-5, 1e-4, 2.5e-4, 5e-4, 1e-3, 2.5e-3, 5e-3, 0.01, 0.025, 0.05, 0.1, 0.25,
    0.5, 1.0, 2.5, 5.0, 10.0, 30.0,
];

/// Records durations.
pub struct Histogram(prometheus::Histogram);

impl Default for Histogram {
    fn default() -> Self {
        // The catalog supplies the name that is exported.
        let options = HistogramOpts::new("seconds", "seconds").buckets(BOUNDS.to_vec());
        Self(prometheus::Histogram::with_opts(options).expect("the bounds increase"))
    }
}

impl Histogram {
    /// Records one duration.
    pub fn record(&self, duration: Duration) {
        self.0.observe(duration.as_secs_f64());
    }

    /// Everything that was recorded so far.
    #[must_use]
    pub fn read(&self) -> Distribution {
        if self.0.get_sample_count() == 0 {
            return Distribution::default();
        }
        let metric = self.0.metric();
        let histogram = metric.get_histogram();
        let totals = histogram.get_bucket().iter().map(|bucket| bucket.cumulative_count());
        let mut below = 0;
        let mut counts: Vec<u64> = totals
            .chain([histogram.get_sample_count()])
            .map(|total| total - std::mem::replace(&mut below, total))
            .collect();
        counts.truncate(counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1));
        Distribution { counts, sum: histogram.get_sample_sum() }
    }
}

/// The contents of a histogram. It may come from another process, so no field is trusted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Distribution {
    /// The number of durations in each bucket, and then of those above the last bound. Missing
    /// entries are zero.
    counts: Vec<u64>,
    /// The sum of the durations in seconds.
    sum: f64,
}

impl Distribution {
    /// The number of durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.cumulative().last().unwrap_or(0)
    }

    /// The sum of the durations in seconds.
    #[must_use]
    pub const fn sum(&self) -> f64 {
        self.sum
    }

    /// Adds the durations of `other`.
    pub fn add(&mut self, other: &Self) {
        *self = Self { counts: self.zip(other, u64::saturating_add), sum: self.sum + other.sum };
    }

    /// The durations that were recorded after `earlier`. If the histogram was reset meanwhile,
    /// those are all of them.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        if self.count() < earlier.count() {
            return self.clone();
        }
        Self { counts: self.zip(earlier, u64::saturating_sub), sum: self.sum - earlier.sum }
    }

    /// The mean in seconds; `None` without durations.
    #[must_use]
    pub fn mean(&self) -> Option<f64> {
        let count = self.count();
        (count > 0).then(|| self.sum / count as f64)
    }

    /// Estimates the duration in seconds below which the share `quantile` lies, by interpolation
    /// within its bucket, as Prometheus does. `None` without durations.
    #[must_use]
    pub fn quantile(&self, quantile: f64) -> Option<f64> {
        let rank = quantile * self.count() as f64;
        let reaches_rank = |(_, total): &(usize, u64)| *total > 0 && *total as f64 >= rank;
        let (index, total) = self.cumulative().enumerate().find(reaches_rank)?;
        let lower = index.checked_sub(1).map_or(0.0, |previous| BOUNDS[previous]);
        let upper = BOUNDS.get(index).copied().unwrap_or(lower);
        Some(upper - (upper - lower) * (total as f64 - rank) / self.bucket(index) as f64)
    }

    /// The number of durations up to each bound, and then the number of all.
    pub(crate) fn cumulative(&self) -> impl Iterator<Item = u64> {
        (0..=BOUNDS.len()).scan(0, |total: &mut u64, index| {
            *total = total.saturating_add(self.bucket(index));
            Some(*total)
        })
    }

    fn bucket(&self, index: usize) -> u64 {
        self.counts.get(index).copied().unwrap_or(0)
    }

    fn zip(&self, other: &Self, combine: fn(u64, u64) -> u64) -> Vec<u64> {
        (0..=BOUNDS.len()).map(|index| combine(self.bucket(index), other.bucket(index))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(histogram: &Histogram, times: usize, micros: u64) {
        (0..times).for_each(|_| histogram.record(Duration::from_micros(micros)));
    }

    #[test]
    fn quantiles_interpolate_within_a_bucket() {
        let histogram = Histogram::default();
        assert_eq!(histogram.read().quantile(0.5), None);
        record(&histogram, 90, 700);
        record(&histogram, 10, 100_000_000);
        let all = histogram.read();
        assert_eq!(all.count(), 100);
        assert!((all.quantile(0.45).unwrap() - 750e-6).abs() < 1e-9);
        assert_eq!(all.quantile(0.99), Some(30.0));
    }

    #[test]
    fn difference_survives_a_reset() {
        let histogram = Histogram::default();
        record(&histogram, 5, 3);
        let earlier = histogram.read();
        record(&histogram, 2, 2_000_000);
        let recent = histogram.read().since(&earlier);
        assert_eq!(recent.count(), 2);
        assert!((recent.mean().unwrap() - 2.0).abs() < 1e-9);
        assert_eq!(earlier.since(&histogram.read()), earlier);
    }

    #[test]
    fn extreme_counts_do_not_overflow() {
        let mut extreme = Distribution { counts: vec![u64::MAX; 100], sum: 1.0 };
        extreme.add(&extreme.clone());
        assert_eq!(extreme.count(), u64::MAX);
        assert_eq!(extreme.quantile(1.0), Some(BOUNDS[0]));
    }

    #[test]
    fn counts_continue_from_their_ten_year_value() {
        /// Ten years at 100 million a second.
        const TEN_YEARS: u64 = 32_000_000_000_000_000;
        let histogram = Histogram::default();
        record(&histogram, 3, 1);
        record(&histogram, 1, 700);
        for start in [u64::from(u32::MAX), TEN_YEARS] {
            let earlier = Distribution { counts: vec![start], sum: start as f64 * 1e-6 };
            let mut later = earlier.clone();
            later.add(&histogram.read());
            let json = serde_json::to_string(&later).unwrap();
            let later: Distribution = serde_json::from_str(&json).unwrap();
            assert_eq!(later.count(), start + 4);
            let recent = later.since(&earlier);
            assert_eq!(recent.count(), 4);
            assert_eq!(recent.quantile(1.0), Some(1e-3));
        }
    }
}
