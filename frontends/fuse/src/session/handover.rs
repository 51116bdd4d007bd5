//! Passes a live connection to another process.
//!
//! The connection lasts while any process has its descriptor, and unread requests wait in the kernel.
//! So the old process pauses, finishes the requests that it has read, and sends the descriptor with a
//! [`ConnectionState`]. The new one builds a paused session from them, and resumes it.
//!
//! No notification may be in progress when a process exits or calls `execve`. If it waits for a
//! request that nobody answers, the process hangs.

use std::{
    io,
    os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd},
    path::Path,
    sync::Arc,
    time::Duration,
};

use rustix::fs::{Mode, OFlags};
use world::World;

use super::{Parts, Session};
use crate::{
    Error, ExtraOptions, FileSystem, Ino, Options, init::Negotiated, lock_waits::LockWait,
    own_mount::OwnMount, process, reader_pause::WAKE_ATTRIBUTE, replay::Replay,
};

/// How often a pause checks whether it is complete.
const POLL_INTERVAL: Duration = Duration::from_micros(200);
/// How long a new session may take to read the repeated requests.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(5);

/// What a process needs to continue a connection, besides its descriptor. Later releases read this
/// message, so its tags are never reused.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConnectionState {
    #[prost(message, optional, tag = "1")]
    negotiated: Option<Negotiated>,
    /// The PID namespace in which the kernel numbers the callers.
    #[prost(string, tag = "2")]
    pid_namespace: String,
    #[prost(uint64, tag = "3")]
    root: u64,
    #[prost(bool, tag = "4")]
    expects_destroy: bool,
    #[prost(message, repeated, tag = "5")]
    lock_waits: Vec<LockWait>,
}

impl ConnectionState {
    /// `extra` with the options that were fixed when the mount was made.
    #[must_use]
    pub const fn fixed_options(&self, mut extra: ExtraOptions) -> ExtraOptions {
        extra.root = Some(Ino(self.root));
        extra.fuseblk = self.expects_destroy;
        extra
    }
}

/// Prepares to serve `fs` on the mount on `path`, whose connection is `device`. The session is paused,
/// and has no effect on the mount until [`Session::activate`], except that it sets `noatime`.
///
/// # Errors
/// If the connection uses a capability that this release lacks, or nothing is mounted on `path`.
pub async fn take_over<F: FileSystem>(
    world: &World,
    fs: Arc<F>,
    path: &Path,
    options: &Options,
    (device, state): (OwnedFd, &ConnectionState),
) -> Result<Session, Error> {
    let failed = |error| Error::io("continuing the FUSE connection", error);
    let unknown = || failed(io::Error::other("it uses a capability that this release lacks"));
    let negotiated = state.negotiated.ok_or_else(unknown)?;
    let offer = negotiated.offer_to_repeat().ok_or_else(unknown)?;
    let own = OwnMount::find(path, device)?;
    own.set_served(false);
    own.mounted().ok_or_else(|| Error::NotMounted(path.to_owned()))?;

    let extra = ExtraOptions {
        idmap: negotiated.allows_idmap(),
        no_atime: true,
        ..ExtraOptions::default()
    };
    let extra = state.fixed_options(extra);
    let (mut parts, adapter) = Parts::new(world, fs, options, extra);
    if parts.pid_namespace != state.pid_namespace {
        tracing::warn!(
            "the mount was made in another PID namespace, so the daemon cannot inspect its callers"
        );
        process::ignore_thread_ids();
        parts.pid_namespace.clone_from(&state.pid_namespace);
    }
    parts.negotiated.get_or_init(|| negotiated);
    parts.lock_waits.set_paused(true);
    let (replay, socket) = Replay::new(negotiated.minor, offer).map_err(failed)?;
    let mut config = fuser::Config::default();
    config.n_threads = Some(parts.threads);
    // The kernel decides who may use the mount.
    let event_loop = fuser::Session::from_fd(adapter, socket, fuser::SessionACL::All, config);
    let session = Session::start(world, path.to_owned(), parts, event_loop.map_err(failed)?, own)?;
    session.notifier.pause();

    let waits = state.lock_waits.clone();
    let repeat = async {
        let send =
            move || waits.iter().try_for_each(|it| replay.send_lock_wait(it)).map(|()| replay);
        let replay = world.blocking(send).await.map_err(failed)?;
        let lock_waits = &session.parts.lock_waits;
        session.poll_until(|| lock_waits.count_suspended() >= state.lock_waits.len()).await;
        session.pause_readers(move || replay.wake()).await;
        Ok(())
    };
    let repeated = world.until(world.clock.now() + REPLAY_TIMEOUT, repeat).await;
    repeated.unwrap_or_else(|_| Err(session.timeout_error("the event loop", REPLAY_TIMEOUT)))?;
    Ok(session)
}

impl Session {
    /// Stops reading requests, and waits until all that were read have a reply, except lock waits.
    /// A running operation may depend on an unread request, so the caller needs a deadline. It must
    /// call [`Session::resume`] after an error, and after dropping this.
    ///
    /// # Errors
    /// [`Error::NotMounted`] if the mount is detached, or covered by another.
    pub async fn pause_requests(&self) -> Result<(), Error> {
        let path = self.own.visible_path()?.ok_or_else(|| Error::NotMounted(self.path.clone()))?;
        self.pause_readers(move || {
            _ = rustix::fs::getxattr(&path, WAKE_ATTRIBUTE, &mut [0_u8; 1][..]);
        })
        .await;
        let Parts { lock_waits, pending, .. } = &self.parts;
        lock_waits.set_paused(true);
        self.poll_until(|| pending.count() == lock_waits.count_suspended() as u64).await;
        Ok(())
    }

