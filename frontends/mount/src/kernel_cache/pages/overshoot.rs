//! Keeps reads away from an append that the kernel has placed beyond the end of a truncated file.
//!
//! After the reply, the kernel raises its size to the end that it had assumed. A `read` that has a padded
//! page in hand then returns zeros. Without valid attributes, each `read` begins with a GETATTR, so
//! those wait until the kernel has taken the size. A later READ lowers it again.

use std::time::Duration;

use fuse::{Ino, Process};

use super::{PageCache, size::wait_for_requests};
use crate::{
    bug::Bug,
    kernel_cache::{kernel::Measurement, range::FileRange, timing::REPLY_DELAY},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// Lets the waiting reads go on if the write is cancelled.
pub(crate) struct Overshooting<'a>(&'a PageCache, Ino);

impl Drop for Overshooting<'_> {
    fn drop(&mut self) {
        self.0.lookups.with(self.1, |inode| inode.file.cancel_unanswered_overshoot());
    }
}

impl PageCache {
    /// Call this before announcing such an append, and keep the result until then. Returns once the
    /// earlier reads have ended.
    pub(crate) async fn begin_overshoot(&self, ino: Ino) -> Overshooting<'_> {
        let overshooting = Overshooting(self, ino);
        if Bug::ReadsBesideOvershoot.is_enabled()
            || self.lookups.with(ino, |it| it.uses_size && it.file.begin_overshoot()) != Some(true)
        {
            return overshooting;
        }
        self.invalidate_attributes(ino).await;
        // The second round is for the READs that were on their way during the first.
        for is_first in [true, false] {
            let pending = self.in_flight.overlapping(ino, FileRange::ALL);
            if is_first || !pending.is_empty() {
                wait_for_requests(&self.world, &self.in_flight, ino, &pending).await;
                // The callers have yet to copy their pages.
                self.world.clock.sleep(REPLY_DELAY).await;
            }
        }
        overshooting
    }

    /// See [`crate::kernel_cache::inodes::cached_file::CachedFile::overshoot`].
    pub(crate) fn overshoot(&self, ino: Ino) -> Option<(u64, Option<u64>)> {
        self.lookups.with(ino, |inode| inode.file.overshoot(self.world.clock.now()))?
    }

    /// Waits until the kernel has applied `write`.
    pub(crate) async fn wait_for_overshoot(&self, ino: Ino, write: u64, reader: Process) {
        let Some(mut probe) = self.size_probe(reader, ino) else { return };
        let clock = &self.world.clock;
        let began = clock.now();
        while let Some((_, size)) = self.overshoot(ino).filter(|it| it.0 == write) {
            if Bug::OvershootWaitsEnd.is_enabled() && clock.now().since(began).as_secs() >= 3
                || size.is_some() && Some(probe.measure().await) == size.map(Measurement::Size)
            {
                self.lookups.with(ino, |inode| inode.file.end_overshoot(write));
                return;
            }
            clock.sleep(CHECK_INTERVAL).await;
        }
    }
}
