//! Sends size hints to the kernel, ordered with truncations (`docs/internals/kernel-caches.md#file-sizes`).
//! The kernel accepts any size larger than its own, so a size read before a truncation must not
//! arrive after the truncation's reply.

use std::{sync::Arc, time::Duration};

use fuse::{Ino, SizeHint};
use tokio::sync::RwLock;

use crate::{
    bug::Bug,
    kernel_cache::{
        in_flight::{PendingPages, unlocked_page},
        inodes::LookupCounts,
        kernel::Notifier,
    },
};

/// How often to check whether a hint is blocked on a page. The kernel has applied the size then.
const CHECK_INTERVAL: Duration = fs::MAX_IO_PAUSE.saturating_mul(2);
/// The same for a hint that is expected to block, because its own READ has locked the page.
const EXPECTED_BLOCK_INTERVAL: Duration = Duration::from_millis(1);

pub(crate) struct SizeHints {
    lookups: Arc<LookupCounts>,
    /// Each hint in flight holds this lock shared, from before it reads the size.
    in_flight: RwLock<()>,
}

impl SizeHints {
    pub(crate) fn new(lookups: Arc<LookupCounts>) -> Self {
        Self { lookups, in_flight: RwLock::default() }
    }

    /// Sends the file's size to the kernel, up to its first invalid range. Returns what was sent:
    /// nothing if requests have locked every page near the end.
    pub(crate) async fn send(
        &self,
        notifier: &Notifier,
        ino: Ino,
        size: fs::CurrentSize<'_>,
        locked: &[PendingPages],
    ) -> Option<u64> {
        let _in_flight = self.in_flight.read().await;
        let size = size().filter(|_| !Bug::NoSizeHint.is_enabled())?;
        let bytes = self.lookups.with(ino, |inode| inode.file.announce(size))?;
        let free_page = unlocked_page(bytes, locked, fuse::page_size())?;
        notifier.send_size_hint(ino, SizeHint { bytes, free_page }, CHECK_INTERVAL).await;
        Some(bytes)
    }

    /// As [`Self::send`], but does not stop before `filled`, and may block on a locked page. The kernel
    /// must have no valid page between its size and `filled`.
    pub(crate) async fn send_past_locked_pages(
        &self,
        notifier: &Notifier,
        ino: Ino,
        size: fs::CurrentSize<'_>,
        filled: u64,
        locked: &[PendingPages],
    ) -> Option<u64> {
        let _in_flight = self.in_flight.read().await;
        let size = size().filter(|_| !Bug::NoSizeHint.is_enabled())?;
        let bytes = self.lookups.with(ino, |it| it.file.announce(size))?.max(filled.min(size));
        let page = |locked| unlocked_page(bytes, locked, fuse::page_size());
        let hint = SizeHint { bytes, free_page: page(locked).or_else(|| page(&[]))? };
        notifier.send_size_hint(ino, hint, EXPECTED_BLOCK_INTERVAL).await;
        Some(bytes)
    }

    /// Waits for the hints that have already read their size. Returns whether there were any.
    pub(crate) async fn wait_for_pending(&self) -> bool {
        let any = self.in_flight.try_write().is_err();
        if any {
            drop(self.in_flight.write().await);
        }
        any
    }
}
