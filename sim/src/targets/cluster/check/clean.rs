//! L3 of whole mounts: when one gives a lock up, nothing that it changed under it is left to be written.

use fs::Fs;
use lockservice::Span;

use super::Findings;

/// Its name.
pub(in crate::targets::cluster) const NAME: &str = "L3 nothing dirty under a lock that goes";

/// A mount has given a lock up, or all but the right to read.
pub(in crate::targets::cluster) fn given_up(findings: &mut Findings, fs: &Fs, span: Span) {
    let wrong = || format!("{span:?} goes with changes that are not written");
    findings.judge(NAME, (!fs.is_clean(span)).then(wrong));
}
