//! Makes sure that the kernel has passed on all stores through mappings before a lock moves.
//!
//! An invalidation writes dirty pages back, but a revocation does not always wait for all of that: it
//! defers an invalidation that is stuck behind a request, and older kernels write back copies.

use std::time::Duration;

use fuse::{Ino, Invalidation};
use futures_util::{StreamExt as _, stream::FuturesUnordered};

use super::{BLOCKED_IO_THRESHOLD, Invalidator};
use crate::kernel_cache::{
    in_flight::{PendingPages, unlocked_ranges},
    kernel::invalidate_fully,
};

/// The polling interval while waiting for the kernel's write-back.
const WRITE_BACK_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Invalidator {
    /// Invalidates all pages of `ino` that no pending request has locked. A new request can block such a
    /// pass, so another pass then starts beside it.
    pub(crate) async fn write_back_around_requests(&self, ino: Ino) {
        let mut passes = FuturesUnordered::new();
        loop {
            let skipped = self.in_flight.blocking(ino);
            passes.push(self.run_pass(ino, skipped.clone()));
            tokio::select! {
                biased;
                _ = passes.next() => return,
                () = self.wait_for_blocking_request(ino, &skipped) => {}
            }
        }
    }

    async fn run_pass(&self, ino: Ino, skipped: Vec<PendingPages>) {
        for range in unlocked_ranges(&self.find_locked_folios(ino, skipped).await) {
            let pages = Invalidation::exact_pages(range.start(), range.end());
            invalidate_fully(&self.notifier, ino, pages, self.timeout).await;
        }
    }

    /// Returns when a request outside `known` has been pending at two checks in a row.
    async fn wait_for_blocking_request(&self, ino: Ino, known: &[PendingPages]) {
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
            if !self.in_flight.has_mapped_write(ino) {
                return;
            }
            // The reply may make the kernel send a newer copy of the same page.
            clock.sleep(WRITE_BACK_POLL_INTERVAL).await;
        }
    }
}
