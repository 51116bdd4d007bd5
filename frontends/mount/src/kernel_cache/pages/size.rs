//! Prepares the kernel for each reply that carries a file's size (`docs/internals/kernel-caches.md#file-sizes`).
//!
//! The reply waits until the kernel has dropped the invalid ranges below that size. If the file's
//! pages are in use, a larger size is also sent ahead as a hint. The kernel may discard the reply,
//! and if it accepts a new size from a reply, it zeroes the rest of the last page without stopping readers.

use std::time::Duration;

use fuse::Ino;
use world::{Backoff, World};

use super::PageCache;
use crate::{
    bug::Bug,
    convert::{ino_in, ino_out},
    kernel_cache::{
        in_flight::{InFlightIo, PendingPages, unlocked_page},
        inodes::{CachedInode, cached_file::RangeState},
        range::FileRange,
        timing::REPLY_DELAY,
    },
};

/// The pauses while waiting for requests that have locked pages.
const BACKOFF: Backoff = Backoff::new(Duration::from_micros(200), Duration::from_millis(20));
/// How long the reply to a write waits for a READ that is lowering the kernel's size.
const MAX_WRITE_DELAY: Duration = Duration::from_millis(200);

impl PageCache {
    /// Call this last before replying with `entry`. Returns whether it had to wait. The lock may have
    /// moved meanwhile, so the kernel may not cache `entry` then.
    pub(crate) async fn announce(&self, entry: &mut fs::Entry) -> bool {
        let fs::Attributes { ino, kind, size, generation, .. } = entry.attributes;
        let must_wait = |inode: &mut CachedInode| {
            inode.generation == generation
                && (inode.file.announce(size) < size || inode.needs_hint(size))
        };
        if kind != fs::Kind::File || self.lookups.with(ino_out(ino), must_wait) != Some(true) {
            return false;
        }
        Box::pin(self.send_size(ino_out(ino), size)).await;
        entry.valid_until = self.world.clock.now();
        true
    }

    /// As [`PageCache::announce`], for a reply that the kernel never discards.
    pub(crate) async fn announce_unconditional(&self, entry: &mut fs::Entry) {
        self.announce(entry).await;
        self.note_unconditional_attributes(&entry.attributes);
    }

    pub(crate) fn note_unconditional_attributes(&self, attributes: &fs::Attributes) {
        let ino = ino_out(attributes.ino);
        let now = self.world.clock.now();
        self.lookups.with(ino, |it| it.file.note_unconditional_attributes(attributes.size, now));
    }

    pub(crate) async fn announce_listing(&self, listing: &mut [fs::DirEntry]) {
        let mut has_waited = false;
        for entry in listing.iter_mut().filter_map(|it| it.entry.as_mut()) {
            has_waited |= self.announce(entry).await;
        }
        if has_waited {
            let now = self.world.clock.now();
            let entries = listing.iter_mut().filter_map(|it| it.entry.as_mut());
            entries.for_each(|entry| entry.valid_until = now);
        }
    }

    /// Call this last before replying to a write. The kernel then raises its size to the end of
    /// `range`, even if an append went elsewhere. A buffered write cannot wait for an invalidation,
    /// because it may have locked a page.
    pub(crate) async fn announce_write(&self, ino: Ino, range: FileRange, is_buffered: bool) {
        let is_ready = |inode: &mut CachedInode| {
            !inode.file.is_lowering
                && (is_buffered || inode.file.announce(range.end()) == range.end())
        };
        if self.lookups.with(ino, is_ready) == Some(false) {
            Box::pin(async {
                // A write makes the kernel discard the GETATTR reply that would lower its size.
                let lowered = self.lookups.wait_until(ino, |inode| !inode.file.is_lowering);
                let _ = self.world.until(self.world.clock.now() + MAX_WRITE_DELAY, lowered).await;
                if !is_buffered {
                    self.drop_invalid_ranges(ino, range.end()).await;
                }
            })
            .await;
        }
        if is_buffered {
            self.note_unconditional_size(ino, range.end());
        } else {
            let now = self.world.clock.now();
            self.lookups.with(ino, |inode| inode.file.note_direct_write(range, now));
        }
    }

    pub(crate) fn note_unconditional_size(&self, ino: Ino, size: u64) {
        let now = self.world.clock.now();
        self.lookups.with(ino, |inode| inode.file.note_unconditional_size(size, now));
    }