    /// Waits until no notification is queued or in progress, and starts no further one.
    pub async fn pause_notifications(&self) {
        self.poll_until(|| self.notifier.pause_if_idle()).await;
    }

    /// Ends a pause.
    pub fn resume(&self) {
        self.notifier.resume();
        self.parts.lock_waits.set_paused(false);
        self.parts.readers.pause.set(false);
    }

    /// The FUSE device, and the state of the paused connection, for [`take_over`].
    #[must_use]
    pub fn save(&self) -> (BorrowedFd<'_>, ConnectionState) {
        let state = ConnectionState {
            negotiated: self.parts.negotiated.get().copied(),
            pid_namespace: self.parts.pid_namespace.clone(),
            root: self.parts.root.0.0,
            expects_destroy: self.parts.expects_destroy,
            lock_waits: self.parts.lock_waits.suspended(),
        };
        (self.own.device().as_fd(), state)
    }

    /// Leaves a paused session's mount to another process, for good. Dropping the session or its
    /// suspended requests then neither unmounts nor replies. [`Session::abort`] still works.
    ///
    /// # Errors
    /// If the session is not paused, or no descriptor is available. It is then unchanged.
    pub fn hand_off(&self) -> Result<(), Error> {
        let null = rustix::fs::open("/dev/null", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty());
        self.redirect(null.map_err(|error| Error::io("opening /dev/null", error))?)?;
        self.own.set_served(false);
        self.notifier.stop();
        Ok(())
    }

    /// Begins to serve the mount, after [`take_over`] and the other process's [`Session::hand_off`].
    ///
    /// # Errors
    /// If the session is not paused.
    pub fn activate(&self) -> Result<(), Error> {
        self.redirect(self.own.device())?;
        self.own.set_served(true);
        self.resume();
        Ok(())
    }

    /// Makes fuser use `file` instead of its descriptor.
    #[expect(unsafe_code, reason = "fuser owns the descriptor, so rustix cannot replace it")]
    fn redirect(&self, file: impl AsFd) -> Result<(), Error> {
        let failed = |error| Error::io("replacing the FUSE descriptor", error);
        if !self.parts.readers.pause.is_complete(self.parts.threads) {
            return Err(failed(io::Error::other("the session is not paused")));
        }
        // SAFETY: the paused threads keep `channel` open, and it stays open with the same owner.
        let result = unsafe { libc::dup3(file.as_fd().as_raw_fd(), self.channel, libc::O_CLOEXEC) };
        if result < 0 { Err(failed(io::Error::last_os_error())) } else { Ok(()) }
    }

    /// Stops all event-loop threads. `wake` sends one request, and may block.
    async fn pause_readers(&self, wake: impl Fn() + Send + 'static) {
        let (readers, threads) = (self.parts.readers.clone(), self.parts.threads);
        readers.begin_pause();
        let for_thread = readers.clone();
        let wake_all = move || for_thread.pause.wake_all(threads, wake);
        self.world.tasks.thread("fuse-wake", Box::new(wake_all));
        self.poll_until(|| readers.pause.is_complete(threads)).await;
    }

    async fn poll_until(&self, condition: impl Fn() -> bool) {
        while !condition() {
            self.world.clock.sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use fuser::InitFlags;
    use prost::Message as _;

    use super::*;

    /// Later releases must read these bytes. Add to them, and never change them.
    const FIRST_FORMAT: &str = "\
        0a0608291007180212077069643a5b315d180520012a18080110021803200428053006380740084809500158\
        0b6001";

    #[test]
    fn first_format_is_read() {
        let bytes = world::hex::decode_all(FIRST_FORMAT).unwrap();
        let wait = LockWait {
            id: 1,
            node: 2,
            uid: 3,
            gid: 4,
            thread: 5,
            handle: 6,
            owner: 7,
            first: 8,
            last: 9,
            kind: 1,
            process: 11,
            is_flock: true,
        };
        let expected = ConnectionState {
            negotiated: Some(Negotiated { minor: 41, offered: 7, requested: 2 }),
            pid_namespace: "pid:[1]".to_owned(),
            root: 5,
            expects_destroy: true,
            lock_waits: vec![wait],
        };
        assert_eq!(ConnectionState::decode(&bytes[..]), Ok(expected));
    }

    #[test]
    fn only_the_negotiated_capabilities_are_offered_again() {
        let [used, unused, unknown] = [
            InitFlags::FUSE_POSIX_LOCKS,
            InitFlags::FUSE_POSIX_ACL,
            InitFlags::FUSE_WRITEBACK_CACHE,
        ]
        .map(|flag| flag.bits());
        let negotiated =
            Negotiated { minor: 41, offered: used | unused | unknown, requested: used };
        assert_eq!(negotiated.offer_to_repeat(), Some(used | unknown));
        assert_eq!(Negotiated { requested: used | unknown, ..negotiated }.offer_to_repeat(), None);
    }
}
