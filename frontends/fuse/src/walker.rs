//! Threads that look up names in the daemon's own mount.
//!
//! A lookup is the only way to make the kernel check one cached name without the lock of its
//! directory (`docs/internals/kernel-caches.md#names`). The file system recognizes such a thread's
//! requests, and decides what the lookup does.

use std::{
    ffi::OsStr,
    io,
    os::{
        fd::{AsFd, AsRawFd as _, FromRawFd as _, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::PathBuf,
    sync::{Arc, Weak, mpsc},
};

use rustix::{
    fs::{AtFlags, Mode, OFlags, ResolveFlags, StatxFlags, open, openat, openat2, statx},
    io::Errno,
};
use tokio::sync::oneshot;
use world::{World, internal::procfs::Task};

use crate::{Ino, Process, own_mount::OwnMount, process, root::Root};

/// `FILEID_INO64_GEN`, the type of FUSE's file handles.
const HANDLE_TYPE: i32 = 0x81;

/// Starts the walkers of one mount.
pub struct Walkers {
    world: World,
    own: Weak<OwnMount>,
    root: Root,
    may_open_handles: bool,
}

/// A directory that the kernel references.
#[derive(Clone)]
pub struct WalkedDirectory {
    /// Its number.
    pub ino: Ino,
    /// The generation in the kernel's inode.
    pub generation: u64,
    /// Its probable path below the mount point, for a daemon that may not open file handles.
    pub path: Option<PathBuf>,
}

enum Job {
    Open(WalkedDirectory),
    LookUp(Box<[u8]>),
}

/// One thread. It ends when this is dropped and its last call has returned.
pub struct Walker {
    thread: u32,
    task: Task,
    jobs: mpsc::SyncSender<(Job, oneshot::Sender<io::Result<()>>)>,
}

impl Walkers {
    pub(crate) fn new(world: &World, own: &Arc<OwnMount>, root: Root) -> Self {
        // procfs has no file handles, so a caller with the privilege gets `ESTALE`.
        let probe =
            open(Task::own().directory(), OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
                .map_err(io::Error::from)
                .and_then(|proc| open_handle(proc, Ino::ROOT, 0));
        let may_open_handles = probe.is_err_and(|it| it.raw_os_error() == Some(libc::ESTALE));
        Self { world: world.clone(), own: Arc::downgrade(own), root, may_open_handles }
    }

    /// Whether a walker can open every directory now.
    #[must_use]
    pub fn reach_everything(&self) -> bool {
        self.may_open_handles
            && process::has_own_thread_ids()
            && self.own.upgrade().is_some_and(|own| own.is_visible())
    }

    /// Starts a thread. `None` if its requests could not be recognized.
    pub async fn start(&self) -> Option<Walker> {
        let own = self.own.upgrade().filter(|_| process::has_own_thread_ids())?;
        let (jobs, queue) = mpsc::sync_channel(1);
        let (started, identity) = oneshot::channel();
        let opener = Opener { own, root: self.root, may_open_handles: self.may_open_handles };
        let work = move || {
            let thread = rustix::thread::gettid().as_raw_nonzero().get().cast_unsigned();
            // Here and below, an error means that the caller has stopped waiting.
            let _ = started.send((thread, Task::current_thread()));
            opener.serve(&queue);
        };
        self.world.tasks.thread("fuse-walker", Box::new(work));
        let (thread, task) = identity.await.ok()?;
        Some(Walker { thread, task: task?, jobs })
    }
}

impl Walker {
    /// Identifies the requests of this thread; see [`thread_of`].
    #[must_use]
    pub const fn thread(&self) -> u32 {
        self.thread
    }

    /// Opens the directory of the later lookups. The mount is busy until the thread ends.
    ///
    /// # Errors
    /// If no path leads to the mount, or to the directory.
    pub async fn open(&self, directory: WalkedDirectory) -> io::Result<()> {
        self.run(Job::Open(directory)).await
    }

    /// Looks up `name`, without opening or following it. An absent name is no error.
    ///
    /// # Errors
    /// That of the system call.
    pub async fn look_up(&self, name: &[u8]) -> io::Result<()> {
        self.run(Job::LookUp(name.into())).await
    }

    /// Whether the thread sleeps uninterruptibly, as it does for a directory's lock but not for a
    /// reply.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.task.stat().is_ok_and(|stat| stat.state == 'D')
    }

    async fn run(&self, job: Job) -> io::Result<()> {
        let (sender, result) = oneshot::channel();
        self.jobs.try_send((job, sender)).map_err(|_| io::Error::other("the thread is busy"))?;
        result.await.map_err(io::Error::other)?
    }
}

/// The thread that has made a request.
#[must_use]
pub const fn thread_of(process: Process) -> u32 {
    process.thread()
}

/// The part of a walker that runs on its thread.
struct Opener {
    own: Arc<OwnMount>,
    root: Root,
    may_open_handles: bool,
}

impl Opener {
    fn serve(&self, queue: &mpsc::Receiver<(Job, oneshot::Sender<io::Result<()>>)>) {
        let mut opened = None;
        for (job, done) in queue {
            let result = match (job, &opened) {
                (Job::Open(directory), _) => self.open(&directory).map(|it| opened = Some(it)),
                (Job::LookUp(name), Some(directory)) => look_up(directory, &name),
                (Job::LookUp(_), None) => Err(Errno::BADF.into()),
            };
            let _ = done.send(result);
        }
    }

    fn open(&self, directory: &WalkedDirectory) -> io::Result<OwnedFd> {
        let mount_point = self.own.visible_path().map_err(io::Error::other)?;
        let mount_point = mount_point.ok_or(Errno::NOENT)?;
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = if self.root.node(directory.ino) == Ino::ROOT {
            open(mount_point, flags | OFlags::PATH, Mode::empty())?
        } else if self.may_open_handles {
            let mount = open(mount_point, flags, Mode::empty())?;
            open_handle(mount, directory.ino, directory.generation)?
        } else {
            let mount = open(mount_point, flags | OFlags::PATH, Mode::empty())?;
            let path = directory.path.as_ref().ok_or(Errno::NOENT)?;
            let within = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
            openat2(mount, path, flags | OFlags::PATH, Mode::empty(), within)?
        };
        let cached = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let found = statx(&opened, "", cached, StatxFlags::INO)?.stx_ino;
        if found == directory.ino.0 { Ok(opened) } else { Err(Errno::STALE.into()) }
    }
}

fn look_up(directory: &OwnedFd, name: &[u8]) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match openat(directory, OsStr::from_bytes(name), flags, Mode::empty()) {
        Ok(_) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Opens an inode of the FUSE file system that `mount` is on, with `O_PATH`.
#[expect(unsafe_code, reason = "rustix has no open_by_handle_at")]
fn open_handle(mount: impl AsFd, ino: Ino, generation: u64) -> io::Result<OwnedFd> {
    /// `struct file_handle`, with the three words of a FUSE handle.
    #[repr(C)]
    struct Handle {
        bytes: u32,
        kind: i32,
        words: [u32; 3],
    }
    let words = [(ino.0 >> 32) as u32, ino.0 as u32, generation as u32];
    let handle = Handle { bytes: 12, kind: HANDLE_TYPE, words };
    let (mount, flags) = (mount.as_fd().as_raw_fd(), libc::O_PATH | libc::O_CLOEXEC);
    // SAFETY: the kernel only reads `handle`, whose length field is correct.
    let result =
        unsafe { libc::syscall(libc::SYS_open_by_handle_at, mount, &raw const handle, flags) };
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call has returned a new descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(result as i32) })
}
