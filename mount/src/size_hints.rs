//! Sends size hints to the kernel, ordered with truncations (`docs/decisions/0017-file-size-notifications.md`).
//! The kernel accepts any size larger than its own, so a size read before a truncation must not
//! arrive after the truncation's reply.

use std::time::Duration;

use fuse::{Ino, Notifier, SizeHint};
use tokio::sync::RwLock;

use crate::in_flight::{Range, unlocked_page};

/// How long to wait for a hint once it is being sent. The kernel has applied the size by then, and
/// can only be blocked on a page.
const SEND_TIMEOUT: Duration = fs::MAX_IO_PAUSE.saturating_mul(2);

/// Each hint in flight holds this lock shared, from before it reads the size.
#[derive(Default)]
pub(crate) struct SizeHints(RwLock<()>);

impl SizeHints {
    /// Sends the file's size to the kernel, unless requests have locked every page near its end.
    pub(crate) async fn send(
        &self,
        notifier: &Notifier,
        ino: Ino,
        size: fs::CurrentSize<'_>,
        locked: &[(u64, Range)],
    ) {
        let _in_flight = self.0.read().await;
        if let Some(bytes) = size()
            && let Some(free_page) = unlocked_page(bytes, locked, fuse::page_size())
        {
            notifier.send_size_hint(ino, SizeHint { bytes, free_page }, SEND_TIMEOUT).await;
        }
    }

    /// Waits for the hints that have already read their size; each has a timeout. Returns whether
    /// there were any.
    pub(crate) async fn wait_for_pending(&self) -> bool {
        let any = self.0.try_write().is_err();
        if any {
            drop(self.0.write().await);
        }
        any
    }
}
