//! How a client behaves while it cannot reach the cluster.

use std::time::Duration;

/// How long the cluster keeps a silent session at least, unless another client needs its locks.
const MIN_RETENTION: Duration = Duration::from_secs(15 * 60);

/// Makes the calls of a file system wait through an outage, and its session outlast the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutagePolicy {
    /// How long a call waits before it fails. [`Duration::MAX`] means no limit.
    pub timeout: Duration,
    /// How long the cluster keeps the session of a client that is cut off, unless another client
    /// needs its locks. With zero, the session outlasts only outages of the coordinators.
    pub retention: Duration,
}

impl OutagePolicy {
    /// The timeout of mounts, workers and exports, unless an option sets another.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15 * 60);

    /// A policy whose retention is the timeout, but at least 15 minutes.
    #[must_use]
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, retention: timeout.max(MIN_RETENTION) }
    }

    /// Sets the retention.
    #[must_use]
    pub const fn with_retention(self, retention: Duration) -> Self {
        Self { retention, ..self }
    }
}

impl Default for OutagePolicy {
    fn default() -> Self {
        Self::new(Self::DEFAULT_TIMEOUT)
    }
}
