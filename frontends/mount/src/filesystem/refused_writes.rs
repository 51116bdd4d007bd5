//! Removes the bytes of a failed write from the page cache.
//!
//! The kernel changes its pages before it sends a WRITE, and may keep them after an error. It does
//! drop the attributes, so the next `read` sends a GETATTR, which waits for the invalid range.

use std::time::Duration;

use fuse::{Ino, Invalidation};
use tokio::sync::oneshot;

use super::MountedFs;
use crate::{cached_file::RangeState, in_flight::Range};

/// How often a failed write checks whether its invalidation waits for the reply.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// The longest delay of that reply.
const MAX_REPLY_DELAY: Duration = Duration::from_secs(1);

impl MountedFs {
    /// As [`Self::drop_refused_pages`], for the write-back of a mapping. The kernel keeps those pages
    /// until the reply, and keeps the attributes that a `read` needs.
    pub(super) async fn drop_refused_stores(&self, ino: Ino, range: Range) {
        self.lookups.add_invalid(ino, range, RangeState::Dropping);
        let notifier = self.notifier.read().clone();
        if let Some(notifier) = notifier {
            // After a timeout, the invalidation of the pages still follows.
            let _ = notifier.invalidate(ino, Invalidation::attributes(), MAX_REPLY_DELAY).await;
        }
        self.world.spawn("drop refused stores", self.invalidate_pages(ino, range));
    }

    /// Starts to drop the pages of `range`. Mappings send no GETATTR, so the reply should await the
    /// result. That does not wait for a page that the write has locked, which nobody can read.
    pub(super) fn drop_refused_pages(&self, ino: Ino, range: Range) -> impl Future<Output = ()> {
        self.lookups.add_invalid(ino, range, RangeState::Dropping);
        let pages = Invalidation::exact_pages(range.0, range.1);
        let invalidated = self.send_invalidation(ino, range, pages.clone());
        let (running, mut done) = oneshot::channel::<()>();
        self.world.spawn("drop refused pages", async move {
            invalidated.await;
            drop(running);
        });
        async move {
            let clock = &self.world.clock;
            let deadline = clock.now() + MAX_REPLY_DELAY;
            while self.world.until(clock.now() + CHECK_INTERVAL, &mut done).await.is_err() {
                if pages.is_blocked() || clock.now() >= deadline {
                    return;
                }
            }
        }
    }
}
