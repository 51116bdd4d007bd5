//! Repeats a call under the next session if the current one is lost while the call runs.

use std::{sync::Arc, time::Duration};

use fs::Fs;
use fuse::{Errno, Ino, Result};
use parking_lot::Mutex;
use tokio::sync::Notify;
use world::Time;

use super::MountedFs;
use crate::convert::{ino_in, ino_out};

/// The result of a call of the file system.
pub(super) type FsResult<T> = std::result::Result<T, fs::Error>;

/// How often a call that waits for the next session checks whether it should give up.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of a mount towards its next session.
#[derive(Default)]
pub(crate) struct Reconnection {
    /// When the loss of the current session was first noticed.
    pub(crate) since: Mutex<Option<Time>>,
    /// Why the cluster refuses a new session.
    pub(crate) refusal: Mutex<Option<String>>,
    /// Signalled when the file system has been replaced.
    pub(crate) replaced: Notify,
}

/// Whether `error` from `fs` is due to the end of its session.
pub(super) fn is_session_lost(fs: &Fs, error: &fs::Error) -> bool {
    error.is_session_lost()
        || (error.errno() == Errno::IO.raw_os_error() && fs.failure() == Some(fs::Error::Expired))
}

impl MountedFs {
    /// Runs `call` on the current file system. If that loses its session, waits for the next one,
    /// checks that `inodes` are still the files that the kernel knows, and runs `call` again.
    pub(super) async fn retry<T, F>(
        &self,
        inodes: &[Ino],
        call: impl Fn(Arc<Fs>) -> F + Send + Sync,
    ) -> FsResult<T>
    where
        F: Future<Output = FsResult<T>> + Send,
        T: Send,
    {
        self.retry_on(inodes, call).await.map(|(_, result)| result)
    }

    /// As [`Self::retry`]. Also returns the file system on which the call succeeded.
    pub(super) async fn retry_on<T, F>(
        &self,
        inodes: &[Ino],
        call: impl Fn(Arc<Fs>) -> F + Send + Sync,
    ) -> FsResult<(Arc<Fs>, T)>
    where
        F: Future<Output = FsResult<T>> + Send,
        T: Send,
    {
        let mut fs = self.fs();
        loop {
            let error = match call(Arc::clone(&fs)).await {
                Ok(result) => return Ok((fs, result)),
                Err(error) => error,
            };
            // Boxed, to keep the future of the common case small.
            fs = Box::pin(self.next_session(fs, error, inodes)).await?;
        }
    }

    /// As [`Self::retry`], for a change. On a synchronous mount, also makes the change durable.
    pub(super) async fn change<T, F>(
        &self,
        inodes: &[Ino],
        call: impl Fn(Arc<Fs>) -> F + Send + Sync,
    ) -> Result<T>
    where
        F: Future<Output = FsResult<T>> + Send,
        T: Send,
    {
        let (fs, result) = self.check_stale(self.retry_on(inodes, call).await)?;
        self.commit_if_sync(&fs).await?;
        Ok(result)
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
            let replaced = self.reconnection.replaced.notified();
            let timeout = lost.outage_timeout().filter(|_| !lost.is_snapshot())?;
            let since = {
                let current = self.fs.read();
                if !Arc::ptr_eq(&current, lost) {
                    return Some(Arc::clone(&current));
                }
                *self.reconnection.since.lock().get_or_insert_with(|| clock.now())
            };
            let is_permanent = lost.failure().is_some_and(|error| error != fs::Error::Expired);
            let is_refused = self.reconnection.refusal.lock().is_some();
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
            if self.lookups.is_reused(*ino, generation) {
                return Err(fs::Error::Stale);
            }
        }
        Ok(())
    }

    /// Fails if `handle` has lost something. For use within [`Self::retry`].
    pub(super) fn check_descriptor(&self, ino: Ino, handle: u64) -> FsResult<()> {
        self.descriptors.check(ino, handle).map_err(|_| LOST_DESCRIPTOR)
    }

    /// Fails if the rename would replace a file by one whose lost changes no `fsync` has reported.
    /// Programs rely on such a rename to make the new content durable first.
    pub(super) async fn check_replacement(
        &self,
        fs: &Fs,
        from: (fs::InodeNo, &[u8]),
        to: (fs::InodeNo, &[u8]),
    ) -> FsResult<()> {
        if !self.descriptors.has_unreported() {
            return Ok(());
        }
        let Some((source, fs::Kind::File)) = fs.resolve_name(from.0, from.1).await? else {
            return Ok(());
        };
        let generation = self.lookups.with(ino_out(source), |inode| inode.generation);
        let has_lost = self.descriptors.is_unreported(ino_out(source), generation);
        let is_refused = has_lost && fs.resolve_name(to.0, to.1).await?.is_some();
        if is_refused { Err(LOST_DESCRIPTOR) } else { Ok(()) }
    }

    /// For a change within [`Self::retry`] whose handle is unknown: fails if the call began on
    /// another file system than `fs`, and may have come through a descriptor that fails now.
    pub(super) fn check_repeated(&self, ino: Ino, first: &Arc<Fs>, fs: &Arc<Fs>) -> FsResult<()> {
        let may_have_failed = !Arc::ptr_eq(first, fs) && self.descriptors.has_faults(ino);
        if may_have_failed { Err(LOST_DESCRIPTOR) } else { Ok(()) }
    }
}

/// The error of a descriptor that was affected by the end of an earlier session.
const LOST_DESCRIPTOR: fs::Error = fs::Error::Closed;
