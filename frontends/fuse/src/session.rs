//! The life cycle of a FUSE session: checking the mount point, mounting, running the event-loop
//! threads, and unmounting or aborting.

pub(crate) mod handover;

use std::{
    fs::{File, OpenOptions},
    io::Write as _,
    os::fd::{AsFd, AsRawFd as _, OwnedFd, RawFd},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::sync::watch;
use world::{Time, World, procfs::Task};

use crate::{
    Error, ExtraOptions, FileSystem, MountFlags, Mounted, Options,
    adapter::Adapter,
    attach::MountRequest,
    dirty_limit::DirtyLimit,
    fusectl,
    init::Negotiated,
    lock_waits::LockWaits,
    mount_point,
    notify::Notifier,
    own_mount::{FlagWatcher, OwnMount},
    process,
    readers::Readers,
    reply_barrier::ReplyBarrier,
    root::Root,
    runner::{PendingOperations, Runner},
    walker::Walkers,
};

/// How long a forced unmount lets remaining users finish before it aborts the connection.
const FORCE_GRACE: Duration = Duration::from_millis(500);

/// How a session ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The file system was unmounted, by this process or another.
    Unmounted,
    /// The event loop failed.
    Failed(String),
}

/// A mounted file system. Dropping the session unmounts it, lazily if it is in use.
pub struct Session {
    world: World,
    path: PathBuf,
    connection: Option<u32>,
    own: Arc<OwnMount>,
    watcher: FlagWatcher,
    notifier: Notifier,
    ended: watch::Receiver<Option<Ended>>,
    parts: Parts,
    /// The descriptor on which fuser reads and replies. It is open while the event loop runs.
    channel: RawFd,
}

/// Mounts `fs` on `path`.
///
/// # Errors
/// One variant per cause: see [`Error`]. After an error, nothing is mounted.
pub async fn serve<F: FileSystem>(
    world: &World,
    fs: Arc<F>,
    path: &Path,
    options: &Options,
    extra: ExtraOptions,
) -> Result<Session, Error> {
    let path = match check_mount_point(world, path, options.hide).await {
        Err(Error::Dead(path)) if extra.replace_dead => path,
        checked => checked?,
    };
    let (parts, adapter) = Parts::new(world, fs, options, extra);
    let request = MountRequest { options: options.clone(), extra };
    let (at, for_attach) = (path.clone(), world.clone());
    let session = world.blocking(move || request.attach(&for_attach, adapter, &at)).await?;
    let own = OwnMount::find(&path, duplicate(session.as_fd())?)?;
    if let Some(mounted) = own.mounted() {
        set_read_ahead(mounted, options.read_ahead);
    }
    Session::start(world, path, parts, session, own)
}

/// What a session shares with its event-loop threads.
struct Parts {
    barrier: Arc<ReplyBarrier>,
    pending: Arc<PendingOperations>,
    readers: Arc<Readers>,
    lock_waits: Arc<LockWaits>,
    negotiated: Arc<OnceLock<Negotiated>>,
    root: Root,
    expects_destroy: bool,
    keeps_no_atime: bool,
    threads: usize,
    /// The PID namespace in which the mount was made.
    pid_namespace: String,
}

impl Parts {
    fn new<F: FileSystem>(
        world: &World,
        fs: Arc<F>,
        options: &Options,
        extra: ExtraOptions,
    ) -> (Self, Adapter<F>) {
        let parts = Self {
            barrier: Arc::default(),
            pending: Arc::default(),
            readers: Readers::new(world),
            lock_waits: Arc::default(),
            negotiated: Arc::default(),
            root: Root(extra.root.unwrap_or(crate::Ino::ROOT)),
            expects_destroy: extra.fuseblk,
            keeps_no_atime: extra.no_atime,
            threads: options.threads.max(1),
            pid_namespace: process::pid_namespace(),
        };
        if extra.fuseblk {
            pin_mount_namespace();
            parts.readers.expect_destroy();
        }
        let runner = Runner::new(
            world,
            parts.barrier.clone(),
            parts.pending.clone(),
            parts.readers.clone(),
            options.answer_within,
        );
        let adapter = Adapter {
            fs,
            runner,
            root: parts.root,
            lock_waits: parts.lock_waits.clone(),
            negotiated: parts.negotiated.clone(),
            idmap: extra.idmap,
        };
        (parts, adapter)
    }
}

