//! Keeps the pages of a direct write out of the kernel's cache until the write is applied
//! (`docs/internals/kernel-caches.md#direct-io`).
//!
//! The kernel drops these pages before it sends the request, but a page fault can cache them again. A
//! store to such a page would later send its old bytes back, and undo the write.

use std::collections::BTreeMap;

use fuse::{Ino, Invalidation};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::PageCache;
use crate::{
    bug::Bug,
    kernel_cache::{kernel::invalidate_fully, range::FileRange},
};

/// The direct writes in flight, by file and number.
pub(super) type DirectWrites = Mutex<BTreeMap<(Ino, u64), DirectWrite>>;

pub(super) struct DirectWrite {
    pages: FileRange,
    /// The pages of the READs that wait for the write. Dropping this ends their wait.
    waiting: watch::Sender<Vec<FileRange>>,
}

/// While this exists, the kernel has no valid page of a write.
pub(crate) struct Exclusion<'a> {
    writes: &'a DirectWrites,
    key: (Ino, u64),
}

impl Drop for Exclusion<'_> {
    fn drop(&mut self) {
        self.writes.lock().remove(&self.key);
    }
}

impl PageCache {
    /// Drops the pages of `range`, and makes new READs of them wait.
    pub(crate) async fn exclude_pages(&self, ino: Ino, range: FileRange) -> Exclusion<'_> {
        let pages = range.whole_pages(fuse::page_size());
        let key = (ino, self.lookups.next_range());
        let (waiting, reads) = watch::channel(Vec::new());
        self.direct_writes.lock().insert(key, DirectWrite { pages, waiting });
        let exclusion = Exclusion { writes: &self.direct_writes, key };
        // A call can have several requests, and the kernel drops its pages only before the first.
        let may_be_cached = self.lookups.has_read(ino, self.may_be_dirty(ino));
        if may_be_cached || !self.kernel.abilities().drops_before_writing {
            Box::pin(self.drop_around_reads(ino, pages, reads)).await;
        }
        exclusion
    }

    /// A waiting READ proves that its pages are gone. It has locked new ones, and so blocks their
    /// invalidation.
    async fn drop_around_reads(
        &self,
        ino: Ino,
        pages: FileRange,
        mut reads: watch::Receiver<Vec<FileRange>>,
    ) {
        let Some(notifier) = self.kernel.notifier.get() else { return };
        loop {
            let rest = pages.without(reads.borrow_and_update().iter().copied());
            let drop_rest = async {
                for range in rest {
                    let what = Invalidation::exact_pages(range.start(), range.end());
                    invalidate_fully(notifier, ino, what, self.kernel.invalidate_timeout).await;
                }
            };
            tokio::select! {
                biased;
                () = drop_rest => return,
                _ = reads.changed() => {}
            }
        }
    }

    /// Call this when a READ of `pages` has arrived. A later write waits for that READ instead.
    pub(super) async fn wait_for_direct_writes(&self, ino: Ino, pages: FileRange) {
        if Bug::FaultOvertakesWrite.is_enabled() {
            return;
        }
        let mut ends = Vec::new();
        for (_, write) in self.direct_writes.lock().range((ino, 0)..=(ino, u64::MAX)) {
            if write.pages.overlaps(pages) {
                write.waiting.send_modify(|reads| reads.push(pages));
                ends.push(write.waiting.subscribe());
            }
        }
        for mut end in ends {
            while end.changed().await.is_ok() {}
        }
    }
}
