//! Drops pages of a file from the kernel's cache because of this mount's own calls.
//!
//! The kernel changes its pages before it sends a WRITE, and may keep them after an error. It does
//! drop the attributes, so the next `read` sends a GETATTR, which waits for the invalid range.

use std::{sync::Arc, time::Duration};

use fs::Fs;
use fuse::{Ino, Invalidation};
use tokio::sync::oneshot;
use world::World;

use super::PageCache;
use crate::{
    convert::ino_in,
    kernel_cache::{
        in_flight::InFlightIo,
        inodes::{LookupCounts, cached_file::RangeState},
        kernel::{Notifier, invalidate_fully},
        pages::size_hints::SizeHints,
        range::FileRange,
    },
};

/// How often a failed write checks whether its invalidation waits for the reply.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// A range of a file in the kernel's cache. Its invalidation can outlive the request.
pub(crate) struct Pages {
    ino: Ino,
    range: FileRange,
    fs: Arc<Fs>,
    notifier: Option<Notifier>,
    in_flight: Arc<InFlightIo>,
    size_hints: Arc<SizeHints>,
    lookups: Arc<LookupCounts>,
    timeout: Duration,
}

impl Pages {
    pub(crate) fn new(cache: &PageCache, ino: Ino, range: FileRange) -> Self {
        Self {
            ino,
            range,
            fs: cache.sessions.fs(),
            notifier: cache.kernel.notifier.get().cloned(),
            in_flight: Arc::clone(&cache.in_flight),
            size_hints: Arc::clone(&cache.size_hints),
            lookups: Arc::clone(&cache.lookups),
            timeout: cache.kernel.invalidate_timeout,
        }
    }

    /// Invalidates the pages and the file's attributes.
    pub(crate) fn invalidate(self) -> impl Future<Output = ()> {
        let invalidation = Invalidation::pages(self.range.start(), self.range.end());
        self.send(invalidation)
    }

    /// Starts to drop the pages that a write has made invalid. Mappings send no GETATTR, so the reply should
    /// await the result. That does not wait for a page that the write has locked, which nobody can read.
    pub(crate) fn drop_for_write(self, world: &World) -> impl Future<Output = ()> {
        self.lookups.add_invalid(self.ino, self.range, RangeState::Dropping);
        let invalidation = Invalidation::exact_pages(self.range.start(), self.range.end());
        let notifier = self.notifier.clone();
        let sent = self.send(invalidation.clone());
        let (running, mut done) = oneshot::channel::<()>();
        world.spawn("drop pages of a write", async move {
            sent.await;
            drop(running);
        });
        async move {
            while world.until(world.clock.now() + CHECK_INTERVAL, &mut done).await.is_err() {
                if notifier.as_ref().is_some_and(|it| it.is_blocked(&invalidation)) {
                    return;
                }
            }
        }
    }

    /// As [`Self::drop_for_write`], for the write-back of a mapping. The kernel keeps those pages
    /// until the reply, and keeps the attributes that a `read` needs.
    pub(crate) async fn drop_refused_stores(self, world: &World) {
        self.lookups.add_invalid(self.ino, self.range, RangeState::Dropping);
        if let Some(notifier) = &self.notifier {
            invalidate_fully(notifier, self.ino, Invalidation::attributes(), self.timeout).await;
        }
        world.spawn("drop refused stores", self.invalidate());
    }

    /// Drops the pages in the background. They are in `state` until then.
    pub(super) fn drop_soon(self, world: &World, state: RangeState) {
        self.lookups.add_invalid(self.ino, self.range, state);
        world.spawn("drop invalid range", self.invalidate());
    }

    /// Sends the file's size, and then `invalidation`.
    fn send(self, invalidation: Invalidation) -> impl Future<Output = ()> {
        let Self { ino, range, fs, notifier, in_flight, size_hints, lookups, timeout } = self;
        let next = lookups.next_range();
        async move {
            if let Some(notifier) = notifier {
                let locked = in_flight.overlapping(ino, FileRange::ALL);
                size_hints.send(&notifier, ino, &|| fs.cached_size(ino_in(ino)), &locked).await;
                invalidate_fully(&notifier, ino, invalidation, timeout).await;
            }
            lookups.note_dropped(ino, range, next);
        }
    }
}
