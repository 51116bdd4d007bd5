//! B4: who was fenced before it asked gets no write done.

use std::time::Duration;

/// Its name.
pub(in crate::targets::cluster) const NAME: &str = "B4 a fenced session changes nothing";

/// A write of a session that was fenced before it began, and that was answered all the same.
pub(in crate::targets::cluster) fn wrong(
    session: u64,
    (fence, began, ended): (Duration, Duration, Duration),
) -> Option<String> {
    (began > fence)
        .then(|| format!("session {session}, fenced at {fence:?}, got a write done at {ended:?}"))
}