    /// Notes the attributes in a reply that is about to be sent.
    pub(crate) fn note_reply(&self, attributes: &fs::Attributes) {
        let (ino, size) = (ino_out(attributes.ino), attributes.size);
        let max_size = self.lookups.with(ino, |inode| {
            inode.sharing.note_mtime(attributes.mtime);
            inode.file.note_replied_size(size);
            inode.file.max_size()
        });
        // A reply that has waited may only be older than an extension. The kernel then discards it.
        let has_shrunk = || {
            self.sessions
                .fs
                .read()
                .cached_size(attributes.ino)
                .is_some_and(|it| Some(it) < max_size)
        };
        if Some(size) < max_size && has_shrunk() && !Bug::GrowthBeforeZeroing.is_enabled() {
            self.delay_growth(ino, size);
        }
    }

    /// After it has taken a smaller size, the kernel waits for the last folio and zeroes its rest. If a
    /// READ has locked that folio, the file may have grown again by then.
    fn delay_growth(&self, ino: Ino, size: u64) {
        let folio_bytes = self.kernel.abilities().max_folio_bytes();
        let rest = FileRange::new(size, size.next_multiple_of(folio_bytes));
        let pending = self.in_flight.overlapping(ino, rest);
        if rest.is_empty() {
            return;
        }
        if pending.is_empty() {
            // That READ may not have arrived yet. An invalidation of the page waits for it.
            let id = self.lookups.next_range();
            self.lookups.with(ino, |inode| inode.uses_size.then(|| inode.file.note_cut(id, rest)));
            return;
        }
        let id = self.lookups.add_invalid(ino, rest, RangeState::Zeroing);
        let (world, in_flight) = (self.world.clone(), self.in_flight.clone());
        let lookups = self.lookups.clone();
        self.world.spawn("last page zeroed", async move {
            wait_for_requests(&world, &in_flight, ino, &pending).await;
            world.clock.sleep(REPLY_DELAY).await;
            lookups.remove_invalid(ino, id);
        });
    }

    /// Returns once the kernel may learn `size`.
    pub(crate) async fn drop_invalid_ranges(&self, ino: Ino, size: u64) {
        let is_done = |inode: &mut CachedInode| inode.file.announce(size) == size;
        loop {
            let changed = self.lookups.changed.notified();
            let due = |it: &mut CachedInode| (!is_done(it)).then(|| it.file.begin_dropping(size));
            let Some(ranges) = self.lookups.with(ino, due).flatten() else { return };
            for range in ranges {
                self.world.spawn("drop invalid range", self.invalidate_pages(ino, range));
            }
            changed.await;
        }
    }

    async fn send_size(&self, ino: Ino, size: u64) {
        let Some(notifier) = self.kernel.notifier.get().cloned() else { return };
        let has_unlocked_page =
            |locked: &[PendingPages]| unlocked_page(size, locked, fuse::page_size()).is_some();
        let pending = self.in_flight.overlapping(ino, FileRange::ALL);
        if !has_unlocked_page(&pending) {
            // Later requests are not awaited, since they might never cease.
            wait_for_requests(&self.world, &self.in_flight, ino, &pending).await;
        }
        self.drop_invalid_ranges(ino, size).await;
        let fs = self.sessions.fs();
        let locked = self.in_flight.overlapping(ino, FileRange::ALL);
        // The lock may have moved again, and a read may still use this size.
        let current = || fs.cached_size(ino_in(ino)).or(Some(size));
        // The size takes effect before the hint blocks on a page.
        let avoided = if has_unlocked_page(&locked) { &locked[..] } else { &[] };
        if let Some(sent) = self.size_hints.send(&notifier, ino, &current, avoided).await {
            let now = self.world.clock.now();
            self.lookups.with(ino, |inode| inode.file.note_hint(sent.min(size), now));
        }
        self.drop_invalid_ranges(ino, size).await;
    }
}

/// Waits until the `pending` requests on `ino` have completed. Each has a deadline.
pub(super) async fn wait_for_requests(
    world: &World,
    all: &InFlightIo,
    ino: Ino,
    pending: &[PendingPages],
) {
    let mut backoff = BACKOFF;
    while all.overlapping(ino, FileRange::ALL).iter().any(|io| pending.contains(io)) {
        backoff.wait(world).await;
    }
}
