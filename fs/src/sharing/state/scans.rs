//! Detects that another mount is scanning files that this mount has just written.

use std::collections::BTreeSet;

use lockservice::Span;

use crate::layout::{geometry::InodeNo, span::inodes_in};

/// Revocations of this many dirty inodes within one tick indicate that another mount is scanning
/// files that this mount wrote.
const SCAN_THRESHOLD: usize = 16;

#[derive(Default)]
pub(crate) struct ScanDetector {
    /// The inodes that needed flushing when they were revoked, since the last tick.
    revoked: BTreeSet<InodeNo>,
}

impl ScanDetector {
    pub(crate) fn tick(&mut self) {
        self.revoked.clear();
    }

    /// Records a revocation of `span`. Returns `true`, at most once per tick, when it reaches
    /// [`SCAN_THRESHOLD`].
    pub(crate) fn record(&mut self, span: Span, needs_flush: impl Fn(InodeNo) -> bool) -> bool {
        let Some(range) = inodes_in(span).filter(|_| self.revoked.len() < SCAN_THRESHOLD) else {
            return false;
        };
        let inos = (range.start.0..range.end.0).take(SCAN_THRESHOLD).map(InodeNo);
        self.revoked.extend(inos.filter(|ino| ino.is_valid() && needs_flush(*ino)));
        self.revoked.len() >= SCAN_THRESHOLD
    }
}
