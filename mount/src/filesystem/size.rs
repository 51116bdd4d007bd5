//! Makes sure that a read finds the size that another mount has given a file.
//!
//! The kernel discards a GETATTR reply that overlaps a write of its own to the file. The read that asked
//! would then end at an older size, so such a file gets a size hint before the reply.

use std::time::Duration;

use fuse::Ino;

use super::MountedFs;
use crate::{
    convert::ino_in,
    in_flight::{ALL, unlocked_page},
};

/// The first and the longest pause while a hint waits for requests that have locked its pages.
const FIRST_PAUSE: Duration = Duration::from_micros(200);
const MAX_PAUSE: Duration = Duration::from_millis(20);

impl MountedFs {
    /// Whether a write up to `end` extends a size that the kernel knows, so that it needs no hint.
    pub(super) fn extends_known_size(&self, ino: Ino, end: u64) -> bool {
        let known = self.lookups.note_writer(ino);
        end > known && self.fs.read().cached_size(ino_in(ino)).is_some_and(|size| size <= known)
    }

    /// The attributes of an open file, whose size the kernel has learnt even if it discards them.
    pub(super) async fn attributes_for_read(&self, ino: Ino) -> Result<fs::Entry, fs::Error> {
        let entry = self.fs().getattr_for_read(ino_in(ino)).await?;
        if !self.lookups.may_miss_size(ino, entry.attributes.size) {
            return Ok(entry);
        }
        Box::pin(self.send_size(ino, entry)).await
    }

    async fn send_size(&self, ino: Ino, mut entry: fs::Entry) -> Result<fs::Entry, fs::Error> {
        let (fs, pending) = (self.fs(), self.in_flight.overlapping(ino, ALL));
        if unlocked_page(entry.attributes.size, &pending, fuse::page_size()).is_none() {
            // Each request has a deadline. Later ones are not awaited, since they might never cease.
            let mut pause = FIRST_PAUSE;
            while self.in_flight.overlapping(ino, ALL).iter().any(|io| pending.contains(io)) {
                self.world.clock.sleep(pause).await;
                pause = MAX_PAUSE.min(pause * 2);
            }
            entry = fs.getattr_for_read(ino_in(ino)).await?;
        }
        let Some(notifier) = self.notifier.read().clone() else { return Ok(entry) };
        let size = entry.attributes.size;
        // The lock may have moved again, and the read may still use this size.
        let current = || fs.cached_size(ino_in(ino)).or(Some(size));
        let mut locked = self.in_flight.overlapping(ino, ALL);
        if unlocked_page(size, &locked, fuse::page_size()).is_none() {
            // The size takes effect before the hint blocks on a page.
            locked.clear();
        }
        self.size_hints.send(&notifier, ino, &current, &locked).await;
        self.lookups.confirm_size(ino, size);
        Ok(entry)
    }
}
