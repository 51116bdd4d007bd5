//! A mount from its beginning to its end: checks, options, event-loop threads, unmounting, aborting.
//! What the mounted file system does is not known here.

use std::{
    fs::{File, OpenOptions},
    io::Write as _,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::sync::watch;
use world::{Time, World};

use crate::{
    Error, ExtraOptions, FileSystem, MountFlags, Mounted, Options,
    adapter::Adapter,
    runner::{Runner, Waiting},
    attach::Request,
    readdir::Raw,
    mount_point,
    readers::Listeners,
    notify::Notifier,
    own_mount::{FlagWatcher, OwnMount},
    reply_barrier::Windows,
};

/// How long a forced unmount lets remaining users finish before it aborts the connection.
const FORCE_GRACE: Duration = Duration::from_millis(500);

/// How a session ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It was unmounted, by us or by somebody else.
    Unmounted,
    /// The event loop failed.
    Failed(String),
}

/// A mounted file system. Dropping it unmounts: detached, if it is in use.
pub struct Session {
    world: World,
    path: PathBuf,
    connection: Option<u32>,
    own: Arc<OwnMount>,
    watcher: FlagWatcher,
    notifier: Notifier,
    ended: watch::Receiver<Option<Ended>>,
    waiting: Arc<Waiting>,
    raw: Arc<Raw>,
}

/// Mounts `system` on `path`.
///
/// # Errors
/// One per cause: see [`Error`]. Nothing is mounted then.
pub async fn serve<F: FileSystem>(
    world: &World,
    system: Arc<F>,
    path: &Path,
    options: &Options,
) -> Result<Session, Error> {
    serve_with(world, system, path, options, ExtraOptions::default()).await
}

/// As [`serve`], with further options.
///
/// # Errors
/// As for [`serve`].
pub async fn serve_with<F: FileSystem>(
    world: &World,
    system: Arc<F>,
    path: &Path,
    options: &Options,
    extra: ExtraOptions,
) -> Result<Session, Error> {
    let path = checked(world, path, options.hide).await?;
    let windows = Arc::new(Windows::default());
    let waiting = Arc::new(Waiting::default());
    let raw = Arc::new(Raw::default());
    let listeners = Listeners::new(world);
    if extra.fuseblk {
        pin_mount_namespace();
        listeners.expect_destroy();
    }
    let runner = Runner::new(
        world,
        windows.clone(),
        waiting.clone(),
        listeners.clone(),
        options.answer_within,
    );
    let adapter = Adapter { system, runner, raw: raw.clone() };
    let request = Request { options: options.clone(), extra };
    let (at, for_attach) = (path.clone(), world.clone());
    let session = world.blocking(move || request.attach(&for_attach, adapter, &at)).await?;
    let device = duplicate(session.as_fd())?;
    let own = Arc::new(OwnMount::find(&path, duplicate(&device)?)?);
    let watcher = FlagWatcher::start(world, own.clone())
        .map_err(|error| Error::io("watching the mount table", error))?;
    let notifier = Notifier::start(world, &device, windows)
        .map_err(|error| Error::io("duplicating the FUSE descriptor", error))?;
    listeners.watch(duplicate(&device)?);
    raw.set(Some(device));
    let (sender, ended) = watch::channel(None);
    let for_session = own.clone();
    world.tasks.thread(
        "fuse-session",
        Box::new(move || {
            let end = match session.run() {
                Ok(()) => Ended::Unmounted,
                Err(error) => {
                    // No thread reads requests any more, so callers must get errors, not block.
                    let _ = for_session.abort();
                    Ended::Failed(error.to_string())
                }
            };
            tracing::debug!(?end, "the FUSE session has ended");
            sender.send_replace(Some(end));
        }),
    );
    if let Some(mounted) = own.mounted() {
        read_ahead(mounted, options.read_ahead);
        if let Ok(waiting) = mount_point::waiting(mounted.connection) {
            listeners.count(waiting);
        }
    }
    let (world, connection) = (world.clone(), own.mounted().map(|mounted| mounted.connection));
    Ok(Session { world, path, connection, own, watcher, notifier, ended, waiting, raw })
}

/// Keeps this process's mount namespace open until the process exits.
///
/// If the daemon is the last process of the namespace, as in a container that is killed, its exit
/// unmounts the file system. The kernel would do that before it releases the FUSE descriptors, and
/// the dying process would wait forever for its own answer to DESTROY. A namespace that is held
/// by a descriptor is released only together with the other descriptors.
fn pin_mount_namespace() {
    static NAMESPACE: OnceLock<Option<File>> = OnceLock::new();
    NAMESPACE.get_or_init(|| OpenOptions::new().read(true).open("/proc/self/ns/mnt").ok());
}

