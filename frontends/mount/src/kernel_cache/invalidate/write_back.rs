//! Makes sure that the kernel has passed on all stores through mappings before a lock moves.
//!
//! An invalidation writes dirty pages back, but a revocation does not always wait for all of that: it
//! defers an invalidation that is stuck behind a request, and older kernels write back copies.

use std::time::Duration;

use fuse::{Ino, Invalidation};
use futures_util::{StreamExt as _, stream::FuturesUnordered};

use super::{BLOCKED_IO_THRESHOLD, Invalidator};
use crate::kernel_cache::{
    in_flight::{ALL, Range, subtract},
    kernel::invalidate_fully,
};

/// The polling interval while waiting for write-back that the kernel began before an invalidation.
const WRITE_BACK_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Invalidator {
    /// Invalidates all pages of `ino` but those of pending requests. A new request can block such a
    /// pass, so another pass then starts beside it.
    pub(crate) async fn write_back_around_requests(&self, ino: Ino) {
        let mut passes = FuturesUnordered::new();
        loop {
            let skipped = self.in_flight.blocking(ino);
            passes.push(self.invalidate_exactly(ino, subtract(ALL, &skipped)));
            tokio::select! {
                biased;
                _ = passes.next() => return,
                () = self.wait_for_blocking_request(ino, &skipped) => {}
            }
        }
    }

    async fn invalidate_exactly(&self, ino: Ino, ranges: Vec<Range>) {
        for (from, to) in ranges {
            let pages = Invalidation::exact_pages(from, to);
            invalidate_fully(&self.notifier, ino, pages, self.timeout).await;
        }
    }

    /// Returns when a request outside `known` has been pending at two checks in a row.
    async fn wait_for_blocking_request(&self, ino: Ino, known: &[(u64, Range)]) {
        let mut new = Vec::new();
        loop {
            self.world.clock.sleep(BLOCKED_IO_THRESHOLD).await;
            let mut pending = self.in_flight.blocking(ino);
            if pending.iter().any(|request| new.contains(request)) {
                return;
            }
            pending.retain(|request| !known.contains(request));
            new = pending;
        }
    }

    /// Waits for write-back that an invalidation does not wait for, before Linux 6.16.
    pub(super) async fn wait_for_copied_pages(&self, ino: Ino) {
        let clock = &self.world.clock;
        // The kernel holds back write-back until a truncation has returned.
        self.notifier.wait_for_queued_requests().await;
        let blocker = || self.lookups.with(ino, |it| it.file.write_back_blocker(clock.now()))?;
        let truncation = blocker();
        while truncation.is_some() && blocker() == truncation {
            clock.sleep(WRITE_BACK_POLL_INTERVAL).await;
        }
        loop {
            self.notifier.wait_for_queued_requests().await;
            if !self.in_flight.has_non_blocking_write(ino) {
                return;
            }
            // The reply may make the kernel send a newer copy of the same page.
            clock.sleep(WRITE_BACK_POLL_INTERVAL).await;
        }
    }
}
