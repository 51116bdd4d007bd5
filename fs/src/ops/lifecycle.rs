//! Starts and closes a file system, and cancels calls.

use std::{future::pending, pin::pin, sync::Arc, time::Duration};

use futures_util::future::{Either, select};

use crate::{background, error::Error, fs::Fs, journal::Trim, mkfs, txn::cancel};

/// How long a close may go on after its session has expired, to end with its own error.
const EXPIRED_CLOSE_GRACE: Duration = Duration::from_secs(2);
/// How long a close frees deleted files. The orphan sweeper frees the rest.
const CLOSE_RECLAIM_TIME: Duration = Duration::from_secs(10);

impl Fs {
    /// Reads the superblock, claims a journal slot and starts the background tasks. The file system
    /// must already be registered with the clerk.
    ///
    /// # Errors
    /// If the volume is unformatted or has an unknown format or feature, all journal slots are in
    /// use, or the disk or the lock service fails.
    #[world::compile_once]
    pub async fn start(self: &Arc<Self>) -> Result<(), Error> {
        let superblock = mkfs::superblock(&self.ctx.disk).await?;
        self.ctx.state.lock().hash_key = superblock.hash_key;
        if self.ctx.config.read_only {
            self.features.check(false).await?;
        } else {
            self.journal_slot.claim(superblock.log_slots).await?;
        }
        background::start(self);
        Ok(())
    }

    /// Flushes everything, stops the background tasks, and closes the session with all its locks.
    /// Later operations fail.
    ///
    /// # Errors
    /// If something could not be written. After [`crate::Config::patience`] without progress, the
    /// error is [`Error::Late`], as after [`Fs::give_up`]. Changes that are not durable get the
    /// [limit for outages](Fs::set_outage_timeout) instead.
    #[world::compile_once]
    pub async fn close(&self) -> Result<(), Error> {
        self.stop_waiting();
        // After the session has ended, a checkpoint would go on waiting for the disk.
        let session_ended = async {
            let nothing_is_lost = self.wait_until_failed().await;
            if self.ctx.outage.is_abandoned() {
                return Ok(());
            }
            match self.failure() {
                Some(Error::Expired) => {}
                Some(given_up @ Error::Late(_)) => return Err(given_up),
                _ => pending().await,
            }
            self.ctx.world.clock.sleep(EXPIRED_CLOSE_GRACE).await;
            if nothing_is_lost { Ok(()) } else { Err(Error::Expired) }
        };
        let closed = match select(pin!(self.flush_and_close()), pin!(session_ended)).await {
            Either::Left((closed, _)) | Either::Right((closed, _)) => closed,
        };
        if self.ctx.outage.is_abandoned() { Ok(()) } else { closed }
    }

    async fn flush_and_close(&self) -> Result<(), Error> {
        {
            let mut state = self.ctx.state.lock();
            if let Err(error) = state.status.check() {
                let nothing_is_lost = error == Error::Closed || state.status.can_reconnect();
                return if nothing_is_lost { Ok(()) } else { Err(error) };
            }
            state.close_own_files();
            state.reclaim.on_close_all();
        }
        let started = self.ctx.world.clock.now();
        let timeout = self.ctx.config.patience;
        // Reclaim may be waiting for another mount, so half of the timeout is kept for the flush.
        let reclaim = async { self.reclaim.spawn()?.await.unwrap_or(Err(Error::Closed)) };
        let reclaim = self.ctx.until_stalled(started, timeout / 2, "reclaim", reclaim);
        match self.ctx.world.until(started + CLOSE_RECLAIM_TIME, reclaim).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot free deleted files; the cluster will free them");
            }
            Err(world::Elapsed) => tracing::info!("the cluster will free the other deleted files"),
        }
        self.ctx.state.lock().status.begin_close();
        let flushed = async {
            let mut started = started;
            if let Some(limit) = self.ctx.outage.limit() {
                self.ctx.until_stalled(started, limit, "the cluster", self.save_all()).await?;
                started = self.ctx.world.clock.now();
            }
            self.ctx.until_stalled(started, timeout, "the virtual disk", self.flush_all()).await
        };
        let flushed = flushed.await;
        if let Err(Error::Late(waiting_for)) = flushed {
            return Err(self.give_up(waiting_for));
        }
        self.sharing.end_lending().await;
        self.ctx.state.lock().status.check()?;
        if flushed.is_ok() {
            self.space_grant.give_back().await;
        }
        let closed = self.ctx.locks.close().await;
        if closed.is_err() {
            // Revocations that are still running must not release unflushed locks.
            self.ctx.locks.abandon();
        }
        self.ctx.state.lock().status.finish_close();
        self.ctx.signals.state_changed.notify_waiters();
        flushed?;
        Ok(closed?)
    }

    /// Stops waiting for `waiting_for` to take the last changes, and passes the unsaved files to the
    /// keeper. The session keeps its locks, so that another client replays the journal. Returns the
    /// error of all later calls.
    pub fn give_up(&self, waiting_for: &'static str) -> Error {
        self.ctx.fail(Error::Late(waiting_for));
        self.failure().unwrap_or(Error::Late(waiting_for))
    }

    /// Makes the changes durable, however long that takes. [`Self::flush_all`] reports a full disk.
    async fn save_all(&self) -> Result<(), Error> {
        let dirty = self.ctx.state.lock().writable_files();
        self.writeback.write_back(dirty).await?;
        self.journal.commit().await.or_else(|it| if it.is_no_space() { Ok(()) } else { Err(it) })
    }

    async fn flush_all(&self) -> Result<(), Error> {
        // A running batch may still acquire locks and change bitmaps. A closing mount starts no
        // further batch.
        self.ctx.wait_until(|state| !state.reclaim.has_running_batch()).await?;
        self.ctx.state.lock().update_deleted_usage();
        self.sync().await?;
        // After the sync, so that a discard that keeps failing loses no data.
        self.ctx.wait_until(|state| state.reclaim.detached().is_empty()).await?;
        self.ctx.wait_until(|state| !state.stalls.is_stalled()).await?;
        self.journal.commit().await?;
        self.journal.checkpoint(Trim::Now).await?;
        // A list in flight must not arrive after the slot has passed to another mount.
        self.writeback.wait_for_intents().await;
        self.journal.close_replicas().await;
        Ok(())
    }

    /// Runs `poll`, which polls a cancelled operation. The operation starts no further
    /// transaction and fails with [`crate::Error::Late`], exactly as after a timeout.
    pub fn poll_cancelled<T>(poll: impl FnOnce() -> T) -> T {
        cancel::while_cancelled(poll)
    }
}
