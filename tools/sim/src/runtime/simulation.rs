//! The interface that all simulation targets implement: options, reports and failure shrinking.

use std::{
    collections::{BTreeMap, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use crate::Error;

/// Options for one schedule. The default runs it in full.
#[derive(Clone, Debug)]
pub struct Options<F> {
    /// The number of most recent trace lines to keep.
    pub lines: Option<usize>,
    /// Fault kinds to disable.
    pub without: Vec<F>,
    /// The maximum number of faults to inject.
    pub strikes: Option<u64>,
}

impl<F> Default for Options<F> {
    fn default() -> Self {
        Self { lines: None, without: Vec::new(), strikes: None }
    }
}

/// A ring buffer of the most recent trace lines, with its capacity; `None` if tracing is off.
#[derive(Debug, Default)]
pub(crate) struct Trace(Option<(usize, VecDeque<String>)>);

impl Trace {
    /// Creates a trace that keeps `capacity` lines, or a disabled one.
    pub(crate) fn new(capacity: Option<usize>) -> Self {
        Self(capacity.map(|capacity| (capacity, VecDeque::new())))
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Appends a line. `line` is called only if tracing is on.
    pub(crate) fn log(&mut self, line: impl FnOnce() -> String) {
        if let Some((capacity, lines)) = &mut self.0 {
            lines.push_back(line());
            if lines.len() > *capacity {
                lines.pop_front();
            }
        }
    }

    /// Appends a line that starts with the true time.
    pub(crate) fn log_at(&mut self, now: Duration, line: impl FnOnce() -> String) {
        self.log(|| format!("{now:>12.6?} {}", line()));
    }

    pub(crate) fn take(&mut self) -> Vec<String> {
        self.0.take().map(|(_, lines)| lines.into()).unwrap_or_default()
    }
}

/// Named counters.
pub type Counters = BTreeMap<&'static str, u64>;

/// Counters from one or more schedules. The names are the keys of the JSON output.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// General counters.
    pub counts: Counters,
    /// How often each fault kind was injected.
    pub faults: Counters,
    /// How often each invariant had something to check.
    pub judged: Counters,
}

impl Report {
    /// Adds the counters of `other`.
    pub fn add(&mut self, other: &Self) {
        for (own, more) in [
            (&mut self.counts, &other.counts),
            (&mut self.faults, &other.faults),
            (&mut self.judged, &other.judged),
        ] {
            for (name, n) in more {
                *own.entry(name).or_default() += n;
            }
        }
    }

    /// Returns a general counter, or zero if it does not exist.
    #[must_use]
    pub fn of(&self, what: &str) -> u64 {
        self.counts.get(what).copied().unwrap_or_default()
    }

    /// Adds `times` to a general counter.
    pub(crate) fn count(&mut self, what: &'static str, times: u64) {
        *self.counts.entry(what).or_default() += times;
    }

    /// Counts one check of `invariant`.
    pub(crate) fn count_check(&mut self, invariant: &'static str) {
        *self.judged.entry(invariant).or_default() += 1;
    }
}

/// A simulation target: maps a seed to a schedule and runs it.
pub trait Simulation {
    /// The target's name on the command line.
    const NAME: &'static str;
    /// A kind of fault.
    type Fault: Copy + Sync + Send + 'static;

    /// Returns every fault kind with its name.
    fn faults() -> Vec<(&'static str, Self::Fault)>;

    /// Runs the schedule of `seed`. Also returns the last [`Options::lines`] trace lines.
    fn trace(seed: u64, options: &Options<Self::Fault>) -> (Result<Report, Error>, Vec<String>);

    /// Like [`Simulation::trace`], but reports a panic as a failure of the schedule.
    fn traced(seed: u64, options: &Options<Self::Fault>) -> (Result<Report, Error>, Vec<String>) {
        // No state outlives a schedule, so a panic leaves nothing inconsistent behind.
        let traced = catch_unwind(AssertUnwindSafe(|| Self::trace(seed, options)));
        traced.unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            let what = text.unwrap_or("no panic message").to_owned();
            (Err(Error::Violated { seed, step: 0, invariant: "no panic", what }), Vec::new())
        })
    }

    /// Runs the schedule of `seed`.
    ///
    /// # Errors
    /// The first violated invariant, a lack of progress after healing, or too few events and
    /// faults.
    fn run(seed: u64, options: &Options<Self::Fault>) -> Result<Report, Error> {
        Self::traced(seed, options).0
    }

    /// Searches for the smallest fault limit, up to 256, at which `seed` still violates the same
    /// invariant.
    ///
    /// Up to the last injected fault, the shortened run equals the full run.
    fn shorten(seed: u64, options: &Options<Self::Fault>, error: &Error) -> Option<u64> {
        let fails = |strikes| {
            let options = Options { strikes: Some(strikes), lines: None, ..options.clone() };
            Self::run(seed, &options).is_err_and(|e| e.invariant() == error.invariant())
        };
        let (mut low, mut high) = (0, 256);
        if !fails(high) {
            return None;
        }
        while low < high {
            let middle = (low + high) / 2;
            if fails(middle) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        fails(high).then_some(high)
    }
}

#[cfg(test)]
mod tests {
    use super::{Options, Report, Simulation};
    use crate::Error;

    struct Panics;

    impl Simulation for Panics {
        const NAME: &'static str = "panics";
        type Fault = ();

        fn faults() -> Vec<(&'static str, ())> {
            Vec::new()
        }

        fn trace(seed: u64, _: &Options<()>) -> (Result<Report, Error>, Vec<String>) {
            panic!("schedule {seed} is broken")
        }
    }

    #[test]
    fn panic_fails_the_schedule() {
        let error = Panics::run(7, &Options::default()).unwrap_err();
        assert_eq!(
            (error.invariant(), error.to_string().contains("schedule 7 is broken")),
            ("no panic", true)
        );
    }
}
