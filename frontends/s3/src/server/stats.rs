//! The metrics of a server.

use std::time::Duration;

use http::StatusCode;
use metrics::{Counter, Histogram, Snapshot, catalog};
use world::watch;

/// The values of the label `operation`. The last one also counts requests without a valid signature.
const OPERATIONS: [&str; 14] = [
    "GetObject",
    "HeadObject",
    "PutObject",
    "CopyObject",
    "DeleteObject",
    "DeleteObjects",
    "ListObjects",
    "ListObjectsV2",
    "ListBuckets",
    "CreateMultipartUpload",
    "UploadPart",
    "UploadPartCopy",
    "CompleteMultipartUpload",
    "other",
];
const CLASSES: [&str; 4] = ["2xx", "3xx", "4xx", "5xx"];

/// What a server has done since it started.
#[derive(Default)]
pub struct Stats {
    durations: [Histogram; OPERATIONS.len()],
    responses: [Counter; CLASSES.len()],
    pub(super) sent_bytes: Counter,
    pub(super) received_bytes: Counter,
    connections: watch::Sender<u64>,
}

/// Counts as one connection until it is dropped.
pub(super) struct OpenConnection<'a>(&'a Stats);

impl Stats {
    /// Adds the metrics.
    pub fn collect_metrics(&self, into: &mut Snapshot) {
        for (operation, durations) in OPERATIONS.iter().zip(&self.durations) {
            into.set_histogram(&catalog::S3_REQUEST_DURATION, operation, durations);
        }
        for (class, count) in CLASSES.iter().zip(&self.responses) {
            into.set_labeled(&catalog::S3_RESPONSES, class, count.get());
        }
        into.set_labeled(&catalog::S3_BYTES, "read", self.sent_bytes.get());
        into.set_labeled(&catalog::S3_BYTES, "write", self.received_bytes.get());
        into.set(&catalog::S3_CONNECTIONS, *self.connections.borrow());
    }

    pub(super) fn record_response(&self, operation: &str, status: StatusCode, duration: Duration) {
        let index = OPERATIONS.iter().position(|name| *name == operation);
        self.durations[index.unwrap_or(OPERATIONS.len() - 1)].record(duration);
        self.responses[usize::from(status.as_u16() / 100).clamp(2, 5) - 2].add(1);
    }

    pub(super) fn count_connection(&self) -> OpenConnection<'_> {
        self.connections.send_modify(|count| *count += 1);
        OpenConnection(self)
    }

    pub(super) async fn wait_for_no_connections(&self) {
        drop(self.connections.subscribe().wait_for(|count| *count == 0).await);
    }
}

impl Drop for OpenConnection<'_> {
    fn drop(&mut self) {
        self.0.connections.send_modify(|count| *count -= 1);
    }
}
