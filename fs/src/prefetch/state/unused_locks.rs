//! The exclusive locks from batches that nothing has used yet.
//!
//! `rm -r` takes the locks of whole trees long before it reaches them, so they stay until it pauses.

use std::collections::BTreeSet;

use world::Time;

use super::IDLE_TIMEOUT;
use crate::layout::geometry::InodeNo;

/// Bounds the memory of a walk that never pauses to a few MiB.
const MAX_UNUSED: usize = 1 << 18;

#[derive(Default)]
pub(crate) struct UnusedLocks {
    inodes: BTreeSet<InodeNo>,
    /// When a batch last began or ended, or one of its locks was used.
    last_progress: Time,
}

impl UnusedLocks {
    pub(crate) fn add(&mut self, inos: &[InodeNo], now: Time) {
        self.inodes.extend(inos);
        self.last_progress = now;
    }

    /// Records a use of the exclusive lock of `ino`.
    pub(crate) fn on_use(&mut self, ino: InodeNo, now: impl FnOnce() -> Time) {
        if self.inodes.remove(&ino) {
            self.last_progress = now();
        }
    }

    /// The unused locks, once the walk has paused or has too many of them.
    pub(crate) fn take(&mut self, now: Time) -> Vec<InodeNo> {
        let is_due =
            now.since(self.last_progress) >= IDLE_TIMEOUT || self.inodes.len() > MAX_UNUSED;
        if is_due { std::mem::take(&mut self.inodes).into_iter().collect() } else { Vec::new() }
    }
}
