//! The life cycle of a mount: mounting, remounting, replacing the file system after a reconnect,
//! and unmounting.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use fs::Fs;
use fuse::{Ended, ExtraOptions, MountFlags, Options, Session};
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use tokio::sync::{oneshot, watch};
use world::{World, background};

use crate::kernel_cache::lifetimes::{Expiry, Suspension};
use crate::{
    advisory_locks::AdvisoryLocks,
    convert::{ino_in, ino_out},
    dirty_pages,
    error::Error,
    filesystem::{MountedFs, snapshots::RecentReaders},
    kernel_cache::{
        inodes::LookupCounts,
        invalidate::Invalidator,
        kernel::{Kernel, Notifier, linux::Linux},
        lifetimes::{Lifetimes, review_long_names},
        names::{Names, walks::Walks},
        pages::PageCache,
        replies::Replies,
        rights::Rights,
        stale_retries::StaleRetries,
    },
    memory,
    monitoring::Monitor,
    sessions::Sessions,
    status::Status,
    teardown::Teardown,
    tool_requests::ToolRequests,
};
use fuse::InvalidationTimeout;
use world::Time;

/// An invalidation can only be blocked by a request, so it gets this much longer than a request.
const INVALIDATE_MARGIN: Duration = Duration::from_secs(60);
/// How long an unmount waits for the kernel to send the modified pages of mappings.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A file system mounted in the kernel. Dropping it unmounts, but does not close the file system.
pub struct Mount {
    pub(crate) session: Session,
    pub(crate) mounted: Arc<MountedFs>,
    pub(crate) invalidator: Arc<Invalidator>,
    /// The kernel enforces `ro`, so the file system may accept changes after a remount.
    mounted_read_only: bool,
}

/// Mounts `fs` on `path`, always with `noatime`. The file system must have been started. Tools can read
/// `description` from the attribute [`control::DAEMON`](crate::control::DAEMON).
///
/// On a `fuseblk` mount, another process's `umount` returns only after the caller has reacted to
/// [`Mount::ended`] with [`Mount::unmount`].
///
/// # Errors
/// If mounting fails. Nothing is mounted then, and `fs` remains usable.
#[world::compile_once]
pub async fn serve(
    world: &World,
    fs: Arc<Fs>,
    path: &Path,
    options: &Options,
    mut extra: ExtraOptions,
    description: String,
) -> Result<Mount, Error> {
    // To update an access time, a read would have to take the file away from all other readers.
    extra.no_atime = true;
    let mounted = new_mounted_fs(world, &fs, options, extra, description);
    mounted.reference_root().await?;
    let session = fuse::serve(world, mounted.clone(), path, options, extra).await?;
    Ok(Mount::attach(session, mounted, options))
}

/// Configures `fs` for a mount, and returns the state of a mount whose kernel knows nothing yet.
pub(crate) fn new_mounted_fs(
    world: &World,
    fs: &Arc<Fs>,
    options: &Options,
    extra: ExtraOptions,
    description: String,
) -> Arc<MountedFs> {
    fs.set_atime_updates(!extra.no_atime && !options.read_only);
    if options.read_only {
        fs.allow_write_upgrade();
    }
    let lookups = Arc::new(LookupCounts::default());
    let current = Arc::new(RwLock::new(fs.clone()));
    let monitor = Arc::new(Monitor::new(extra.log_slower_than));
    let kernel = Arc::new(Kernel {
        notifier: OnceLock::new(),
        connection: OnceLock::new(),
        direct_read: extra.direct_read,
        invalidate_timeout: options.answer_within.saturating_add(INVALIDATE_MARGIN),
    });
    let requests = Arc::downgrade(&kernel);
    let sessions = Arc::new(Sessions::new(world, &current, lookups.clone(), &monitor, requests));
    let stale = Arc::new(StaleRetries::new(world, &sessions));
    let pages = Arc::new(PageCache::new(world, &sessions, &lookups, &kernel));
    let root = extra.root.map_or(fs::InodeNo::ROOT, ino_in);
    let replies = Replies {
        world: world.clone(),
        sessions: sessions.clone(),
        lookups: lookups.clone(),
        kernel: kernel.clone(),
        pages: pages.clone(),
        stale: stale.clone(),
        monitor: monitor.clone(),
        allows_caching: !options.synchronous,
        names: Arc::new(Names::new(fs.cache_capacity()).into()),
        lifetimes: Lifetimes::default(),
        walks: Walks::default(),
        owner_refreshes: Arc::default(),
    };
    let rights = Arc::new(Rights {
        world: world.clone(),
        kernel: kernel.clone(),
        lookups: lookups.clone(),
        names: replies.names.clone(),
        stale: stale.clone(),
    });
    let tools = ToolRequests {
        sessions: sessions.clone(),
        stale: stale.clone(),
        description: description.into(),
        describe_status: OnceLock::new(),
        root,
    };
    let mounted = Arc::new(MountedFs {
        world: world.clone(),
        locks: AdvisoryLocks::new(world, &sessions),
        kernel,
        monitor,
        lookups,
        sessions,
        stale,
        pages,
        rights,
        replies,
        tools,
        listings: Arc::default(),
        mapped_writes: Arc::default(),
        recent_readers: RecentReaders::default(),
        teardown: Teardown::new(extra.fuseblk),
        synchronous: options.synchronous,
        root,
    });
    fs.show_snapshots_in(mounted.root);
    mounted
}

