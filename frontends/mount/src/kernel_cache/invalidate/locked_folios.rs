//! Finds out which pages a pending write has locked.
//!
//! The last folio of a write is either locked and not up to date, or unlocked and perhaps dirty. FUSE
//! tells neither that nor the folio's size. But the invalidation of a locked page sleeps without a WRITE.

use std::{pin::pin, time::Duration};

use fuse::{Ino, Invalidation, MAX_FOLIO_BYTES};

use super::Invalidator;
use crate::{
    bug::Bug,
    kernel_cache::{
        in_flight::{IoKind, PendingPages},
        kernel::invalidate_fully,
        range::FileRange,
    },
};

/// How often the invalidation of a page that may be locked is examined.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// A notification counts as blocked if it sleeps at this many checks in a row.
pub(super) const CHECKS_UNTIL_BLOCKED: u32 = 3;

impl Invalidator {
    /// Replaces the last page of each buffered write in `pending` with the range that the write has locked.
    pub(super) async fn find_locked_folios(
        &self,
        ino: Ino,
        mut pending: Vec<PendingPages>,
    ) -> Vec<PendingPages> {
        for write in pending.iter_mut().filter(|io| io.kind.is_buffered_write()) {
            write.range = self.locked_folio(ino, write.range).await;
        }
        pending
    }

    /// A folio is aligned to its size. So one page tells whether it also has the other half of the next
    /// larger block.
    async fn locked_folio(&self, ino: Ino, page: FileRange) -> FileRange {
        if page.is_empty() || !self.stays_locked(ino, page).await {
            return FileRange::EMPTY;
        }
        let is_read =
            |page| self.in_flight.overlapping(ino, page).iter().any(|io| io.kind == IoKind::Read);
        let mut folio = page;
        while folio.len() < MAX_FOLIO_BYTES && !Bug::WriteLocksOnePage.is_enabled() {
            let block = folio.whole_pages(2 * folio.len());
            let start = if block.start() == folio.start() { folio.end() } else { block.start() };
            let other = FileRange::at(start, page.len());
            // A READ may also arrive during the invalidation.
            if is_read(other) || !self.stays_locked(ino, other).await || is_read(other) {
                break;
            }
            folio = block;
        }
        folio
    }

    /// Invalidates `page`. Returns `true` if the notification waits for the page's lock.
    async fn stays_locked(&self, ino: Ino, page: FileRange) -> bool {
        let page = Invalidation::exact_pages(page.start(), page.end());
        let mut invalidated =
            pin!(invalidate_fully(&self.notifier, ino, page.clone(), self.timeout));
        let mut blocked_checks = 0;
        while blocked_checks < CHECKS_UNTIL_BLOCKED {
            let next_check = self.world.clock.now() + CHECK_INTERVAL;
            if self.world.until(next_check, &mut invalidated).await.is_ok() {
                return false;
            }
            let is_asleep = self.notifier.is_blocked(&page);
            self.notifier.wait_for_queued_requests().await;
            let is_locked = is_asleep && !self.in_flight.has_mapped_write(ino);
            blocked_checks = if is_locked { blocked_checks + 1 } else { 0 };
        }
        true
    }
}
