//! B4: no write that starts after its session's fence succeeds.

use std::time::Duration;

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "B4 a fenced session changes nothing";

/// Describes the violation if an acknowledged write started after the fence.
pub(in crate::targets::cluster) fn violation(
    session: u64,
    (fence, began, ended): (Duration, Duration, Duration),
) -> Option<String> {
    (began > fence).then(|| {
        format!("session {session} was fenced at {fence:?}, but a write succeeded at {ended:?}")
    })
}
