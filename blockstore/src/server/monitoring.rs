//! The metrics of a block server.

use metrics::{Counter, Histogram, Snapshot, catalog};
use tokio::sync::Notify;

use crate::protocol::{
    mutation_codec,
    request::{MemberRequest, Request},
};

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
    /// Notified after each of those.
    pub(super) damage_found: Notify,
    pub(super) repaired_blocks: Counter,
    pub(super) failed_repairs: Counter,
    pub(super) listed_blocks: Counter,
    pub(super) journal_repairs: Counter,
}

impl ServerMetrics {
    pub(super) fn note_checksum_error(&self) {
        self.checksum_errors.add(1);
        self.damage_found.notify_one();
    }

    /// Counts the data of `request`, and returns the histogram for its duration.
    pub(super) fn count(&self, request: &Request) -> Option<&Histogram> {
        match request {
            Request::Read(read) => {
                self.read_bytes.add(u64::from(read.length));
                Some(&self.reads)
            }
            Request::Mutate { mutation, .. } => {
                self.written_bytes.add(mutation_codec::body_len(mutation) as u64);
                Some(&self.writes)
            }
            Request::Forward(_, ordered) => {
                self.written_bytes.add(mutation_codec::body_len(&ordered.mutation) as u64);
                Some(&self.forwarded_writes)
            }
            Request::Member(request) => match request {
                MemberRequest::Flush { .. } => Some(&self.flushes),
                MemberRequest::List { chunks: None, .. }
                | MemberRequest::Fetch { .. }
                | MemberRequest::Install { .. }
                | MemberRequest::Serve { .. } => Some(&self.repair_requests),
                MemberRequest::List { chunks: Some(_), .. } | MemberRequest::Digests { .. } => None,
            },
            Request::Applied { .. }
            | Request::Journal(..)
            | Request::ListChanges(_)
            | Request::Ping { .. }
            | Request::HasRoom { .. }
            | Request::Status => None,
        }
    }

    /// Adds the current values to `into`.
    pub(super) fn collect(&self, into: &mut Snapshot) {
        for (request, histogram) in [
            ("read", &self.reads),
            ("write", &self.writes),
            ("replicate", &self.forwarded_writes),
            ("flush", &self.flushes),
            ("repair", &self.repair_requests),
        ] {
            into.set_histogram(&catalog::BLOCK_REQUEST_DURATION, request, histogram);
        }
        into.set_labeled(&catalog::BLOCK_BYTES, "read", self.read_bytes.get());
        into.set_labeled(&catalog::BLOCK_BYTES, "write", self.written_bytes.get());
        into.set_labeled(&catalog::BLOCK_REPAIRS, "repaired", self.repaired_blocks.get());
        into.set_labeled(&catalog::BLOCK_REPAIRS, "failed", self.failed_repairs.get());
        into.set(&catalog::CHECKSUM_ERRORS, self.checksum_errors.get());
        into.set(&catalog::LISTED_BLOCKS, self.listed_blocks.get());
        into.set(&catalog::JOURNAL_REPAIRS, self.journal_repairs.get());
    }
}
