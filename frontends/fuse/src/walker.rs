//! Threads that make system calls on the daemon's own mount.
//!
//! Only a call makes the kernel check a cached name without the lock of its directory, lower a size,
//! or take an owner for certain (`docs/internals/kernel-caches.md#the-daemons-own-calls`). The file
//! system recognizes the requests of such a call, and decides what it does.

mod opener;
mod own_thread;

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt as _,
    path::PathBuf,
    sync::{Arc, Weak, mpsc},
    time::Duration,
};

use rustix::{
    fs::{AtFlags, Mode, OFlags, Timespec, Timestamps, UTIME_OMIT, openat, utimensat},
    io::Errno,
};
use tokio::sync::oneshot;
use world::{Wall, World, procfs::Task};

pub use self::opener::{Route, WalkedInode, may_open_handles};
use self::{opener::Opener, own_thread::OwnThread};
use crate::{Descriptor, Process, own_mount::OwnMount, process, root::Root};

/// A thread waits for a lock of the kernel if it is blocked at this many checks in a row.
const BLOCKED_CHECKS: u32 = 3;

type Job = Box<dyn FnOnce(&Relay) + Send>;

/// Passes jobs to the thread that makes the calls, and their results back to async tasks.
struct Relay {
    own: Arc<OwnMount>,
    thread: OwnThread,
}

impl Relay {
    fn mount_point(&self) -> io::Result<PathBuf> {
        Ok(self.own.visible_path().map_err(io::Error::other)?.ok_or(Errno::NOENT)?)
    }

    /// Opens `inode` until the thread ends.
    fn keep_open(&self, inode: WalkedInode) -> io::Result<Descriptor> {
        let (mount_point, thread) = (self.mount_point()?, self.thread.clone());
        self.thread.call(move |opener| {
            let (opened, path) = opener.open(&mount_point, &inode)?;
            opener.kept = Some(opened);
            Ok(Descriptor::own(path, opener.connection, inode.ino, Arc::new(thread)))
        })
    }
}

/// Starts the walkers of one mount.
pub struct Walkers {
    world: World,
    own: Weak<OwnMount>,
    root: Root,
    may_open_handles: bool,
}

/// One thread. It ends when this is dropped and its last call has returned.
pub struct Walker {
    world: World,
    thread: u32,
    task: Task,
    jobs: mpsc::Sender<Job>,
}

/// A call of a walker. It goes on if this is dropped.
#[must_use]
pub struct OwnCall<T> {
    world: World,
    task: Task,
    result: oneshot::Receiver<io::Result<T>>,
}

impl Walkers {
    pub(crate) fn new(world: &World, own: &Arc<OwnMount>, root: Root) -> Self {
        let may_open_handles = may_open_handles();
        Self { world: world.clone(), own: Arc::downgrade(own), root, may_open_handles }
    }

    /// Whether a path leads to the mount now.
    #[must_use]
    pub fn reach_mount(&self) -> bool {
        self.own.upgrade().is_some_and(|own| own.is_visible())
    }

    /// Whether a walker can open every directory now, and its requests can be recognized.
    #[must_use]
    pub fn reach_everything(&self) -> bool {
        self.may_open_handles && process::has_own_thread_ids() && self.reach_mount()
    }

    /// Starts a thread. `None` if the mount has ended.
    pub async fn start(&self) -> Option<Walker> {
        let own = self.own.upgrade()?;
        let opener = Opener {
            root: self.root,
            connection: own.mounted()?.connection,
            may_open_handles: self.may_open_handles,
            kept: None,
        };
        let relay = Relay { own, thread: OwnThread::start(opener).ok()? };
        let (jobs, queue) = mpsc::channel::<Job>();
        let (started, identity) = oneshot::channel();
        let work = move || {
            let id = || rustix::thread::gettid().as_raw_nonzero().get().cast_unsigned();
            // Here and below, an error means that the caller has stopped waiting.
            let _ = started.send(relay.thread.call(move |_| Ok((id(), Task::current_thread()))));
            queue.into_iter().for_each(|job| job(&relay));
        };
        self.world.tasks.thread("fuse-walker", Box::new(work));
        let (thread, task) = identity.await.ok()?.ok()?;
        Some(Walker { world: self.world.clone(), thread, task: task?, jobs })
    }
}

impl Walker {
    /// Identifies the requests of this thread, if [they name it](process::has_own_thread_ids); see
    /// [`thread_of`].
    #[must_use]
    pub const fn thread(&self) -> u32 {
        self.thread
    }

