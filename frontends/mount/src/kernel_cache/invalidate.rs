//! Implements [`fs::KernelCache`]: invalidates the kernel's caches when the file system gives up a
//! lock.

mod locked_folios;
mod mappings;
mod write_back;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use async_trait::async_trait;
use fuse::{Ino, Invalidation};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use world::{Time, World};

use crate::{
    bug::Bug,
    convert::{ino_in, ino_out},
    held_writes::HeldWrites,
    kernel_cache::{
        in_flight::{InFlightIo, PendingPages, unlocked_ranges},
        inodes::{LookupCounts, cached_file::RangeState},
        kernel::{Notifier, invalidate_fully},
        listings::Listings,
        names::Names,
        pages::size_hints::SizeHints,
        range::FileRange,
        timing::{INSTANTIATE_TIMEOUT, REPLY_DELAY},
    },
    sessions::KnownFiles as _,
};

/// A READ or WRITE that takes longer than this is assumed to be waiting for the lock that is being
/// revoked.
const BLOCKED_IO_THRESHOLD: Duration = fs::MAX_IO_PAUSE.saturating_mul(2);
/// The retry interval while waiting for the kernel to instantiate an inode.
const INSTANTIATE_RETRY_INTERVAL: Duration = Duration::from_millis(1);
/// The retry interval once the revocation has gone on.
const BACKGROUND_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of concurrent invalidations when all inodes are invalidated.
const MAX_CONCURRENT_INVALIDATIONS: usize = 256;

/// The kernel's caches of one mount.
#[derive(Clone)]
pub(crate) struct Invalidator {
    pub(crate) world: World,
    pub(crate) in_flight: Arc<InFlightIo>,
    pub(crate) held_writes: Arc<HeldWrites>,
    pub(crate) size_hints: Arc<SizeHints>,
    pub(crate) notifier: Notifier,
    pub(crate) lookups: Arc<LookupCounts>,
    pub(crate) names: Arc<Mutex<Names>>,
    pub(crate) listings: Arc<Mutex<Listings>>,
    /// The timeout of one invalidation.
    pub(crate) timeout: Duration,
}

impl Invalidator {
    async fn invalidate_inode(&self, ino: Ino, size: fs::CurrentSize<'_>) {
        self.invalidate_contents(ino, size).await;
        // Only now have all replies been sent that were computed under the lock.
        self.lookups.with_rights(ino, |rights| rights.was_revoked = true);
        if self.lookups.with(ino, |inode| std::mem::take(&mut inode.has_long_name)) == Some(true)
            && !Bug::RevokedFileKeepsName.is_enabled()
        {
            self.names.lock().revoked_files.insert(ino_in(ino));
        }
    }

    /// Invalidates the attributes and pages of `ino`, except pages that pending requests have
    /// locked.
    async fn invalidate_contents(&self, ino: Ino, size: fs::CurrentSize<'_>) {
        self.lookups.with(ino, |inode| {
            inode.sharing.note_shared(self.world.clock.now());
            inode.has_long_attributes = false;
            inode.file.lacks_attributes = true;
        });
        let pending = self.in_flight.overlapping(ino, FileRange::ALL);
        self.size_hints.send(&self.notifier, ino, size, &pending).await;
        for range in unlocked_ranges(&pending) {
            self.invalidate_range(ino, range).await;
        }
        if pending.is_empty() {
            return;
        }
        // Invalidating the attributes waits for replies that are computed but not yet sent. The
        // remaining requests either wait for the lock or are slow. The file system detects a slow
        // one and invalidates again.
        invalidate_fully(&self.notifier, ino, Invalidation::attributes(), self.timeout).await;
        for PendingPages { id, range, .. } in pending {
            if !self.defer_invalidation(ino, id, range) {
                self.invalidate_range(ino, range).await;
            }
        }
    }

    /// See [`InFlightIo::defer_invalidation`].
    fn defer_invalidation(&self, ino: Ino, id: u64, range: FileRange) -> bool {
        // The kernel does not lock every page of a write, so a read could find this one.
        let hide = || _ = self.lookups.add_invalid(ino, range, RangeState::Dropping);
        self.in_flight.defer_invalidation(ino, id, hide)
    }

