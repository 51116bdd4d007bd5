//! Invalidation of the kernel's caches: pages, attributes, sizes and names.
//!
//! A notification blocks while a request holds the page or directory that it concerns. Each kind
//! therefore has its own threads and descriptors, the queues are bounded and merge per inode, and
//! every wait has a deadline.

mod invalidation;
mod names;
mod prune;
mod queue;
mod size;

use std::{
    os::fd::OwnedFd,
    sync::{
        Arc,
        atomic::{AtomicI32, Ordering},
    },
    time::Duration,
};

use rustix::io::Errno;
use world::{Time, World};

pub use self::{
    invalidation::Invalidation,
    names::{StaleName, kernel_expires_names},
};
use self::{
    invalidation::{MergeClass, MergedInvalidation},
    names::Batches,
    queue::{Queue, Refused},
};
use crate::{
    init::background_limit,
    intake::is_runnable,
    kernel_version::KernelVersion,
    options::MAX_THREADS,
    readers::Readers,
    reply_barrier::ReplyBarrier,
    root::Root,
    runner::{Cancellation, PendingOperations},
    types::Ino,
    write_backlog::Urgency,
};

/// An invalidation timed out: the kernel holds a page or directory lock for a request that has no
/// reply yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out invalidating inode {0:?} in the kernel: a request on it has no reply yet")]
pub struct InvalidationTimeout(pub Ino);

/// Maximum number of inodes in each queue.
const MAX_QUEUED_INODES: usize = 4096;
/// Threads per queue. A notification that is blocked on a page must not delay the others, or two
/// mounts could deadlock.
const THREADS_PER_QUEUE: usize = 4;
/// How often a waiting invalidation checks whether its queue needs another thread.
const ADD_THREAD_AFTER: Duration = Duration::from_millis(100);
/// The most threads that a queue gets while all its threads are blocked.
const MAX_THREADS_PER_QUEUE: usize = 1024;
/// The state of a size hint that no thread has taken.
const QUEUED: i32 = 0;
/// How long pausing or stopping a queue waits for notifications in progress.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Older kernels refuse a shared mapping of a descriptor that bypasses the page cache.
const MAPS_DIRECT_FILES_SINCE: KernelVersion = KernelVersion(6, 6);
/// Older kernels cache the attributes in a SETATTR reply, however late the caller receives it.
const DETECTS_LATE_SETATTR_SINCE: KernelVersion = KernelVersion(6, 16);
/// The oldest kernel on which the mount relies on pages being dropped before a direct write.
const DROPS_PAGES_SINCE: KernelVersion = KernelVersion(6, 16);

/// `FUSE_NOTIFY_INVAL_INODE`.
const NOTIFY_INVAL_INODE: i32 = 2;

/// Invalidates the kernel's caches. Cheap to clone. Never await a notification from a request that
/// holds what the notification needs, such as a locked page.
#[derive(Clone)]
pub struct Notifier {
    shared: Arc<Shared>,
}

struct Shared {
    world: World,
    pages: Queue<(Ino, MergeClass), MergedInvalidation>,
    /// The hints for an inode, oldest first. Each has the state [`QUEUED`], or the ID of the thread
    /// that took it.
    sizes: Queue<Ino, Vec<(SizeHint, Arc<AtomicI32>)>>,
    names: Queue<Ino, Batches>,
    prunes: Queue<(), Vec<Ino>>,
    barrier: Arc<ReplyBarrier>,
    readers: Arc<Readers>,
    pending: Arc<PendingOperations>,
    kernel: KernelVersion,
    background_limit: u16,
    root: Root,
}

/// A lower bound on a file's size, for [`Notifier::send_size_hint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeHint {
    /// The file size in bytes.
    pub bytes: u64,
    /// The offset of a page that no request has locked, at most 1 MiB before the end of the file.
    pub free_page: u64,
}

