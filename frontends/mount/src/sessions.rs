//! Carries a mount from one session to the next. A call that was running when its session was lost
//! is repeated in the next one, unless its descriptor has lost something.

mod mapped;
mod new_names;
mod replace;

use std::{
    pin::pin,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use fs::{FileId, Fs, expecting};
use fuse::{Errno, Ino, Result};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use world::{Time, World};

use crate::{
    bug::Bug,
    convert::{error_out, ino_in},
    descriptors::{Descriptors, OpenFile},
    held_writes::HeldWrites,
    lost_locks::{self, LostLocks, RequestSource},
    monitoring::Monitor,
};

/// The result of a call of the file system.
pub(crate) type FsResult<T> = std::result::Result<T, fs::Error>;

/// How often a call that waits for the next session checks whether it should give up.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The files that the kernel references.
pub(crate) trait KnownFiles: Send + Sync {
    /// The file that the kernel means by `ino`.
    fn file(&self, ino: Ino) -> Option<FileId>;

    /// The regular files that are open, which includes all mapped ones.
    fn open_files(&self) -> Vec<Ino>;
}

/// The file system that serves a mount, and the descriptors that outlast its sessions.
pub(crate) struct Sessions {
    world: World,
    /// Requests wait while the write lock is held.
    pub(crate) fs: Arc<RwLock<Arc<Fs>>>,
    known: Arc<dyn KnownFiles>,
    monitor: Arc<Monitor>,
    pub(crate) descriptors: Descriptors,
    pub(crate) lost_locks: LostLocks,
    pub(crate) held_writes: Arc<HeldWrites>,
    /// Set while writes of mapped pages are held although the lease has not lapsed yet.
    pub(crate) holds_mapped_writes: watch::Sender<bool>,
    /// When the loss of the current session was first noticed.
    lost_since: Mutex<Option<Time>>,
    /// Why the cluster refuses a new session.
    pub(crate) refusal: Mutex<Option<String>>,
    /// Signalled when the file system has been replaced.
    replaced: Notify,
}

/// Whether `error` from `fs` is due to the end of its session.
pub(crate) fn is_session_lost(fs: &Fs, error: &fs::Error) -> bool {
    error.is_session_lost()
        || (error.errno() == Errno::IO.raw_os_error() && fs.failure() == Some(fs::Error::Expired))
}

impl Sessions {
    pub(crate) fn new(
        world: &World,
        fs: &Arc<RwLock<Arc<Fs>>>,
        known: Arc<dyn KnownFiles>,
        monitor: &Arc<Monitor>,
        kernel: Weak<dyn RequestSource>,
    ) -> Self {
        Self {
            world: world.clone(),
            fs: Arc::clone(fs),
            known,
            monitor: Arc::clone(monitor),
            descriptors: Descriptors::default(),
            lost_locks: LostLocks::new(world, kernel),
            held_writes: Arc::default(),
            holds_mapped_writes: watch::Sender::default(),
            lost_since: Mutex::default(),
            refusal: Mutex::default(),
            replaced: Notify::new(),
        }
    }

    pub(crate) fn fs(&self) -> Arc<Fs> {
        Arc::clone(&self.fs.read())
    }

    /// Runs `call` on the current file system, after the held writes to `inodes`. If that loses its
    /// session, waits for the next one, and runs `call` again. It fails if one of `inodes` is no
    /// longer the file that the kernel knows. A change fails if its caller has lost an advisory lock.
    pub(crate) async fn retry<T, F>(
        &self,
        inodes: &[Ino],
        call: impl Fn(Arc<Fs>) -> F + Send + Sync,
    ) -> FsResult<T>
    where
        F: Future<Output = std::result::Result<T, fs::Error>> + Send,
        T: Send,
    {
        self.retry_on(inodes, call).await.map(|(_, result)| result)
    }

    /// As [`Self::retry`]. Also returns the file system on which the call succeeded.
    pub(crate) async fn retry_on<T, F>(
        &self,
        inodes: &[Ino],
        call: impl Fn(Arc<Fs>) -> F + Send + Sync,
    ) -> FsResult<(Arc<Fs>, T)>
    where
        F: Future<Output = std::result::Result<T, fs::Error>> + Send,
        T: Send,
    {
        assert!(inodes.len() <= 2, "no request names more inodes");
        let known = [0, 1].map(|index| self.known.file(*inodes.get(index)?));
        let known = if Bug::GenerationIgnored.is_enabled() { [None; 2] } else { known };
        let mut fs = self.fs();
        for ino in inodes {
            if self.held_writes.contains(*ino) {
                Box::pin(self.wait_for_held_writes(*ino)).await?;
            }
        }
        loop {
            if lost_locks::is_serving_change() {
                self.check_caller().await?;
            }
            let error = match expecting(&fs, known, pin!(call(Arc::clone(&fs)))).await {
                Ok(result) => return Ok((fs, result)),
                Err(error) => error,
            };
            // Boxed, to keep the future of the common case small.
            fs = Box::pin(self.next_session(fs, error, inodes)).await?;
        }
    }

    /// Returns the file system on which to repeat a call that `fs` has failed with `error`.
    async fn next_session(
        &self,
        mut fs: Arc<Fs>,
        mut error: fs::Error,
        inodes: &[Ino],
    ) -> FsResult<Arc<Fs>> {
        loop {
            if !is_session_lost(&fs, &error) {
                return Err(error);
            }
            fs = self.wait_for_replacement(&fs).await.ok_or(error)?;
            match self.check_generations(&fs, inodes).await {
                Ok(()) => return Ok(fs),
                Err(next) => error = next,
            }
        }
    }

    /// Returns `None` if calls should fail instead of waiting any longer.
    async fn wait_for_replacement(&self, lost: &Arc<Fs>) -> Option<Arc<Fs>> {
        let clock = &self.world.clock;
        loop {
            let replaced = self.replaced.notified();
            let timeout = lost.outage_timeout().filter(|_| !lost.is_snapshot())?;
            let since = {
                let current = self.fs.read();
                if !Arc::ptr_eq(&current, lost) {
                    return Some(Arc::clone(&current));
                }
                *self.lost_since.lock().get_or_insert_with(|| clock.now())
            };
            let is_permanent = lost.failure().is_some_and(|error| error != fs::Error::Expired);
            let is_refused = self.refusal.lock().is_some();
            if is_permanent || is_refused || clock.now() >= since + timeout {
                return None;
            }
            let _ = self.world.until(clock.now() + CHECK_INTERVAL, replaced).await;
        }
    }

    /// Fails if one of `inodes` was deleted while the mount had no session.
    async fn check_generations(&self, fs: &Fs, inodes: &[Ino]) -> FsResult<()> {
        for ino in inodes {
            let generation = fs.getattr(ino_in(*ino)).await?.attributes.generation;
            if self.generation(*ino).is_some_and(|known| known != generation) {
                return Err(fs::Error::Stale);
            }
        }
        Ok(())
    }

    /// Fails an `fsync` of a file whose changes an earlier session has lost, once.
    pub(crate) fn finish_fsync(&self, ino: Ino, synced: FsResult<()>) -> Result<()> {
        let has_lost = self.take_unreported(ino);
        synced.map_err(error_out)?;
        if has_lost { Err(Errno::IO) } else { Ok(()) }
    }

    /// Returns whether `ino` has lost changes that no call has reported, and forgets that.
    pub(crate) fn take_unreported(&self, ino: Ino) -> bool {
        self.descriptors.take_unreported(ino, || self.generation(ino))
    }

    fn generation(&self, ino: Ino) -> Option<u64> {
        self.known.file(ino).map(|file| file.generation)
    }

    pub(crate) fn forget(&self, ino: Ino, count: u64) {
        self.fs.read().forget(ino_in(ino), count);
    }

    pub(crate) fn close_handle(&self, ino: Ino, handle: u64, can_map: bool) {
        let fs = self.fs.read();
        if self.descriptors.remove(ino, handle) {
            if can_map {
                fs.unmap(ino_in(ino));
            }
            fs.release(ino_in(ino));
        }
    }

    /// Fails if `handle` has lost something. For use within [`Self::retry`].
    pub(crate) fn check_descriptor(&self, ino: Ino, handle: u64) -> FsResult<()> {
        self.descriptors.check(ino, handle).map_err(|_| LOST_DESCRIPTOR)
    }

    /// Fails if the caller of the running request has lost an advisory lock. The result holds for a
    /// file system that was current before this call.
    pub(crate) async fn check_caller(&self) -> FsResult<()> {
        let is_barred =
            !self.lost_locks.is_empty() && Box::pin(self.lost_locks.bars_caller()).await;
        if is_barred { Err(LOST_DESCRIPTOR) } else { Ok(()) }
    }

    /// For a change within [`Self::retry`] whose handle is unknown: fails if the call began on
    /// another file system than `fs`, and may have come through a descriptor that fails now.
    pub(crate) fn check_repeated(&self, ino: Ino, first: &Arc<Fs>, fs: &Arc<Fs>) -> FsResult<()> {
        let may_have_failed = !Arc::ptr_eq(first, fs) && self.descriptors.has_faults(ino);
        if may_have_failed { Err(LOST_DESCRIPTOR) } else { Ok(()) }
    }

    /// Writes the whole mount back.
    pub(crate) async fn sync_mount(&self) -> Result<()> {
        self.held_writes.wait_for_all().await;
        let sync = |fs: Arc<Fs>| async move {
            let synced = match fs.failure() {
                Some(error) => Err(error),
                None => fs.sync().await,
            };
            // If the file system lost nothing but its lease, nothing is left to write.
            if fs.failure().is_some() && fs.wait_until_failed().await { Ok(()) } else { synced }
        };
        self.retry(&[], sync).await.map_err(error_out)
    }

    pub(crate) async fn read(
        &self,
        OpenFile { ino, handle }: OpenFile,
        offset: u64,
        length: u64,
    ) -> Result<Vec<Bytes>> {
        let read = |fs: Arc<Fs>| async move {
            self.check_descriptor(ino, handle)?;
            fs.read(ino_in(ino), offset, length).await
        };
        self.retry(&[ino], read).await.map_err(error_out)
    }
}

/// The error of a descriptor that was affected by the end of an earlier session.
const LOST_DESCRIPTOR: fs::Error = fs::Error::Closed;
