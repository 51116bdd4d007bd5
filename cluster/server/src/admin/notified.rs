//! The registry's record of how far notifications were sent.

use std::time::Duration;

use monitor::Warning;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Notified {
    /// The number of the last event that needs no further message.
    pub(crate) sent: u64,
    /// The random number of a delivery in progress.
    pub(crate) claim: Option<u64>,
    /// Where and why the last delivery has failed.
    pub(crate) failure: Option<String>,
    /// Since when all deliveries have failed, in seconds since 1970. Release 0.5.0 does not record it.
    pub(crate) failing_since: Option<i64>,
}

impl Notified {
    pub(crate) fn warning(&self, cluster: &str) -> Option<Warning> {
        Some(Warning::new(
            "notification_failed",
            "",
            format!("a notification could not be sent from {}", self.failure.as_ref()?),
            format!(
                "correct `notify.toml` there until `plumeria notify test` succeeds, and the message \
                 follows within five minutes; if you want none any more, run `plumeria registry \
                 delete {cluster} /cluster/event-state/notified`"
            ),
        ))
    }

    /// Whether no message could be delivered for `limit` or longer.
    pub(crate) fn has_failed_for(&self, limit: Duration, now: i64) -> bool {
        self.failure.is_some()
            && self.failing_since.is_none_or(|it| now.abs_diff(it) >= limit.as_secs())
    }
}