impl Notifier {
    /// Starts the notifier threads, each with a duplicate of `device`. They run until
    /// [`Notifier::stop`].
    pub(crate) fn start(
        world: &World,
        device: &OwnedFd,
        barrier: Arc<ReplyBarrier>,
        readers: Arc<Readers>,
        pending: Arc<PendingOperations>,
        root: Root,
    ) -> std::io::Result<Self> {
        let kernel = KernelVersion::detect();
        let shared = Arc::new(Shared {
            world: world.clone(),
            pages: Queue::new(MAX_QUEUED_INODES),
            sizes: Queue::new(MAX_QUEUED_INODES),
            names: Queue::new(MAX_QUEUED_INODES),
            prunes: Queue::new(1),
            barrier,
            readers,
            pending,
            kernel,
            background_limit: background_limit(),
            root,
        });
        for _ in 0..THREADS_PER_QUEUE {
            let (pages, for_pages) = (device.try_clone()?, shared.clone());
            world.tasks.thread("fuse-pages", Box::new(move || for_pages.serve_pages(&pages)));
            let (sizes, for_sizes) = (device.try_clone()?, shared.clone());
            world.tasks.thread("fuse-sizes", Box::new(move || for_sizes.serve_sizes(&sizes)));
            let (names, for_names) = (device.try_clone()?, shared.clone());
            world.tasks.thread("fuse-names", Box::new(move || for_names.serve_names(&names)));
        }
        let (prunes, for_prunes) = (device.try_clone()?, shared.clone());
        world.tasks.thread("fuse-prune", Box::new(move || for_prunes.serve_prunes(&prunes)));
        Ok(Self { shared })
    }

    /// Whether a descriptor that bypasses the page cache can be mapped like any other.
    #[must_use]
    pub fn maps_direct_files(&self) -> bool {
        self.shared.kernel >= MAPS_DIRECT_FILES_SINCE
    }

    /// Whether the kernel lets the attributes in a SETATTR reply expire at once, if an invalidation has
    /// overtaken that reply.
    #[must_use]
    pub fn detects_late_setattr_replies(&self) -> bool {
        self.shared.kernel >= DETECTS_LATE_SETATTR_SINCE
    }

    /// Whether the kernel drops cached pages before a write that bypasses them.
    #[must_use]
    pub fn drops_pages_before_direct_write(&self) -> bool {
        self.shared.kernel >= DROPS_PAGES_SINCE
    }

    /// Whether an invalidation waits for the WRITEs of mapped pages that were sent before it began.
    #[must_use]
    pub fn waits_for_write_back(&self) -> bool {
        self.shared.kernel.waits_for_write_back()
    }

    /// Waits until the file system has received every request that the kernel has queued by now, or
    /// until `deadline`.
    pub async fn wait_for_queued_requests(&self, deadline: Time) {
        let Shared { world, readers, pending, background_limit, .. } = &*self.shared;
        while world.clock.now() < deadline {
            let finished = pending.total().saturating_sub(pending.count());
            readers.wait_for_queued_requests(deadline).await;
            // At its limit, the kernel keeps further background requests out of the queue.
            let most_pending = pending.total().saturating_sub(finished);
            if most_pending + MAX_THREADS as u64 <= u64::from(*background_limit) {
                return;
            }
            world.clock.sleep(Duration::from_millis(1)).await;
        }
    }

    /// Raises the kernel's cached size of a file to at least `size`. The size never takes effect
    /// after this returns.
    ///
    /// Call this before [`Notifier::invalidate`]. The kernel discards replies to GETATTR requests
    /// that predate an invalidation, and a read would then use a size that may be very old. The
    /// size takes effect at once. The notification may then block on a locked page, which is not
    /// worth waiting for, and is checked after each `timeout`.
    pub async fn send_size_hint(&self, ino: Ino, size: SizeHint, timeout: Duration) {
        let sender = Arc::new(AtomicI32::new(QUEUED));
        let world = &self.shared.world;
        let done = loop {
            let hints = vec![(size, Arc::clone(&sender))];
            match self.shared.sizes.push(&ino, hints, |old, new| old.extend(new)) {
                Ok(done) => break done,
                Err(Refused::Stopped) => return,
                Err(Refused::Full) => world.clock.sleep(Duration::from_millis(1)).await,
            }
        };
        let mut done = std::pin::pin!(done);
        while world.until(world.clock.now() + timeout, &mut done).await.is_err() {
            match sender.load(Ordering::SeqCst) {
                QUEUED => self.add_thread_if_all_busy(&self.shared.sizes, Shared::serve_sizes),
                thread if is_runnable(thread) => {}
                _ => return,
            }
        }
    }

