//! F2: the file system is consistent after any crash, without repair.
//!
//! A full fsck runs after all mounts have closed and all dead sessions are recovered.

use fs::check::Report;

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "F2 no crash leaves a tree that needs fsck";

/// Describes the damage that fsck has found on the unmounted volume, if there is any.
pub(in crate::targets::cluster) fn damage(report: &Report) -> Option<String> {
    (!report.is_clean()).then(|| format!("{:#?}", report.findings))
}
