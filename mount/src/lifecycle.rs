//! A served file system from its mounting to its closing.

use std::{path::Path, sync::Arc, time::Duration};

use fs::Fs;
use fuse::{Ended, ExtraOptions, MountFlags, Options, Session};
use parking_lot::RwLock;
use tokio::sync::watch;
use world::World;

use crate::{
    lock_owners::Claims, error::Error, in_flight::Flights, invalidate::Kernel, lookups::Known, filesystem::System,
    teardown::Teardown,
};

/// A file system mounted in the kernel. Dropping it unmounts, but does not close the file system.
pub struct Mount {
    session: Session,
    system: Arc<System>,
    kernel: Arc<Kernel>,
    /// The kernel enforces `ro`, so the file system may accept changes after a remount.
    mounted_read_only: bool,
}

/// Mounts `fs`, which was started, on `path`.
///
/// # Errors
/// If the kernel does not allow it; nothing is mounted then and `fs` is as before.
pub async fn serve(
    world: &World,
    fs: Arc<Fs>,
    path: &Path,
    options: &Options,
) -> Result<Mount, Error> {
    serve_with(world, fs, path, options, ExtraOptions::default(), String::new()).await
}

/// As [`serve`], with further options. Tools can read `description` from the attribute
/// [`control::DAEMON`](crate::control::DAEMON).
///
/// On a `fuseblk` mount, another process's `umount` returns only after the caller has reacted to
/// [`Mount::ended`] with [`Mount::unmount`].
///
/// # Errors
/// As for [`serve`].
pub async fn serve_with(
    world: &World,
    fs: Arc<Fs>,
    path: &Path,
    options: &Options,
    extra: ExtraOptions,
    description: String,
) -> Result<Mount, Error> {
    fs.set_atime_updates(!extra.no_atime && !options.read_only);
    if options.read_only {
        fs.allow_write_upgrade();
    }
    let known = Arc::new(Known::default());
    let flights = Arc::new(Flights::default());
    let system = Arc::new(System {
        world: world.clone(),
        fs: Arc::new(RwLock::new(fs.clone())),
        known: known.clone(),
        flights: flights.clone(),
        sizes: Arc::default(),
        claims: Claims::default(),
        retries_until: world.clock.now().into(),
        attached: false.into(),
        names: Arc::default(),
        notifier: None.into(),
        synchronous: options.synchronous,
        teardown: Teardown::new(extra.fuseblk),
        description: description.into(),
    });
    let session = fuse::serve_with(world, system.clone(), path, options, extra).await?;
    world.spawn("mount flags", follow_flags(system.clone(), session.flags()));
    let notifier = session.notifier();
    let kernel = Arc::new(Kernel {
        world: world.clone(),
        flights,
        sizes: system.sizes.clone(),
        notifier: notifier.clone(),
        known,
        names: system.names.clone(),
    });
    fs.attach_kernel(kernel.clone());
    // Only now can a revocation reach the kernel; what was answered before had no time to keep.
    *system.notifier.write() = Some(notifier);
    system.attached.store(true, std::sync::atomic::Ordering::SeqCst);
    Ok(Mount { session, system, kernel, mounted_read_only: options.read_only })
}

/// Applies each remount to the file system. Ends with the session.
async fn follow_flags(system: Arc<System>, mut flags: watch::Receiver<Option<MountFlags>>) {
    while flags.changed().await.is_ok() {
        let current = *flags.borrow_and_update();
        apply_flags(&system.fs(), current);
        // The kernel requests no write-back when a plain FUSE mount becomes read-only, or when a
        // mount is removed while the file system is still in use elsewhere.
        if current.is_none_or(|current| current.read_only) {
            let system = system.clone();
            system.world.clone().spawn("write-back after remount", async move {
                if let Err(error) = system.sync_mount().await {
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
        self.system.teardown.disarm();
    }
}

impl Mount {
    /// Where it is mounted.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.session.path()
    }

    /// The number of the kernel's connection, for the mount's watchdog; none if somebody unmounted it at once.
    #[must_use]
    pub const fn connection(&self) -> Option<u32> {
        self.session.connection()
    }

    /// Ready when the mount has ended, also by somebody else's `umount`. [`Mount::unmount`] is due then, to
    /// close the file system.
    pub async fn ended(&self) -> Ended {
        tokio::select! {
            biased;
            ended = self.session.ended() => ended,
            () = self.system.teardown.requested() => Ended::Unmounted,
        }
    }

    /// Unmounts, waits for the operations under way, writes everything out and gives the locks back.
    /// With `force` also if files are open: their users get errors.
    ///
    /// # Errors
    /// [`fuse::Error::Busy`] without `force`: the mount lives on, unchanged. Else what could not be
    /// written or did not end within `within`; it is unmounted then.
    pub async fn unmount(&self, within: Duration, force: bool) -> Result<(), Error> {
        let teardown = &self.system.teardown;
        // This process's own `umount` must not wait for write-back: if the process were killed
        // meanwhile, that thread could never exit.
        let was_armed = teardown.disarm_if_idle();
        if teardown.is_requested() && self.session.is_connected() {
            // Another process waits in `umount`, and the kernel sends no further requests.
            self.session.stop_notifications().await;
            let closed = self.fs().close().await;
            teardown.disarm();
            self.session.force_unmount(within).await?;
            return Ok(closed?);
        }
        teardown.disarm();
        let ended = if force {
            self.session.force_unmount(within).await
        } else {
            self.session.unmount(within).await
        };
        if let Err(error @ fuse::Error::Busy(_)) = ended {
            if was_armed {
                teardown.arm();
            }
            return Err(error.into());
        }
        // The kernel is gone or going; what was written must reach the disk in any case.
        let closed = self.fs().close().await;
        ended?;
        Ok(closed?)
    }

    /// Ends the kernel's connection: whoever waits for an answer gets an error at once.
    ///
    /// # Errors
    /// If the kernel does not allow it.
    pub fn abort(&self) -> Result<(), Error> {
        Ok(self.session.abort()?)
    }

    /// The file system.
    #[must_use]
    pub fn fs(&self) -> Arc<Fs> {
        self.system.fs()
    }

    /// Has the kernel served by `next` from now on, another file system over the same volume, in place of one that is
    /// [over](Fs::over). Files that are open stay open.
    ///
    /// # Errors
    /// If one of these is gone, or cannot be reached; the kernel is not served then.
    pub async fn go_on(&self, next: Arc<Fs>) -> Result<(), fs::Error> {
        let last = self.fs();
        apply_flags(&next, *self.session.flags().borrow());
        if self.mounted_read_only {
            next.allow_write_upgrade();
        }
        next.attach_kernel(self.kernel.clone());
        next.reopen(&last).await?;
        // Nothing is left of what the last one had answered before it ended.
        fs::KernelCache::drop_all(&*self.kernel).await;
        if !last.over().await {
            // What the kernel gave back on that occasion had nowhere to go.
            return Err(fs::Error::Expired);
        }
        let mut fs = self.system.fs.write();
        next.inherit(&last);
        *fs = next;
        Ok(())
    }

    /// How many operations could not be answered at once, and how many inodes the kernel knows.
    #[must_use]
    pub fn numbers(&self) -> Numbers {
        Numbers {
            waited: self.session.waited(),
            epochs: 0,
            known: self.kernel.known.count() as u64,
        }
    }
}

/// Numbers of the kernel's side, for status and tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Numbers {
    /// Operations that had to wait for a lock or the disk.
    pub waited: u64,
    /// Always zero: names are invalidated one by one.
    pub epochs: u64,
    /// Inodes that the kernel knows.
    pub known: u64,
}