    /// Invalidates pages and attributes of an inode. The kernel first writes back pages that were
    /// dirtied through a mapping. READs and WRITEs on the inode must be served meanwhile.
    ///
    /// # Errors
    /// [`InvalidationTimeout`] after `timeout`. The invalidation may still complete later.
    pub async fn invalidate(
        &self,
        ino: Ino,
        invalidation: Invalidation,
        timeout: Duration,
    ) -> Result<(), InvalidationTimeout> {
        let world = &self.shared.world;
        let deadline = world.clock.now() + timeout;
        let mut done = loop {
            match self.shared.pages.push(
                &(ino, invalidation.merge_class()),
                invalidation.clone().into(),
                MergedInvalidation::merge,
            ) {
                Ok(done) => break done,
                Err(Refused::Stopped) => return Ok(()),
                Err(Refused::Full) if world.clock.now() >= deadline => {
                    return Err(InvalidationTimeout(ino));
                }
                Err(Refused::Full) => world.clock.sleep(Duration::from_millis(1)).await,
            }
        };
        // A dropped sender means that the notifier was stopped, so no kernel cache is left.
        while world
            .until(deadline.min(world.clock.now() + ADD_THREAD_AFTER), &mut done)
            .await
            .is_err()
        {
            if world.clock.now() >= deadline {
                tracing::warn!(
                    ?ino,
                    "kernel cache invalidation timed out: a request on the inode has no reply yet"
                );
                return Err(InvalidationTimeout(ino));
            }
            self.add_thread_if_all_busy(&self.shared.pages, Shared::serve_pages);
        }
        Ok(())
    }

    /// Fails the pending SETATTR of `ino` with `EIO`. The kernel sends no write-back during a
    /// truncation, so an invalidation that meets a dirty page waits for its end. Repeat this while
    /// the invalidation is blocked.
    pub fn fail_truncation(&self, ino: Ino) {
        self.shared.pending.cancel(Cancellation::Setattr(ino));
    }

    /// Fails all pending READs and WRITEs with `EIO` if there are so many that the kernel holds
    /// back others, or that they block all notifier threads. Repeat this while an invalidation is late.
    pub fn fail_io_if_saturated(&self) {
        let Shared { pages, pending, background_limit, .. } = &*self.shared;
        if pending.count() >= u64::from(*background_limit)
            || pages.is_starved(MAX_THREADS_PER_QUEUE)
        {
            pending.cancel(Cancellation::ReadsAndWrites);
        }
    }

    /// The busy threads may be blocked by a request that waits for a queued notification.
    fn add_thread_if_all_busy<K: Ord + Clone, V>(
        &self,
        queue: &Queue<K, V>,
        serve: fn(&Shared, &OwnedFd),
    ) {
        if queue.reserve_worker(THREADS_PER_QUEUE..MAX_THREADS_PER_QUEUE) {
            let shared = Arc::clone(&self.shared);
            let work = move || {
                if let Some(device) = shared.readers.device() {
                    serve(&shared, device);
                }
            };
            self.shared.world.tasks.thread("fuse-notify", Box::new(work));
        }
    }

    /// Pauses notifications during an unmount, where they would race with the mount's teardown.
    pub(crate) fn pause(&self) {
        self.shared.pages.pause(STOP_TIMEOUT);
        self.shared.sizes.pause(STOP_TIMEOUT);
        self.shared.names.pause(STOP_TIMEOUT);
        self.shared.prunes.pause(STOP_TIMEOUT);
    }

    /// Pauses notifications if none is queued or in progress. Returns whether it did.
    pub(crate) fn pause_if_idle(&self) -> bool {
        let Shared { pages, sizes, names, prunes, .. } = &*self.shared;
        let is_idle = pages.pause_if_idle()
            && sizes.pause_if_idle()
            && names.pause_if_idle()
            && prunes.pause_if_idle();
        if !is_idle {
            self.resume();
        }
        is_idle
    }

    /// Resumes notifications after a pause that left the connection alive.
    pub(crate) fn resume(&self) {
        self.shared.pages.resume();
        self.shared.sizes.resume();
        self.shared.names.resume();
        self.shared.prunes.resume();
    }

