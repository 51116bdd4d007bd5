//! The registry's record of how far notifications were sent.

use monitor::internal::Warning;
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
}

impl Notified {
    pub(crate) fn warning(&self, cluster: &str) -> Option<Warning> {
        Some(Warning {
            code: "notification_failed",
            subject: String::new(),
            summary: format!("a notification could not be sent from {}", self.failure.as_ref()?),
            remedy: format!(
                "correct `notify.toml` there until `plumeria notify test` succeeds, and the message \
                 follows within five minutes; if you want none any more, run `plumeria registry \
                 delete {cluster} /cluster/event-state/notified`"
            ),
        })
    }
}