    /// Invalidates `range` of `ino`. The kernel instantiates an inode only when the process that
    /// looked it up runs again, and then uses the attributes from that reply. So if the kernel
    /// reports no such inode while its lookup count is nonzero, retry. That process may in turn wait
    /// for this revocation, so the retries continue in the background after a while. That is soon if
    /// the process may be listing a directory behind a lookup that waits.
    async fn invalidate_range(&self, ino: Ino, range: FileRange) {
        let (clock, pause) = (&self.world.clock, INSTANTIATE_RETRY_INTERVAL);
        let deadline = clock.now() + INSTANTIATE_TIMEOUT;
        loop {
            let began = clock.now();
            if self.retry_until(began + REPLY_DELAY, pause, ino, range).await {
                return;
            }
            if clock.now() >= deadline || self.listings.lock().may_be_blocked_since(began) {
                break;
            }
        }
        // An open invalidates this range first.
        self.lookups.add_invalid(ino, FileRange::ALL, RangeState::Cached);
        let this = self.clone();
        self.world.spawn("invalidate late inode", async move {
            if !this.retry_until(deadline, pause, ino, FileRange::ALL).await {
                this.retry_until(Time::NEVER, BACKGROUND_RETRY_INTERVAL, ino, FileRange::ALL).await;
            }
        });
    }

    /// Returns `false` if the inode is still missing at `deadline`.
    async fn retry_until(
        &self,
        deadline: Time,
        pause: Duration,
        ino: Ino,
        range: FileRange,
    ) -> bool {
        let may_appear = || self.lookups.contains(ino) && !self.lookups.has_older_generations(ino);
        while !self.invalidate_once(ino, range).await && may_appear() {
            if self.world.clock.now() >= deadline {
                return false;
            }
            self.world.clock.sleep(pause).await;
        }
        true
    }

    /// Returns whether the kernel has the inode.
    async fn invalidate_once(&self, ino: Ino, range: FileRange) -> bool {
        let (clock, next) = (&self.world.clock, self.lookups.next_range());
        let invalidation = Invalidation::pages(range.start(), range.end());
        let (started, inode_missing) = (invalidation.started(), invalidation.inode_missing());
        let (notifier, timeout) = (self.notifier.clone(), self.timeout);
        let mut invalidated =
            Box::pin(async move { invalidate_fully(&notifier, ino, invalidation, timeout).await });
        while self.world.until(clock.now() + BLOCKED_IO_THRESHOLD, &mut invalidated).await.is_err()
        {
            if started.load(Ordering::Relaxed)
                && self.in_flight.defer_older_than(ino, clock.now() - BLOCKED_IO_THRESHOLD)
            {
                // A newer request has locked a page and waits for the lock. The invalidation
                // continues when that request completes, and reads wait until then.
                tracing::debug!(?ino, "invalidation deferred behind a pending request");
                let id = self.lookups.add_invalid(ino, range, RangeState::Dropping);
                let lookups = self.lookups.clone();
                self.world.spawn("deferred invalidation", async move {
                    invalidated.await;
                    lookups.note_dropped(ino, range, next);
                    lookups.remove_invalid(ino, id);
                });
                return true;
            }
        }
        let has_inode = !inode_missing.load(Ordering::Relaxed);
        if has_inode {
            self.lookups.note_dropped(ino, range, next);
        }
        has_inode
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl fs::KernelCache for Invalidator {
    async fn drop_pages(&self, ino: fs::InodeNo, size: fs::CurrentSize<'_>) {
        // Invalidate even without a lookup count: the reply that creates one may be in flight.
        self.invalidate_inode(ino_out(ino), size).await;
    }

    /// A WRITE that arrived after the lock had moved would carry an old copy of its page, and undo
    /// the changes of another mount. As for the invalidation itself, there is therefore no deadline.
    async fn wait_for_mapped_writes(&self, ino: fs::InodeNo) {
        if self.lookups.with(ino_out(ino), |inode| inode.file.is_dropping()) == Some(true) {
            self.write_back_around_requests(ino_out(ino)).await;
        }
        if !self.notifier.abilities().waits_for_write_back {
            self.wait_for_copied_pages(ino_out(ino)).await;
        }
        self.held_writes.completion(ino_out(ino)).await;
    }

    /// Only marks the directory. Removing a name needs the directory's kernel lock, whose holder
    /// may be waiting for this very revocation; the next path walk removes the changed names
    /// instead.
    async fn drop_names(&self, directory: fs::InodeNo) {
        self.names.lock().revoked(ino_out(directory), self.world.clock.now());
    }

    async fn drop_all(&self) {
        self.names.lock().all_revoked(self.world.clock.now());
        // Mappings come first, because nothing else stays readable after the lease.
        stream::iter(self.lookups.open_files())
            .for_each_concurrent(MAX_CONCURRENT_INVALIDATIONS, |ino| self.drop_mapped_pages(ino))
            .await;
        let all = self.lookups.all();
        stream::iter(all)
            .for_each_concurrent(MAX_CONCURRENT_INVALIDATIONS, |ino| {
                self.invalidate_inode(ino, &|| None)
            })
            .await;
    }
}