    /// Stops all notifications and releases their waiters. Blocks for up to four seconds if
    /// notifications are stuck.
    pub(crate) fn stop(&self) {
        self.shared.pages.stop(STOP_TIMEOUT);
        self.shared.sizes.stop(STOP_TIMEOUT);
        self.shared.names.stop(STOP_TIMEOUT);
        self.shared.prunes.stop(STOP_TIMEOUT);
    }

    /// Invalidates the attributes of an inode that a pending request keeps in the kernel. This never
    /// blocks, so the request itself may call it. The kernel discards the attributes in the replies to
    /// earlier GETATTR, LOOKUP and READDIRPLUS requests, but not those in others.
    pub fn expire_attributes(&self, ino: Ino) {
        if let Some(device) = self.shared.readers.device() {
            report("attributes", self.shared.invalidate_inode(device, ino, -1, 0));
        }
    }

    /// Keeps writes from delaying the kernel's queue until the result is dropped.
    #[must_use]
    pub fn begin_urgency(&self) -> Urgency {
        self.shared.readers.backlog.begin_urgency()
    }

    /// Whether the kernel's queue may hold old requests, because too many writes came before them.
    #[must_use]
    pub fn delays_requests(&self) -> bool {
        self.shared.readers.backlog.delays_requests()
    }
}

impl Shared {
    fn serve_pages(&self, device: &OwnedFd) {
        let thread = rustix::thread::gettid().as_raw_nonzero().get();
        self.pages.serve(|(ino, _), merged| {
            let _urgency = self.readers.backlog.begin_urgency();
            self.barrier.wait();
            let (offset, length): (i64, i64) = match merged.pages {
                None => (-1, 0),
                Some((from, to)) => {
                    let from = i64::try_from(from).unwrap_or(i64::MAX);
                    // A length of 0 means up to the end of the file.
                    (from, i64::try_from(to).map_or(0, |to| to.saturating_sub(from).max(1)))
                }
            };
            merged.report_start(thread);
            let sent = self.invalidate_inode(device, *ino, offset, length);
            merged.report_end(sent == Err(Errno::NOENT));
            report("inode", sent);
        });
    }

    /// With a negative `offset`, invalidates only the attributes.
    fn invalidate_inode(
        &self,
        device: &OwnedFd,
        ino: Ino,
        offset: i64,
        length: i64,
    ) -> Result<(), Errno> {
        let words =
            [self.root.node(ino).0.to_ne_bytes(), offset.to_ne_bytes(), length.to_ne_bytes()];
        send(device, NOTIFY_INVAL_INODE, words.as_flattened())
    }

    fn serve_sizes(&self, device: &OwnedFd) {
        let thread = rustix::thread::gettid().as_raw_nonzero().get();
        self.sizes.serve(|ino, hints| {
            let _urgency = self.readers.backlog.begin_urgency();
            // A smaller size may only have been read earlier. A truncation waits for all of them.
            hints.iter().for_each(|(_, sender)| sender.store(thread, Ordering::SeqCst));
            if let Some((size, _)) = hints.into_iter().max_by_key(|(size, _)| size.bytes) {
                report("size", size::send_size(device, *ino, size.free_page, size.bytes));
            }
        });
    }
}

/// A notification is encoded as a reply with request ID 0, and its code in the error field.
fn send(device: &OwnedFd, code: i32, payload: &[u8]) -> Result<(), Errno> {
    let mut message = Vec::with_capacity(16 + payload.len());
    message.extend_from_slice(&u32::try_from(16 + payload.len()).unwrap_or(u32::MAX).to_ne_bytes());
    message.extend_from_slice(&code.to_ne_bytes());
    message.extend_from_slice(&0_u64.to_ne_bytes());
    message.extend_from_slice(payload);
    rustix::io::retry_on_intr(|| rustix::io::write(device, &message)).map(|_| ())
}

fn report(what: &str, sent: Result<(), Errno>) {
    match sent {
        // The kernel has not cached the inode or name, so there is nothing to invalidate.
        Ok(()) | Err(Errno::NOENT | Errno::NOTDIR) => {}
        // Unmounted or aborted.
        Err(Errno::NODEV | Errno::NOTCONN | Errno::PERM) => {}
        Err(error) => tracing::warn!(what, %error, "the kernel rejected a FUSE notification"),
    }
}
