//! Drops the pages that mappings can read, while requests wait for a lease.
//!
//! A notification unmaps its range and then drops the pages in order. If it blocks at one page, a
//! fault maps the later ones again without a request. So no notification may stay blocked:
//!
//! - the WRITE of a dirty page is acknowledged at once (`held_writes`);
//! - the pages that pending requests have locked are skipped, and a new request starts a new round;
//! - a request that blocks the notification in another way fails.

use std::{pin::pin, sync::atomic::Ordering, time::Duration};

use fuse::{Ino, Invalidation};
use futures_util::{StreamExt as _, stream::FuturesUnordered};

use super::{Invalidator, locked_folios::CHECKS_UNTIL_BLOCKED};
use crate::kernel_cache::{
    in_flight::{IoKind, PendingPages, unlocked_ranges},
    range::FileRange,
};

/// How often a notification that has not returned is examined.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl Invalidator {
    /// Returns when no page of `ino` that was cached at the time of the call can be read.
    pub(crate) async fn drop_mapped_pages(&self, ino: Ino) {
        // This waits for the replies that were computed under the lease.
        self.run_until_done(self.notify(ino, Invalidation::attributes())).await;
        let mut rounds = FuturesUnordered::new();
        loop {
            for PendingPages { id, range, .. } in self.in_flight.overlapping(ino, FileRange::ALL) {
                self.defer_invalidation(ino, id, range);
            }
            let locked = self.in_flight.locked_pages(ino);
            let known = locked.iter().map(|it| it.id).max();
            let locked = self.run_until_done(self.find_locked_folios(ino, locked)).await;
            let to_invalidation = |it: FileRange| Invalidation::exact_pages(it.start(), it.end());
            let parts: Vec<_> = unlocked_ranges(&locked).into_iter().map(to_invalidation).collect();
            rounds.push(self.run_round(ino, parts.clone(), locked));
            tokio::select! {
                biased;
                _ = rounds.next() => return,
                () = self.wait_for_new_request(ino, &parts, known) => {}
            }
        }
    }

    /// Invalidates `parts`, and then the last page of each write-back among `locked`.
    async fn run_round(&self, ino: Ino, parts: Vec<Invalidation>, locked: Vec<PendingPages>) {
        for part in parts {
            self.notify(ino, part).await;
        }
        for PendingPages { kind, range, .. } in locked {
            if kind != IoKind::MappedWrite {
                continue;
            }
            let page = Invalidation::exact_pages(range.start(), range.end());
            // The start suffices: the notification blocks only if the page is locked and unreadable.
            let started = page.started();
            let mut notified = pin!(self.notify(ino, page));
            while !started.load(Ordering::Relaxed) {
                if self.world.until(self.next_check(), &mut notified).await.is_ok() {
                    break;
                }
            }
        }
    }

    /// Returns when a request after `known` may be blocking one of `parts`. Meanwhile, fails the
    /// requests that no new round can avoid.
    async fn wait_for_new_request(&self, ino: Ino, parts: &[Invalidation], known: Option<u64>) {
        let mut blocked_checks = 0;
        loop {
            self.world.clock.sleep(CHECK_INTERVAL).await;
            self.notifier.fail_io_if_saturated();
            let is_blocked = parts.iter().any(|part| self.notifier.is_blocked(part));
            blocked_checks = if is_blocked { blocked_checks + 1 } else { 0 };
            if blocked_checks < CHECKS_UNTIL_BLOCKED {
                continue;
            }
            let is_new = |it: &PendingPages| Some(it.id) > known;
            let new: Vec<_> = self.in_flight.locked_pages(ino).into_iter().filter(is_new).collect();
            if !new.is_empty() {
                // The write-back of dirty pages appears here too, but does not stay.
                self.world.clock.sleep(CHECK_INTERVAL).await;
                if self.in_flight.locked_pages(ino).iter().any(|it| new.contains(it)) {
                    return;
                }
            }
            let now = self.world.clock.now();
            if self.lookups.with(ino, |it| it.file.write_back_blocker(now)).flatten().is_some() {
                self.notifier.fail_truncation(ino);
            }
        }
    }

    /// Waits for notifications that can be delayed only by a lack of threads.
    async fn run_until_done<T>(&self, notified: impl Future<Output = T>) -> T {
        let mut notified = pin!(notified);
        loop {
            match self.world.until(self.next_check(), &mut notified).await {
                Ok(result) => return result,
                Err(_) => self.notifier.fail_io_if_saturated(),
            }
        }
    }

    fn next_check(&self) -> world::Time {
        self.world.clock.now() + CHECK_INTERVAL
    }

    async fn notify(&self, ino: Ino, invalidation: Invalidation) {
        if let Err(error) = self.notifier.invalidate(ino, invalidation, self.timeout).await {
            tracing::error!(%error, "mapped pages may be stale; unmount and mount again");
        }
    }
}