/// Keeps this process's mount namespace open until the process exits.
///
/// If the daemon is the last process of the namespace, as in a container that is killed, its exit
/// unmounts the file system. The kernel would do that before it releases the FUSE descriptors, and
/// the dying process would wait forever for its own reply to DESTROY. A namespace that is held
/// by a descriptor is released only together with the other descriptors.
fn pin_mount_namespace() {
    static NAMESPACE: OnceLock<Option<File>> = OnceLock::new();
    NAMESPACE.get_or_init(|| OpenOptions::new().read(true).open(Task::own().path("ns/mnt")).ok());
}

/// Checks the mount point. If it is occupied, probes whether that mount is dead. The probe can
/// block, so it has a timeout.
async fn check_mount_point(world: &World, path: &Path, hide: bool) -> Result<PathBuf, Error> {
    match mount_point::check(path, hide) {
        Err(Error::AlreadyMounted { path, what }) => {
            let probe = path.clone();
            let deadline = world.clock.now() + Duration::from_secs(1);
            let dead =
                world.until(deadline, world.blocking(move || mount_point::is_dead(&probe))).await;
            match dead {
                Ok(true) => Err(Error::Dead(path)),
                Ok(false) | Err(_) => Err(Error::AlreadyMounted { path, what }),
            }
        }
        other => other,
    }
}

fn duplicate(device: impl AsFd) -> Result<OwnedFd, Error> {
    device
        .as_fd()
        .try_clone_to_owned()
        .map_err(|error| Error::io("duplicating the FUSE descriptor", error))
}

/// Sets the read-ahead through sysfs. The kernel starts with 128 KiB regardless of the negotiated
/// value.
fn set_read_ahead(mounted: &Mounted, bytes: u32) {
    let name = mounted.bdi_directory().join("read_ahead_kb");
    let written = OpenOptions::new()
        .write(true)
        .open(&name)
        .and_then(|mut file| file.write_all((bytes >> 10).to_string().as_bytes()));
    if let Err(error) = written {
        tracing::debug!(?name, %error, "cannot set the kernel's read-ahead; keeping the default");
    }
}

impl Session {
    /// Starts the event loop of `session`, and the threads around it.
    fn start<F: FileSystem>(
        world: &World,
        path: PathBuf,
        parts: Parts,
        session: fuser::Session<Adapter<F>>,
        own: OwnMount,
    ) -> Result<Self, Error> {
        let (own, channel) = (Arc::new(own), session.as_fd().as_raw_fd());
        let Parts { barrier, pending, readers, root, .. } = &parts;
        let watcher = FlagWatcher::start(world, own.clone(), parts.keeps_no_atime)
            .map_err(|error| Error::io("watching the mount table", error))?;
        let device = own.device();
        let notifier = Notifier::start(
            world,
            device,
            barrier.clone(),
            readers.clone(),
            pending.clone(),
            *root,
        )
        .map_err(|error| Error::io("duplicating the FUSE descriptor", error))?;
        readers.set_device(duplicate(device)?);
        let (sender, ended) = watch::channel(None);
        let for_session = own.clone();
        world.tasks.thread(
            "fuse-session",
            Box::new(move || {
                let end = match session.run() {
                    Ok(()) => Ended::Unmounted,
                    Err(error) => {
                        // No thread reads requests any more, so callers must get errors, not block.
                        if for_session.is_served() {
                            let _ = for_session.abort();
                        }
                        Ended::Failed(error.to_string())
                    }
                };
                tracing::debug!(?end, "FUSE session ended");
                sender.send_replace(Some(end));
            }),
        );
        let connection = own.mounted().map(|mounted| mounted.connection);
        if let Some(Ok(file)) = connection.map(fusectl::open_waiting_file) {
            readers.set_waiting_file(file);
        }
        let world = world.clone();
        Ok(Self { world, path, connection, own, watcher, notifier, ended, parts, channel })
    }

    /// The mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The kernel's connection number; `None` if the mount was removed right after mounting.
    #[must_use]
    pub const fn connection(&self) -> Option<u32> {
        self.connection
    }