/// Makes the revocations of `mounted` reach the kernel behind `notifier`.
pub(crate) fn connect_caches(mounted: &MountedFs, notifier: Notifier) -> Arc<Invalidator> {
    let world = &mounted.world;
    let review = review_long_names(
        world.clone(),
        Arc::downgrade(&mounted.kernel),
        mounted.replies.names.clone(),
    );
    background::spawn(world, "review long names", review);
    let invalidator = Arc::new(Invalidator {
        world: world.clone(),
        in_flight: mounted.pages.in_flight.clone(),
        held_writes: mounted.sessions.held_writes.clone(),
        size_hints: mounted.pages.size_hints.clone(),
        notifier: notifier.clone(),
        lookups: mounted.lookups.clone(),
        names: mounted.replies.names.clone(),
        listings: mounted.listings.clone(),
        timeout: mounted.kernel.invalidate_timeout,
    });
    mounted.fs().attach_kernel(invalidator.clone());
    // Revocations can reach the kernel only from here on. Earlier replies had a cache lifetime of
    // zero.
    let is_first = mounted.kernel.notifier.set(notifier).is_ok();
    assert!(is_first, "a mount is attached to one connection");
    invalidator
}

/// Applies each remount to the file system. Ends with the session.
async fn follow_flags(mounted: Arc<MountedFs>, mut flags: watch::Receiver<Option<MountFlags>>) {
    while flags.changed().await.is_ok() {
        let current = *flags.borrow_and_update();
        apply_flags(&mounted.fs(), current);
        // The kernel requests no write-back when a plain FUSE mount becomes read-only, or when a
        // mount is removed while the file system is still in use elsewhere.
        if current.is_none_or(|current| current.read_only) {
            let mounted = mounted.clone();
            mounted.world.clone().spawn("write-back after remount", async move {
                if let Err(error) = mounted.sessions.sync_mount().await {
                    tracing::debug!(%error, "write-back after a remount or unmount failed");
                }
            });
        }
    }
}

fn apply_flags(fs: &Fs, flags: Option<MountFlags>) {
    if let Some(flags) = flags {
        fs.set_atime_updates(!flags.no_atime && !flags.read_only);
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.mounted.teardown.disarm();
    }
}

impl Mount {
    /// Connects the file system of `mounted` to the kernel's caches.
    pub(crate) fn attach(session: Session, mounted: Arc<MountedFs>, options: &Options) -> Self {
        let (world, fs) = (&mounted.world, mounted.fs());
        apply_flags(&fs, *session.flags().borrow());
        background::spawn(world, "mount flags", follow_flags(mounted.clone(), session.flags()));
        if let Some(connection) = session.connection() {
            mounted.kernel.connection.get_or_init(|| connection);
        }
        mounted.replies.walks.walkers.get_or_init(|| session.walkers());
        let supervise =
            memory::supervise(world.clone(), Arc::downgrade(&mounted), session.notifier());
        background::spawn(world, "mount memory", supervise);
        session.limit_unanswered_writes(fs.cache_capacity());
        let invalidator = connect_caches(&mounted, Arc::new(Linux::new(world, &session)));
        if let Some(limit) = session.dirty_limit() {
            let supervise = dirty_pages::supervise(
                world.clone(),
                Arc::downgrade(&mounted),
                Arc::downgrade(&invalidator),
                limit,
                mounted.mapped_writes.clone(),
            );
            background::spawn(world, "dirty pages", supervise);
        }
        Self { session, mounted, invalidator, mounted_read_only: options.read_only }
    }

