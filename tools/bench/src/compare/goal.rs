//! The file systems that are compared, the rows of results, and the goals of a row.

use clap::ValueEnum;

/// A column of the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum System {
    #[value(skip)]
    Plumeria,
    /// The build that `--baseline` names.
    Baseline,
    #[value(name = "moosefs")]
    MooseFs,
    Bindfs,
    Local,
}

impl System {
    pub(super) const ALL: [Self; 5] =
        [Self::Plumeria, Self::Baseline, Self::MooseFs, Self::Bindfs, Self::Local];

    /// The name in tables and messages. The JSON key is the same in lower case.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Plumeria => "Plumeria",
            Self::Baseline => "baseline",
            Self::MooseFs => "MooseFS",
            Self::Bindfs => "bindfs",
            Self::Local => "local",
        }
    }
}

/// A condition on Plumeria's result.
#[derive(Clone, Copy)]
pub(super) enum Goal {
    /// At least this many times the speed of another system.
    Times(f64, System),
    /// At least this fraction of a third of the local disk's speed, which three copies share.
    ThirdOfLocal(f64),
    /// At most this many times the median, which is the first row of the workload.
    TimesMedian(f64),
    /// This absolute value or better.
    Value(f64),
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
    /// The conditions that Plumeria must meet.
    pub(super) required: &'static [Goal],
    /// The conditions that Plumeria aims at.
    pub(super) target: &'static [Goal],
}

impl Row {
    /// The speed of `plumeria` relative to `baseline`.
    pub(super) fn speed(&self, plumeria: f64, baseline: f64) -> f64 {
        if self.kind == Kind::Rate { plumeria / baseline } else { baseline / plumeria }
    }

    /// Combines the values of all rounds into one.
    pub(super) fn combine(&self, mut values: Vec<f64>) -> Option<f64> {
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
    /// Plumeria's value in the first row of the same workload.
    pub(super) first_row: f64,
    pub(super) rounds: usize,
}

/// A goal with its outcome.
pub(super) struct Verdict {
    pub(super) goal: String,
    /// The figure that is compared with the goal, and whether it suffices. `None` if the system
    /// that the goal refers to was not measured.
    pub(super) outcome: Option<(f64, bool)>,
}

impl Measurement {
    pub(super) fn value(&self, system: System) -> Option<f64> {
        self.values.iter().find(|(other, _)| *other == system).map(|(_, value)| *value)
    }

    /// Plumeria's speed relative to `system`.
    pub(super) fn speed(&self, system: System) -> Option<f64> {
        Some(self.row.speed(self.value(System::Plumeria)?, self.value(system)?))
    }

    pub(super) fn check(&self, goal: Goal) -> Verdict {
        let own = self.value(System::Plumeria);
        let at_least = |value: Option<f64>, limit: f64| value.map(|value| (value, value >= limit));
        let at_most = |value: Option<f64>, limit: f64| value.map(|value| (value, value <= limit));
        let (goal, outcome) = match goal {
            Goal::Times(factor, system) => {
                (format!("{factor} x {}", system.name()), at_least(self.speed(system), factor))
            }
            Goal::ThirdOfLocal(fraction) => {
                let speed = self.speed(System::Local).map(|speed| speed * 3.0);
                (format!("{fraction} x local / 3"), at_least(speed, fraction))
            }
            Goal::TimesMedian(factor) => {
                let ratio = own.map(|own| own / self.first_row);
                (format!("<= {factor} x median"), at_most(ratio, factor))
            }
            Goal::Value(limit) if self.row.kind == Kind::Rate => {
                (format!(">= {limit}"), at_least(own, limit))
            }
            Goal::Value(limit) => (format!("<= {limit}"), at_most(own, limit)),
        };
        Verdict { goal, outcome }
    }

    /// The verdict that decides whether all `goals` are reached: a missed goal, or else one that
    /// was not measured, or else the first.
    pub(super) fn check_all(&self, goals: &[Goal]) -> Option<Verdict> {
        goals.iter().map(|goal| self.check(*goal)).min_by_key(|verdict| match verdict.outcome {
            Some((_, false)) => 0,
            None => 1,
            Some((_, true)) => 2,
        })
    }
}

#[cfg(test)]
pub(super) mod testing {
    use super::{Kind, Measurement, Row, System};

    /// A measurement without goals.
    pub(in crate::compare) fn measurement(
        name: &'static str,
        kind: Kind,
        values: &[(System, f64)],
    ) -> Measurement {
        let row = Row { name, kind, required: &[], target: &[] };
        Measurement { row, values: values.to_vec(), failed: Vec::new(), first_row: 2.0, rounds: 3 }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Goal::{ThirdOfLocal, Times, TimesMedian, Value},
        Kind,
        System::{Baseline, Local, MooseFs, Plumeria},
        testing::measurement,
    };

    #[test]
    fn a_higher_rate_and_a_lower_cost_are_faster() {
        let values = [(Plumeria, 8.0), (MooseFs, 2.0)];
        let [rate, cost] = [Kind::Rate, Kind::Cost].map(|kind| measurement("", kind, &values));
        assert_eq!(rate.check(Times(3.0, MooseFs)).outcome, Some((4.0, true)));
        assert_eq!(cost.check(Times(1.0, MooseFs)).outcome, Some((0.25, false)));
        assert_eq!(rate.check(Value(5.0)).outcome, Some((8.0, true)));
        assert_eq!(cost.check(Value(5.0)).outcome, Some((8.0, false)));
        assert_eq!(cost.check(TimesMedian(3.0)).outcome, Some((4.0, false)));
    }

    #[test]
    fn several_goals_are_reached_only_if_each_is_measured_and_reached() {
        let write =
            measurement("", Kind::Rate, &[(Plumeria, 100.0), (MooseFs, 80.0), (Local, 400.0)]);
        let outcome = |goals: &[_]| write.check_all(goals).unwrap().outcome;
        assert_eq!(outcome(&[ThirdOfLocal(0.7), Times(1.0, MooseFs)]), Some((0.75, true)));
        assert_eq!(outcome(&[ThirdOfLocal(0.7), Times(1.5, MooseFs)]), Some((1.25, false)));
        assert_eq!(outcome(&[ThirdOfLocal(0.7), Times(3.0, Baseline)]), None);
    }

    #[test]
    fn errors_are_summed_and_other_rows_take_the_median() {
        let row = |kind| measurement("", kind, &[]).row;
        assert_eq!(row(Kind::Errors).combine(vec![0.0, 1.0, 0.0]), Some(1.0));
        assert_eq!(row(Kind::Rate).combine(vec![9.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(row(Kind::Rate).combine(vec![4.0, 2.0]), Some(3.0));
        assert_eq!(row(Kind::Cost).combine(Vec::new()), None);
    }
}
