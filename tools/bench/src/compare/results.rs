//! The file systems that are compared, and the rows of results.

use clap::ValueEnum;

/// The result of a run that has no value for a row.
pub(super) const NOT_MEASURED: f64 = f64::NAN;

/// A column of the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum System {
    #[value(skip)]
    Plumeria,
    /// The build that `--baseline` names.
    Baseline,
    #[value(name = "moosefs")]
    MooseFs,
    #[value(name = "cephfs")]
    CephFs,
    #[value(name = "juicefs")]
    JuiceFs,
    #[value(name = "juicefs-s3")]
    JuiceFsOnS3,
    Bindfs,
    Local,
}

impl System {
    pub(super) const ALL: [Self; 8] = [
        Self::Plumeria,
        Self::Baseline,
        Self::MooseFs,
        Self::CephFs,
        Self::JuiceFs,
        Self::JuiceFsOnS3,
        Self::Bindfs,
        Self::Local,
    ];

    /// The name in tables and messages. The JSON key is the same in lower case, with underscores.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Plumeria => "Plumeria",
            Self::Baseline => "baseline",
            Self::MooseFs => "MooseFS",
            Self::CephFs => "CephFS",
            Self::JuiceFs => "JuiceFS",
            Self::JuiceFsOnS3 => "JuiceFS on S3",
            Self::Bindfs => "bindfs",
            Self::Local => "local",
        }
    }
}

/// What the values of a row mean.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Higher is better.
    Rate,
    /// Lower is better.
    Cost,
    /// A count of wrong results. Rounds are summed, because a median would hide a rare error.
    Errors,
}

/// One result of a workload.
#[derive(Clone, Copy)]
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
}

impl Row {
    /// The speed of `plumeria` relative to `baseline`.
    pub(super) fn speed(&self, plumeria: f64, baseline: f64) -> f64 {
        if self.kind == Kind::Rate { plumeria / baseline } else { baseline / plumeria }
    }

    /// Combines the values of all rounds into one.
    pub(super) fn combine(&self, mut values: Vec<f64>) -> Option<f64> {
        values.retain(|value| !value.is_nan());
        values.sort_unstable_by(f64::total_cmp);
        let (lower, upper) = (values.len().checked_sub(1)? / 2, values.len() / 2);
        Some(match self.kind {
            Kind::Errors => values.iter().sum(),
            Kind::Rate | Kind::Cost => f64::midpoint(values[lower], values[upper]),
        })
    }
}

/// The combined values of a row.
#[derive(Clone)]
pub(super) struct Measurement {
    pub(super) row: Row,
    /// The value of each system that ran the workload.
    pub(super) values: Vec<(System, f64)>,
    /// The systems on which the workload failed.
    pub(super) failed: Vec<System>,
    pub(super) rounds: usize,
}

impl Measurement {
    pub(super) fn value(&self, system: System) -> Option<f64> {
        self.values.iter().find(|(other, _)| *other == system).map(|(_, value)| *value)
    }

    /// Plumeria's speed relative to `system`.
    pub(super) fn speed(&self, system: System) -> Option<f64> {
        Some(self.row.speed(self.value(System::Plumeria)?, self.value(system)?))
    }
}

/// Separates the thousands of a whole number with commas. Other text is unchanged.
pub(super) fn group_digits(number: &str) -> String {
    if number.len() <= 3 || !number.bytes().all(|byte| byte.is_ascii_digit()) {
        return number.to_owned();
    }
    let (thousands, rest) = number.split_at(number.len() - 3);
    format!("{},{rest}", group_digits(thousands))
}

#[cfg(test)]
pub(super) mod testing {
    use super::{Kind, Measurement, Row, System};

    pub(in crate::compare) fn measurement(
        name: &'static str,
        kind: Kind,
        values: &[(System, f64)],
    ) -> Measurement {
        let row = Row { name, kind };
        Measurement { row, values: values.to_vec(), failed: Vec::new(), rounds: 3 }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Kind, NOT_MEASURED,
        System::{Local, MooseFs, Plumeria},
        testing::measurement,
    };

    #[test]
    fn a_higher_rate_and_a_lower_cost_are_faster() {
        let values = [(Plumeria, 8.0), (MooseFs, 2.0)];
        let [rate, cost] = [Kind::Rate, Kind::Cost].map(|kind| measurement("", kind, &values));
        assert_eq!(rate.speed(MooseFs), Some(4.0));
        assert_eq!(cost.speed(MooseFs), Some(0.25));
        assert_eq!(rate.speed(Local), None);
    }

    #[test]
    fn errors_are_summed_and_other_rows_take_the_median() {
        let row = |kind| measurement("", kind, &[]).row;
        assert_eq!(row(Kind::Errors).combine(vec![0.0, 1.0, 0.0]), Some(1.0));
        assert_eq!(row(Kind::Rate).combine(vec![9.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(row(Kind::Rate).combine(vec![4.0, 2.0]), Some(3.0));
        assert_eq!(row(Kind::Rate).combine(vec![NOT_MEASURED, 2.0]), Some(2.0));
        assert_eq!(row(Kind::Cost).combine(vec![NOT_MEASURED]), None);
    }
}
