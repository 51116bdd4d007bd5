//! The metrics of a block server.

use metrics::{Counter, Histogram, Snapshot, catalog};

use super::Server;
use crate::protocol::message::{Change, Request};

/// The instruments of one server. The histograms count only the requests that succeed.
#[derive(Default)]
pub(super) struct ServerMetrics {
    reads: Histogram,
    writes: Histogram,
    forwarded_writes: Histogram,
    flushes: Histogram,
    /// The requests of resync, backfill and read repair.
    repair_requests: Histogram,
    read_bytes: Counter,
    written_bytes: Counter,
    pub(super) checksum_errors: Counter,
    pub(super) repaired_blocks: Counter,
    pub(super) failed_repairs: Counter,
    pub(super) listed_blocks: Counter,
    pub(super) journal_repairs: Counter,
}

impl ServerMetrics {
    /// Counts the data of `request`, and returns the histogram for its duration.
    pub(super) fn count(&self, request: &Request) -> Option<&Histogram> {
        if let Request::Mutate { change, .. } | Request::Forward { change, .. } = request
            && let Change::Write(write) = change
        {
            self.written_bytes.add(write.body.len() as u64);
        }
        match request {
            Request::Read { length, .. } => {
                self.read_bytes.add(u64::from(*length));
                Some(&self.reads)
            }
            Request::Mutate { .. } => Some(&self.writes),
            Request::Forward { .. } => Some(&self.forwarded_writes),
            Request::Flush { .. } => Some(&self.flushes),
            Request::List { .. }
            | Request::Fetch { .. }
            | Request::Install { .. }
            | Request::Serve { .. } => Some(&self.repair_requests),
            Request::Applied { .. } | Request::Status => None,
        }
    }
}

impl Server {
    /// Adds the server's metrics, without those of its store.
    pub fn collect_metrics(&self, into: &mut Snapshot) {
        let metrics = &self.core.metrics;
        for (request, histogram) in [
            ("read", &metrics.reads),
            ("write", &metrics.writes),
            ("replicate", &metrics.forwarded_writes),
            ("flush", &metrics.flushes),
            ("repair", &metrics.repair_requests),
        ] {
            into.set_histogram(&catalog::BLOCK_REQUEST_DURATION, request, histogram);
        }
        into.set_labeled(&catalog::BLOCK_BYTES, "read", metrics.read_bytes.get());
        into.set_labeled(&catalog::BLOCK_BYTES, "write", metrics.written_bytes.get());
        into.set_labeled(&catalog::BLOCK_REPAIRS, "repaired", metrics.repaired_blocks.get());
        into.set_labeled(&catalog::BLOCK_REPAIRS, "failed", metrics.failed_repairs.get());
        into.set(&catalog::CHECKSUM_ERRORS, metrics.checksum_errors.get());
        into.set(&catalog::LISTED_BLOCKS, metrics.listed_blocks.get());
        into.set(&catalog::JOURNAL_REPAIRS, metrics.journal_repairs.get());
        into.set(&catalog::BLOCK_DIRTY, self.core.store.usage().dirty);
    }

    /// Whether the server has a valid lease, without which it refuses all reads and writes.
    #[must_use]
    pub fn has_lease(&self) -> bool {
        self.core.check_lease().is_ok()
    }
}