    /// Whether the kernel's connection is alive. It stays alive while `umount` waits for DESTROY.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.own.is_connected()
    }

    /// The mount's flags, updated after each remount; `None` once the mount is no longer attached
    /// in this mount namespace.
    #[must_use]
    pub fn flags(&self) -> watch::Receiver<Option<MountFlags>> {
        self.watcher.flags.clone()
    }

    /// The handle for invalidating the kernel's caches.
    #[must_use]
    pub fn notifier(&self) -> Notifier {
        self.notifier.clone()
    }

    /// The number of operations that did not complete at their first poll.
    #[must_use]
    pub fn waited(&self) -> u64 {
        self.parts.pending.total()
    }

    /// Completes when the session has ended, including by another process's `umount`.
    pub async fn ended(&self) -> Ended {
        let mut ended = self.ended.clone();
        match ended.wait_for(Option::is_some).await {
            Ok(end) => end.clone().unwrap_or(Ended::Unmounted),
            Err(_) => Ended::Failed("the FUSE session thread exited".to_owned()),
        }
    }

    /// Unmounts, and waits up to `timeout` for the operations in flight.
    ///
    /// # Errors
    /// [`Error::Busy`]: the mount is in use and stays mounted. [`Error::Slow`]: an operation is
    /// still running after the unmount; [`Session::abort`] releases its caller.
    pub async fn unmount(&self, timeout: Duration) -> Result<(), Error> {
        let deadline = self.world.clock.now() + timeout;
        self.remove(deadline, false).await?;
        self.drain(deadline).await
    }

    /// Like [`Session::unmount`], but a busy mount is detached and its connection aborted, so its
    /// remaining users get errors.
    ///
    /// # Errors
    /// [`Error::Slow`].
    pub async fn force_unmount(&self, timeout: Duration) -> Result<(), Error> {
        self.parts.readers.backlog.close();
        let deadline = self.world.clock.now() + timeout;
        let removed = match self.remove(deadline, false).await {
            Err(Error::Busy(_)) => self.remove(deadline, true).await,
            other => other,
        };
        if let Err(error) = removed {
            tracing::warn!(%error, "cannot remove the mount; aborting its connection instead");
        }
        // Open files, bind mounts and other mount namespaces keep the connection alive.
        let grace = self.world.clock.now() + FORCE_GRACE;
        if self.world.until(grace, self.ended()).await.is_err() {
            self.abort()?;
        }
        self.drain(self.world.clock.now() + timeout).await
    }

    /// Removes this session's mount, and never another one, from the tree.
    async fn remove(&self, deadline: Time, detach: bool) -> Result<(), Error> {
        if self.ended.borrow().is_some() {
            return Ok(());
        }
        let timeout = deadline.since(self.world.clock.now());
        let (own, notifier) = (self.own.clone(), self.notifier.clone());
        let removed = self.world.blocking(move || {
            notifier.pause();
            let removed = own.unmount(detach);
            if own.is_connected() {
                notifier.resume();
            }
            removed
        });
        let removed = self.world.until(deadline, removed).await;
        removed.unwrap_or_else(|_| Err(self.timeout_error("the unmount", timeout)))
    }

    /// After the unmount: waits for the session to end, stops notifications, and waits for pending
    /// operations.
    async fn drain(&self, deadline: Time) -> Result<(), Error> {
        let timeout = deadline.since(self.world.clock.now());
        let ended = self.world.until(deadline, self.ended()).await;
        self.stop_notifications().await;
        if ended.is_err() {
            return Err(self.timeout_error("the end of the FUSE session", timeout));
        }
        match self.world.until(deadline, self.parts.pending.wait_until_idle()).await {
            Ok(()) => Ok(()),
            Err(_) => Err(self.timeout_error("an operation", timeout)),
        }
    }

    /// Stops all cache invalidations for good and releases their waiters. Call this only when the
    /// kernel no longer uses the file system, as after DESTROY.
    pub async fn stop_notifications(&self) {
        let notifier = self.notifier.clone();
        self.world.blocking(move || notifier.stop()).await;
    }

    fn timeout_error(&self, what: &str, timeout: Duration) -> Error {
        Error::Slow {
            what: format!("{what} on {}", self.path.display()),
            seconds: timeout.as_secs(),
        }
    }

    /// Aborts the kernel's connection. All pending requests fail at once.
    ///
    /// # Errors
    /// If the kernel does not permit it.
    pub fn abort(&self) -> Result<(), Error> {
        self.own.abort()
    }

    /// Starts threads that look up names in the mount of `session`.
    #[must_use]
    pub fn walkers(&self) -> Walkers {
        Walkers::new(&self.world, &self.own, self.parts.root)
    }

    /// The kernel's limit on the dirty pages of the mount, if this process may change it.
    #[must_use]
    pub fn dirty_limit(&self) -> Option<DirtyLimit> {
        DirtyLimit::open(&self.own)
    }

    /// Leaves requests in the kernel's queue while `bytes` of writes are unanswered.
    pub fn limit_unanswered_writes(&self, bytes: u64) {
        self.parts.readers.backlog.set_limit(bytes);
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if self.ended.borrow().is_none()
            && let Err(error) = self.own.unmount(true)
        {
            tracing::warn!(%error, "cannot unmount a dropped FUSE session");
        }
        // Do not block here on a stuck notification. The threads exit by themselves.
        let notifier = self.notifier.clone();
        self.world.tasks.blocking(Box::new(move || notifier.stop()));
    }
}
