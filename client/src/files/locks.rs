//! The advisory lock of a [`File`].

use std::io;

use fs::{ByteRange, LockOutcome, LockOwner, LockRequest, Mode, WaitMode};
use rustix::io::Errno;
use tokio::sync::oneshot;

use super::{file::File, open_file::OpenFile, resolve::OrIo as _};

/// These are the locks of `flock` on a mount, and hold across all clients. Closing the file unlocks it.
impl File {
    /// Waits for an exclusive lock. If the future is dropped, the lock may have been granted.
    pub async fn lock(&self) -> io::Result<()> {
        self.set_lock(Some(Mode::Exclusive), WaitMode::Wait).await.map(drop)
    }

    /// As [`Self::lock`], for a shared lock.
    pub async fn lock_shared(&self) -> io::Result<()> {
        self.set_lock(Some(Mode::Shared), WaitMode::Wait).await.map(drop)
    }

    /// Takes an exclusive lock unless that needs a wait. Returns whether it did.
    pub async fn try_lock(&self) -> io::Result<bool> {
        self.set_lock(Some(Mode::Exclusive), WaitMode::Try).await
    }

    /// As [`Self::try_lock`], for a shared lock.
    pub async fn try_lock_shared(&self) -> io::Result<bool> {
        self.set_lock(Some(Mode::Shared), WaitMode::Try).await
    }

    /// Releases the lock, if there is one.
    pub async fn unlock(&self) -> io::Result<()> {
        self.set_lock(None, WaitMode::Try).await.map(drop)
    }

    async fn set_lock(&self, mode: Option<Mode>, wait: WaitMode) -> io::Result<bool> {
        let rng = self.settled().await?.client.connector().world.rng();
        self.open.lock.owner.get_or_init(|| LockOwner(rng.next_u64()));
        let (_waiting, abandoned) = oneshot::channel::<()>();
        let cancel = async { drop(abandoned.await) };
        let outcome = self.spawn(|open| async move { request(&open, mode, wait, cancel).await });
        match outcome.await.unwrap_or(Err(fs::Error::Closed)).or_io()? {
            LockOutcome::Done => Ok(true),
            LockOutcome::Busy(_) if wait == WaitMode::Try => Ok(false),
            LockOutcome::Deadlock => Err(Errno::DEADLK.into()),
            _ => Err(Errno::NOLCK.into()),
        }
    }
}

async fn request(
    open: &OpenFile,
    mode: Option<Mode>,
    wait: WaitMode,
    cancel: impl Future<Output = ()> + Send,
) -> Result<LockOutcome, fs::Error> {
    let Some(by) = open.lock.owner.get().copied() else { return Ok(LockOutcome::Done) };
    let (file, process) = (open.inode.ino().0, std::process::id());
    let _turn = open.lock.turn.lock().await;
    let request = LockRequest { file, by, process, stretch: ByteRange::FLOCK, mode };
    open.fs().advisory_lock(request, wait, cancel).await
}

impl Drop for File {
    fn drop(&mut self) {
        if self.open.lock.owner.get().is_some() {
            let written = self.pending.written();
            // A session that has ended has no locks, so a failure does not matter.
            drop(self.spawn(|open| async move {
                written.await;
                request(&open, None, WaitMode::Try, std::future::pending()).await
            }));
        }
    }
}
