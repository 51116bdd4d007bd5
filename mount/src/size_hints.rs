//! Telling the kernel sizes, in order with truncations (`docs/decisions/0017-sizes-told.md`). The kernel takes any size that is
//! larger than its own: one from before a truncation must not reach it after the answer to that. When sizes are told is not known here.

use std::time::Duration;

use fuse::{Ino, Notifier, Size};
use tokio::sync::RwLock;

use crate::in_flight::{Range, free_page};

/// How long a size is waited for that has been sent: the kernel has it then, and waits for a page to no purpose.
const PATIENCE: Duration = fs::HELD_BACK.saturating_mul(2);

/// The sizes that are on their way to the kernel; each shares the lock from before it was looked at.
#[derive(Default)]
pub(crate) struct Sizes(RwLock<()>);

impl Sizes {
    /// The kernel learns the size of a file, unless requests hold every page of its end.
    pub(crate) async fn tell(
        &self,
        notifier: &Notifier,
        ino: Ino,
        size: fs::SizeNow<'_>,
        flying: &[(u64, Range)],
    ) {
        let _on_its_way = self.0.read().await;
        if let Some(bytes) = size()
            && let Some(free_page) = free_page(bytes, flying)
        {
            notifier.tell_size(ino, Size { bytes, free_page }, PATIENCE).await;
        }
    }

    /// Waits for the sizes that were looked at before now, each of which has a deadline. Says whether there were any.
    pub(crate) async fn outwait(&self) -> bool {
        let any = self.0.try_write().is_err();
        if any {
            drop(self.0.write().await);
        }
        any
    }
}