    /// The mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.session.path()
    }

    /// The kernel's connection number, for the watchdog; `None` if the mount was removed right
    /// after mounting.
    #[must_use]
    pub const fn connection(&self) -> Option<u32> {
        self.session.connection()
    }

    /// Completes when the mount has ended, including by another process's `umount`. The caller must
    /// then call [`Mount::unmount`] to close the file system.
    pub async fn ended(&self) -> Ended {
        tokio::select! {
            biased;
            ended = self.session.ended() => ended,
            () = self.mounted.teardown.requested() => Ended::Unmounted,
        }
    }

    /// Unmounts, waits for the operations in flight, writes everything back and releases the locks.
    /// With `force`, open files do not prevent this, and their users get errors.
    ///
    /// # Errors
    /// [`fuse::Error::Busy`] without `force`: the mount stays in place, unchanged. After any other
    /// error, such as failed write-back or exceeding `timeout`, the file system is unmounted.
    pub async fn unmount(&self, timeout: Duration, force: bool) -> Result<(), Error> {
        self.unmount_with(timeout, force, Box::pin(async {})).await
    }

    /// As [`Mount::unmount`]. Another process's `umount` also waits for `after_close`.
    ///
    /// # Errors
    /// As [`Mount::unmount`].
    #[world::compile_once]
    pub async fn unmount_with(
        &self,
        timeout: Duration,
        force: bool,
        after_close: BoxFuture<'_, ()>,
    ) -> Result<(), Error> {
        let (world, held_writes) = (&self.mounted.world, &self.mounted.sessions.held_writes);
        if force && self.session.is_connected() {
            self.collect_mapped_pages().await;
        }
        let written = world.until(world.clock.now() + timeout, held_writes.wait_for_all()).await;
        self.unmount_and_close(timeout, force, after_close).await?;
        written.map_err(|_| fs::Error::Late("the write-back of mapped pages").into())
    }

    async fn unmount_and_close(
        &self,
        timeout: Duration,
        force: bool,
        after_close: BoxFuture<'_, ()>,
    ) -> Result<(), Error> {
        let teardown = &self.mounted.teardown;
        // This process's own `umount` must not wait for the write-back, which follows it.
        let was_armed = teardown.disarm_if_idle();
        if teardown.is_requested() && self.session.is_connected() {
            // Another process waits in `umount`, and the kernel sends no further requests.
            self.session.stop_notifications().await;
            let closed = self.fs().close().await;
            after_close.await;
            teardown.disarm();
            self.session.force_unmount(timeout).await?;
            return Ok(closed?);
        }
        teardown.disarm();
        let ended = if force {
            self.fs().stop_waiting();
            self.session.force_unmount(timeout).await
        } else {
            self.session.unmount(timeout).await
        };
        if let Err(error @ fuse::Error::Busy(_)) = ended {
            if was_armed {
                teardown.arm();
            }
            return Err(error.into());
        }
        // Write back even if the unmount did not finish cleanly.
        let closed = self.fs().close().await;
        ended?;
        Ok(closed?)
    }

    /// Makes the kernel send the pages that programs have changed through mappings. It would drop them
    /// with the connection.
    pub async fn collect_mapped_pages(&self) {
        let mounted = Arc::clone(&self.mounted);
        let invalidator = Arc::clone(&self.invalidator);
        let world = &self.mounted.world;
        let (running, ended) = oneshot::channel::<()>();
        world.spawn("collect mapped pages", async move {
            dirty_pages::drop_dirty_pages(&mounted, &invalidator).await;
            drop(running);
        });
        let _ = world.until(world.clock.now() + COLLECT_TIMEOUT, ended).await;
    }

    /// Aborts the kernel's connection. All pending requests fail at once.
    ///
    /// # Errors
    /// If the kernel does not permit it.
    pub fn abort(&self) -> Result<(), Error> {
        Ok(self.session.abort()?)
    }

    /// The file system that currently serves the mount.
    #[must_use]
    pub fn fs(&self) -> Arc<Fs> {
        self.mounted.fs()
    }

    /// Replaces the [failed](Fs::failure) file system with `next`, a new instance on the same volume.
    /// Open files stay open. A descriptor that has lost changes, advisory locks or its file fails
    /// with `EIO` until it is closed.
    ///
    /// # Errors
    /// If an open file cannot be reached. `next` is not installed then.
    #[world::compile_once]
    pub async fn replace_fs(&self, next: Arc<Fs>) -> Result<(), fs::Error> {
        apply_flags(&next, *self.session.flags().borrow());
        if self.mounted_read_only {
            next.allow_write_upgrade();
        }
        next.show_snapshots_in(self.mounted.root);
        next.attach_kernel(self.invalidator.clone());
        self.mounted.sessions.switch_to(next, &*self.invalidator, &self.mounted.locks.owners).await
    }

    /// Sets why the cluster refuses a new session, or the mounted snapshot. While it does, the mount
    /// counts as failed, and calls fail instead of waiting.
    pub fn set_refusal(&self, reason: Option<&str>) {
        *self.mounted.sessions.refusal.lock() = reason.map(str::to_owned);
    }

    /// Whether the mount serves calls, and what it has lost. Never waits for the cluster.
    #[must_use]
    pub fn status(&self) -> Status {
        self.mounted.sessions.status()
    }

    /// A function that returns [`Mount::status`], or `None` once the mount is gone.
    pub fn status_reader(&self) -> impl Fn() -> Option<Status> + Send + Sync + use<> {
        let mounted = Arc::downgrade(&self.mounted);
        move || Some(mounted.upgrade()?.sessions.status())
    }

    /// Sets how the attribute [`control::STATE`](crate::control::STATE) shows the status. Only the
    /// first call has an effect.
    pub fn describe_status_with(
        &self,
        describe: impl Fn(&Status) -> String + Send + Sync + 'static,
    ) {
        self.mounted.tools.describe_status.get_or_init(|| Box::new(describe));
    }

    /// The metrics and the recent paths of the mount.
    #[must_use]
    pub fn monitor(&self) -> Arc<Monitor> {
        Arc::clone(&self.mounted.monitor)
    }

    /// A function that returns the path of an unsaved file within the mount, as far as it is known.
    pub fn unsaved_paths(&self) -> impl Fn(&fs::UnsavedFile) -> PathBuf + Send + Sync + use<> {
        let monitor = self.monitor();
        let root = ino_out(self.mounted.root);
        move |file| {
            let link = file.name.as_ref().map(|(directory, name)| (ino_out(*directory), &name[..]));
            monitor.paths.lock().copy_path(root, ino_out(file.ino), link)
        }
    }

    /// Statistics of the kernel interface.
    #[must_use]
    pub fn stats(&self) -> Stats {
        Stats { waited: self.session.waited(), known: self.invalidator.lookups.count() as u64 }
    }

    /// Makes all that the kernel caches end with the lease, for as long as the result exists. Call this
    /// before a handover: the successor may be unable to remove such names.
    ///
    /// # Errors
    /// If a directory is still locked in the kernel at `deadline`.
    pub async fn end_long_lifetimes(
        &self,
        deadline: Time,
    ) -> Result<Suspension<'_>, InvalidationTimeout> {
        let mounted = &self.mounted;
        let notifier = &self.invalidator.notifier;
        let kernel = Expiry { world: &mounted.world, notifier, names: &mounted.replies.names };
        mounted.replies.lifetimes.suspend(&kernel, &mounted.lookups, deadline).await
    }

    /// Whether all changes that the daemon has received are certainly durable.
    #[must_use]
    pub fn is_saved(&self) -> bool {
        self.mounted.sessions.held_writes.is_empty() && self.fs().is_saved(fs::InodeNo::ROOT)
    }

    /// Writes the whole mount back, once the result is awaited.
    ///
    /// # Errors
    /// If the write-back fails. [`Self::loss_check`] reports the changes that were lost earlier.
    pub fn write_back(&self) -> impl Future<Output = fuse::Result<()>> + Send + use<> {
        let sessions = Arc::clone(&self.mounted.sessions);
        async move { sessions.sync_mount().await }
    }

    /// A function that returns whether the mount has lost changes since this call, or has an earlier
    /// loss that no sync has reported.
    pub fn loss_check(&self) -> impl Fn() -> bool + Send + Sync + use<> {
        let sessions = Arc::clone(&self.mounted.sessions);
        let before = sessions.status().losses.sessions;
        move || {
            sessions.descriptors.has_unreported_loss() || sessions.status().losses.sessions > before
        }
    }

    /// A function that returns how the mount serves hidden readers at that moment.
    pub fn read_path(&self) -> impl Fn() -> fs::ReadPath + Send + Sync + use<> {
        let kernel = Arc::downgrade(&self.mounted.kernel);
        move || kernel.upgrade().map(|it| it.read_path()).unwrap_or_default()
    }
}

/// Statistics of a mount's kernel interface, for status output and tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Operations that had to wait for a lock or the disk.
    pub waited: u64,
    /// Inodes that the kernel references.
    pub known: u64,
}
