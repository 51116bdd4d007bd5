//! An open file stays usable, whichever mount unlinks it.
//!
//! The exception is a file that was opened under a loan of a mount that then died: its creation may
//! be lost. The check therefore skips the files that were open around a recovery.

use std::time::Duration;

use super::CheckResults;

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "an open file is not freed";

/// A loan can be used for less than this time after the replay of its lender's journal.
const LOAN_MARGIN: Duration = Duration::from_secs(1);

/// Checks the outcome of a call on a file that was opened at `opened`.
pub(in crate::targets::cluster) fn check(
    results: &mut CheckResults,
    error: Option<&fs::Error>,
    opened: Duration,
) {
    if results.last_replay.is_none_or(|replay| replay + LOAN_MARGIN < opened) {
        let is_stale = error == Some(&fs::Error::Stale);
        results.record(NAME, is_stale.then(|| format!("a file opened at {opened:?} is gone")));
    }
}