/// A mount point that looks taken may only be dead; whoever asks that may have to wait.
async fn checked(world: &World, path: &Path, hide: bool) -> Result<PathBuf, Error> {
    match mount_point::check(path, hide) {
        Err(Error::AlreadyMounted { path, what }) => {
            let probe = path.clone();
            let deadline = world.clock.now() + Duration::from_secs(1);
            let dead = world.until(deadline, world.blocking(move || mount_point::is_dead(&probe))).await;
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

/// The kernel starts with 128 KiB whatever was negotiated; more must be asked for by another door.
fn read_ahead(mounted: &Mounted, bytes: u32) {
    let name = mounted.bdi_directory().join("read_ahead_kb");
    let asked = OpenOptions::new()
        .write(true)
        .open(&name)
        .and_then(|mut file| file.write_all((bytes >> 10).to_string().as_bytes()));
    if let Err(error) = asked {
        tracing::debug!(?name, %error, "the kernel's read-ahead stays as it is");
    }
}

impl Session {
    /// Where it is mounted.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The number of the kernel's connection; none if somebody unmounted it at once.
    #[must_use]
    pub const fn connection(&self) -> Option<u32> {
        self.connection
    }

    /// Whether the kernel's connection is alive. It is while `umount` waits for DESTROY.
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

    /// Tells the kernel what to forget.
    #[must_use]
    pub fn notifier(&self) -> Notifier {
        self.notifier.clone()
    }

    /// How many operations could not be answered at their first poll.
    #[must_use]
    pub fn waited(&self) -> u64 {
        self.waiting.total()
    }

    /// Ready when the session has ended, also by somebody else's `umount`.
    pub async fn ended(&self) -> Ended {
        let mut ended = self.ended.clone();
        match ended.wait_for(Option::is_some).await {
            Ok(end) => end.clone().unwrap_or(Ended::Unmounted),
            Err(_) => Ended::Failed("the session's thread is gone".to_owned()),
        }
    }

    /// Unmounts and waits for the operations under way. Every wait ends with `within`.
    ///
    /// # Errors
    /// [`Error::Busy`]: nothing has changed, the mount lives on. [`Error::Slow`]: it is unmounted, but an
    /// operation still runs; [`Session::abort`] ends it for whoever waits.
    pub async fn unmount(&self, within: Duration) -> Result<(), Error> {
        let deadline = self.world.clock.now() + within;
        self.remove(deadline, false).await?;
        self.drain(deadline).await
    }

    /// As [`Session::unmount`], but a mount that is in use disappears from the tree now, and its
    /// connection is aborted: whoever still uses it gets errors.
    ///
    /// # Errors
    /// [`Error::Slow`].
    pub async fn force_unmount(&self, within: Duration) -> Result<(), Error> {
        let deadline = self.world.clock.now() + within;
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
        self.drain(self.world.clock.now() + within).await
    }

    /// Removes this session's mount, and never another one, from the tree.
    async fn remove(&self, deadline: Time, detach: bool) -> Result<(), Error> {
        if self.ended.borrow().is_some() {
            return Ok(());
        }
        let within = deadline.since(self.world.clock.now());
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
        removed.unwrap_or_else(|_| Err(self.slow("unmounting", within)))
    }

    /// The kernel has let go: nobody listens to notifications any more, and whoever waits for one is released.
    async fn drain(&self, deadline: Time) -> Result<(), Error> {
        let within = deadline.since(self.world.clock.now());
        let ended = self.world.until(deadline, self.ended()).await;
        self.stop_notifications().await;
        self.raw.set(None);
        if ended.is_err() {
            return Err(self.slow("the FUSE session", within));
        }
        match self.world.until(deadline, self.waiting.none()).await {
            Ok(()) => Ok(()),
            Err(_) => Err(self.slow("an operation", within)),
        }
    }

    /// Stops all cache invalidations for good and releases their waiters. Call this only when the
    /// kernel no longer uses the file system, as after DESTROY.
    pub async fn stop_notifications(&self) {
        let notifier = self.notifier.clone();
        self.world.blocking(move || notifier.disarm()).await;
    }

    fn slow(&self, what: &str, within: Duration) -> Error {
        Error::Slow {
            what: format!("{what} on {}", self.path.display()),
            seconds: within.as_secs(),
        }
    }

    /// Ends the kernel's connection: whoever waits for an answer gets an error at once.
    ///
    /// # Errors
    /// If the kernel does not allow it.
    pub fn abort(&self) -> Result<(), Error> {
        self.own.abort()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if self.ended.borrow().is_none()
            && let Err(error) = self.own.unmount(true)
        {
            tracing::warn!(%error, "a mount was dropped and could not be unmounted");
        }
        // The threads end by themselves: blocking here could wait for a stuck notification.
        let notifier = self.notifier.clone();
        self.world.tasks.blocking(Box::new(move || notifier.disarm()));
    }
}