    /// Opens the directory of the later lookups. The mount is busy until the thread ends.
    pub fn open_directory(&self, directory: WalkedInode) -> OwnCall<()> {
        self.run(move |relay| relay.keep_open(directory).map(drop))
    }

    /// Looks up `name`, without opening or following it. An absent name is no error.
    pub fn look_up(&self, name: &[u8]) -> OwnCall<()> {
        let name = OsStr::from_bytes(name).to_owned();
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let look_up = move |opener: &mut Opener| match openat(
            opener.kept.as_ref().ok_or(Errno::BADF)?,
            name,
            flags,
            Mode::empty(),
        ) {
            Ok(_) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        };
        self.run(move |relay| relay.thread.call(look_up))
    }

    /// Opens a file, without an OPEN request.
    pub fn open_file(&self, file: WalkedInode) -> OwnCall<Descriptor> {
        self.run(move |relay| relay.keep_open(file))
    }

    /// Calls [`Descriptor::refresh`].
    pub fn refresh(&self, file: Descriptor) -> OwnCall<()> {
        self.run(move |relay| {
            relay.thread.call(move |_| {
                file.refresh();
                Ok(())
            })
        })
    }

    /// Waits for the kernel's lock of the inode, and sends a REMOVEXATTR that changes nothing.
    pub fn pass_inode_lock(&self, file: Descriptor) -> OwnCall<()> {
        self.run(move |relay| {
            relay.thread.call(move |_| {
                file.pass_inode_lock();
                Ok(())
            })
        })
    }

    /// Sends a SETATTR that has only `atime`.
    pub fn set_atime(&self, inode: WalkedInode, atime: Wall) -> OwnCall<()> {
        let times = Timestamps {
            last_access: Timespec { tv_sec: atime.seconds, tv_nsec: atime.nanos.into() },
            last_modification: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        };
        self.run(move |relay| {
            let mount_point = relay.mount_point()?;
            relay.thread.call(move |opener| {
                let (opened, _) = opener.open(&mount_point, &inode)?;
                Ok(utimensat(opened, "", &times, AtFlags::EMPTY_PATH)?)
            })
        })
    }

    fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Relay) -> io::Result<T> + Send + 'static,
    ) -> OwnCall<T> {
        let (sender, result) = oneshot::channel();
        // If the thread has ended, the result is an error.
        let _ = self.jobs.send(Box::new(move |relay| _ = sender.send(call(relay))));
        OwnCall { world: self.world.clone(), task: self.task.clone(), result }
    }
}

impl<T> OwnCall<T> {
    /// Waits for the result.
    ///
    /// # Errors
    /// That of the system call, or `ENOENT` if no path leads to the mount or to the inode.
    pub async fn finish(self) -> io::Result<T> {
        self.result.await.map_err(io::Error::other)?
    }

    /// Waits for the result, or returns `None` once the thread waits for a lock of the kernel. The
    /// checks are `interval` apart, and count only while `counts` holds.
    pub async fn finish_unless_blocked(
        &mut self,
        interval: Duration,
        counts: impl Fn() -> bool,
    ) -> Option<io::Result<T>> {
        let (world, mut blocked) = (&self.world, 0);
        while blocked < BLOCKED_CHECKS {
            if let Ok(result) = world.until(world.clock.now() + interval, &mut self.result).await {
                return Some(result.map_err(io::Error::other).flatten());
            }
            // The wait for a reply is interruptible, so its state is `S`.
            let is_blocked = counts() && self.task.stat().is_ok_and(|stat| stat.state == 'D');
            blocked = if is_blocked { blocked + 1 } else { 0 };
        }
        None
    }

    /// If the thread waits for a lock of the kernel, returns a test of whether it has slept ever since.
    /// The lock's holder wakes the thread before its own call returns.
    pub fn watch_sleep(self) -> Option<impl Fn() -> bool + use<T>> {
        let task = self.task;
        let switches = move || {
            let status = task.status().filter(|it| it.field("State").starts_with('D'))?;
            let fields = ["voluntary_ctxt_switches", "nonvoluntary_ctxt_switches"];
            fields.into_iter().map(|name| status.numbers(name).next()).sum::<Option<u64>>()
        };
        let before = switches()?;
        Some(move || switches() == Some(before))
    }
}

/// The thread that has made a request.
#[must_use]
pub const fn thread_of(process: Process) -> u32 {
    process.thread()
}
