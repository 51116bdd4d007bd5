//! L3: a mount releases a lock only after writing back everything that it changed under the lock.

use fs::Fs;
use lockservice::Span;

use super::CheckResults;

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "L3 nothing dirty under a lock that goes";

/// Checks a mount that has just prepared `span` for a release or downgrade.
pub(in crate::targets::cluster) fn check_release(results: &mut CheckResults, fs: &Fs, span: Span) {
    let violation = || format!("{span:?} is released with unwritten changes");
    results.record(NAME, (!fs.is_clean(span)).then(violation));
}
