//! What read replicas report to the map's leader. They have no sessions, so these reports are all
//! that the cluster knows of them.

use std::time::Duration;

use crate::ids::Volume;

/// Limit on the published snapshots of one volume that reports keep. The oldest are given up.
pub const MAX_HELD_SNAPSHOTS: usize = 256;

/// A read replica's periodic report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaReport {
    /// Describes the replica to an operator.
    pub client: String,
    /// The published snapshots that the replica reads. The leader keeps them for another 30 s.
    pub snapshots: Vec<Volume>,
}

impl ReplicaReport {
    /// A report of the newest [`MAX_HELD_SNAPSHOTS`] of `snapshots`.
    #[must_use]
    pub fn new(client: String, mut snapshots: Vec<Volume>) -> Self {
        snapshots.sort_unstable_by(|one, other| other.cmp(one));
        snapshots.truncate(MAX_HELD_SNAPSHOTS);
        Self { client, snapshots }
    }
}

/// When a read replica of a volume last reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaActivity {
    /// The sender of the latest report, if this leader has received one.
    pub client: Option<String>,
    /// The time since that report. Without one, the time for which this leader has listened.
    pub quiet_for: Duration,
}
