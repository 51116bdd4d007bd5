//! Keeps reads away from an append that the kernel has placed beyond the end of a truncated file.
//!
//! After the reply, the kernel raises its size to the end that it had assumed. A `read` that has a padded
//! page in hand then returns zeros. Without valid attributes, each `read` begins with a GETATTR, so
//! those wait until the kernel has taken the size. A later READ lowers it again.

use std::time::Duration;

use fuse::{Ino, Process};

use super::{PageCache, size::wait_for_requests};
use crate::{
    bug::InternalBug,
    kernel_cache::{
        in_flight::ALL,
        kernel::Measurement,
        timing::{OVERSHOOT_READ_DELAY, OVERSHOOT_WRITE_DELAY, REPLY_DELAY},
    },
};

const CHECK_INTERVAL: Duration = Duration::from_millis(1);

impl PageCache {
    /// Call this before announcing such an append. Returns once the earlier reads have ended.
    pub(crate) async fn begin_overshoot(&self, ino: Ino) {
        if InternalBug::ReadsBesideOvershoot.is_enabled()
            || self.lookups.with(ino, |it| it.uses_size && it.file.begin_overshoot()) != Some(true)
        {
            return;
        }
        self.invalidate_attributes(ino).await;
        self.world.clock.sleep(REPLY_DELAY).await;
        let pending = self.in_flight.overlapping(ino, ALL);
        let ended = wait_for_requests(&self.world, &self.in_flight, ino, &pending);
        let _ = self.world.until(self.world.clock.now() + OVERSHOOT_WRITE_DELAY, ended).await;
    }

    /// See [`crate::kernel_cache::inodes::cached_file::CachedFile::overshoot`].
    pub(crate) fn overshoot(&self, ino: Ino) -> Option<(u64, Option<u64>)> {
        self.lookups.with(ino, |inode| inode.file.overshoot(self.world.clock.now()))?
    }

    /// Waits until the kernel has applied `write`.
    pub(crate) async fn wait_for_overshoot(&self, ino: Ino, write: u64, reader: Process) {
        let Some(mut probe) = self.size_probe(reader, ino) else { return };
        let clock = &self.world.clock;
        let deadline = clock.now() + OVERSHOOT_READ_DELAY;
        while let Some((_, size)) = self.overshoot(ino).filter(|it| it.0 == write) {
            if clock.now() >= deadline
                || size.is_some() && Some(probe.measure().await) == size.map(Measurement::Size)
            {
                self.lookups.with(ino, |inode| inode.file.end_overshoot(write));
                return;
            }
            clock.sleep(CHECK_INTERVAL).await;
        }
    }
}
