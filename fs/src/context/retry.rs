//! Disk requests that are retried until they succeed. Background writes have no caller who could
//! retry them, so they give up only on a permanent error or when the mount stops.

use blockstore::Offset;
use futures_util::{TryStreamExt, stream};

use crate::{
    bug::Bug,
    context::Context,
    disk::{MAX_CONCURRENT_WRITES, WhenFull},
    error::Error,
    timing::RETRY_INTERVAL,
};

impl Context {
    /// Repeats `request` until the disk replies. A full disk is an error.
    pub(crate) async fn retry_io<T, F>(&self, request: impl FnMut() -> F + Send) -> Result<T, Error>
    where
        F: Future<Output = Result<T, blockstore::Error>> + Send,
    {
        self.retry_io_with(WhenFull::Fail, request).await
    }

    /// As [`Self::retry_io`], with a choice of how to treat a full disk.
    pub(crate) async fn retry_io_with<T, F>(
        &self,
        when_full: WhenFull,
        request: impl FnMut() -> F + Send,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, blockstore::Error>> + Send,
    {
        let (reply, timed_out) = self.retry_loop(when_full, request).await?;
        if timed_out {
            // The abandoned write may still be in flight, and could arrive after its lock has moved
            // to another mount. Only a flush waits for it.
            self.retry_loop(when_full, || self.disk.flush()).await?;
        }
        Ok(reply)
    }

    /// Returns the reply, and whether an earlier attempt has an unknown outcome.
    async fn retry_loop<T, F>(
        &self,
        when_full: WhenFull,
        mut request: impl FnMut() -> F + Send,
    ) -> Result<(T, bool), Error>
    where
        F: Future<Output = Result<T, blockstore::Error>> + Send,
    {
        let mut timed_out = false;
        loop {
            let error = match request().await {
                Ok(reply) => {
                    if when_full == WhenFull::Wait {
                        self.state.lock().journal.set_disk_full(false);
                    }
                    return Ok((reply, timed_out));
                }
                Err(error) => error,
            };
            match error {
                blockstore::Error::Stalled { .. } | blockstore::Error::Unreachable => {
                    tracing::warn!(%error, "virtual disk is not responding; retrying the write");
                    timed_out = true;
                }
                blockstore::Error::NoSpace if when_full == WhenFull::Wait => self.note_disk_full(),
                blockstore::Error::Fenced(_) => {
                    self.fail(Error::Expired);
                    return Err(Error::Expired);
                }
                error => return Err(error.into()),
            }
            self.state.lock().status.check()?;
            self.world.clock.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Runs `work`, and after an error waits for the writes and discards that it has abandoned. They
    /// stay in flight, and could overtake a retry, a discard or the next holder of their lock.
    pub(crate) async fn settling_writes<T>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        let result = work.await;
        if result.is_err() && !Bug::AbandonedWritesContinue.is_enabled() {
            // A flush that fails has waited for them too, unless the mount has stopped.
            let _ = self.retry_io(|| self.disk.flush()).await;
        }
        result
    }

    /// Discards `ranges` and flushes the disk.
    pub(crate) async fn discard_all(&self, ranges: &[(Offset, u64)]) -> Result<(), Error> {
        stream::iter(ranges.iter().map(Ok))
            .try_for_each_concurrent(MAX_CONCURRENT_WRITES, |(at, length)| async move {
                self.retry_io(|| self.disk.discard(*at, *length))
                    .await
                    .map(|()| self.note_progress())
            })
            .await?;
        self.retry_io(|| self.disk.flush()).await
    }

    /// Records that the disk has no space for metadata. Nothing is lost: calls that wait for a
    /// commit get an error, the write is retried, and deleting files makes room for it.
    pub(crate) fn note_disk_full(&self) {
        let mut state = self.state.lock();
        let was_full = state.journal.is_disk_full();
        state.journal.set_disk_full(true);
        drop(state);
        if !was_full {
            tracing::warn!("volume is full; metadata writes wait until files are deleted");
        }
        self.signals.state_changed.notify_waiters();
    }
}
