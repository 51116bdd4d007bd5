//! flock, POSIX and OFD locks as on Linux (`docs/internals/sharing.md#advisory-locks`).

use std::{future::pending, sync::Arc, time::Duration};

use fs::{ByteRange, Fs, LockOutcome, LockOwner, LockRequest, WaitMode};
use fuse::{FileLock, Ino, Interrupted, Result};
use world::{Time, World};

use crate::{
    convert::{LAST_BYTE, error_out, ino_in, lock_kind_out, lock_outcome_out, lock_request_in},
    lock_owners::{Key, LockOwners, Records, RequestGuard},
    sessions::{Sessions, is_session_lost},
};

/// How long after a close a conflicting request waits for the RELEASE that may follow.
const RELEASE_WAIT: Duration = Duration::from_millis(100);
/// The pauses before the further attempts of a refused flock, for the RELEASE of another mount. That
/// has usually arrived by the second attempt.
const REMOTE_RELEASE_WAITS: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(9)];
/// How often an OFD lock request that is part of a cycle is repeated.
const CYCLE_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How often a close that waits for an unlock checks whether an outage has begun.
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct AdvisoryLocks {
    world: World,
    sessions: Arc<Sessions>,
    pub(crate) owners: LockOwners,
}

impl AdvisoryLocks {
    pub(crate) fn new(world: &World, sessions: &Arc<Sessions>) -> Self {
        Self { world: world.clone(), sessions: Arc::clone(sessions), owners: LockOwners::default() }
    }

    pub(crate) async fn test_lock(&self, ino: Ino, lock: FileLock) -> Result<Option<FileLock>> {
        match self.try_lock(lock_request_in(ino, &lock)?, WaitMode::Test).await? {
            LockOutcome::Busy(found) => Ok(Some(FileLock {
                owner: 0,
                process: found.process,
                first: found.stretch.first(),
                last: found.stretch.last().min(LAST_BYTE),
                kind: lock_kind_out(found.mode),
            })),
            other => lock_outcome_out(other).map(|()| None),
        }
    }

    /// Sets a POSIX or OFD lock.
    pub(crate) async fn set_record_lock(
        &self,
        ino: Ino,
        handle: u64,
        lock: FileLock,
        wait: Option<Interrupted>,
    ) -> Result<()> {
        let request = lock_request_in(ino, &lock)?;
        let key = Key { ino, by: request.by, handle };
        if request.mode.is_none() {
            return match request.stretch {
                ByteRange::RECORDS => self.unlock_all(key).await,
                _ => lock_outcome_out(self.submit(request, WaitMode::Try).await?),
            };
        }
        let _in_flight = self.begin_request(key).await;
        let outcome = match wait {
            Some(interrupted) => self.wait_for_record_lock(request, &interrupted).await?,
            None => self.try_lock(request, WaitMode::Try).await?,
        };
        self.finish(key, outcome)
    }

    /// Sets an flock lock. The handle serves as the lock owner, because the kernel's owner ID is
    /// derived from an address that the next open file may reuse.
    pub(crate) async fn set_flock(
        &self,
        ino: Ino,
        handle: u64,
        lock: FileLock,
        wait: Option<Interrupted>,
    ) -> Result<()> {
        let key = Key { ino, by: LockOwner(handle), handle };
        let request =
            LockRequest { by: key.by, stretch: ByteRange::FLOCK, ..lock_request_in(ino, &lock)? };
        if request.mode.is_none() {
            return self.unlock_all(key).await;
        }
        let _in_flight = self.owners.begin_request(key);
        let converts = self.owners.records.lock().is_held(key);
        if converts || wait.is_none() {
            let outcome = match wait {
                Some(_) => self.submit(request, WaitMode::Try).await?,
                None => self.try_lock(request, WaitMode::Try).await?,
            };
            let is_busy = matches!(outcome, LockOutcome::Busy(_));
            // On Linux, a conversion that cannot succeed at once loses the old lock.
            if is_busy && converts {
                self.unlock_all(key).await?;
            }
            if !is_busy || wait.is_none() {
                return self.finish(key, outcome);
            }
        }
        while let Some(interrupted) = &wait {
            match self.submit_until(request, WaitMode::Wait, Some(interrupted)).await? {
                // Another thread has locked this open file meanwhile, so this is a conversion too.
                LockOutcome::Deadlock => self.unlock_all(key).await?,
                outcome => return self.finish(key, outcome),
            }
        }
        Ok(())
    }

    /// Ends the POSIX locks of a process that closed a descriptor of the file.
    pub(crate) async fn unlock_at_close(&self, ino: Ino, by: LockOwner) -> Result<()> {
        if !self.owners.records.lock().close_by(ino, by) {
            return Ok(());
        }
        let fs = self.sessions.fs();
        let mut unlock = Box::pin(release_locks(Arc::clone(&fs), ino, by));
        loop {
            let next_check = self.world.clock.now() + OUTAGE_CHECK_INTERVAL;
            if let Ok(result) = self.world.until(next_check, &mut unlock).await {
                return result;
            }
            // No signal ends a close, so a killed process could not exit during an outage.
            if fs.waiting().is_some() {
                self.world.spawn("unlock after an outage", async move { _ = unlock.await });
                return Ok(());
            }
        }
    }

    /// Ends the flock and OFD locks of an open file.
    pub(crate) async fn unlock_at_release(&self, ino: Ino, handle: u64) -> Result<()> {
        // The request of a killed caller can outlive its open file.
        self.owners.wait_while(|records| records.has_requests(ino, handle)).await;
        let keys = self.owners.records.lock().begin_release(ino, handle);
        let mut result = Ok(());
        for key in keys {
            result = result.and(Box::pin(self.unlock_all(key)).await);
            self.owners.end_release(key);
        }
        result
    }

    /// Registers a request for a record lock. An OFD owner id may be that of an open file that was
    /// just closed, whose locks must end first.
    async fn begin_request(&self, key: Key) -> RequestGuard<'_> {
        self.wait_for_release(key.ino, |other| other.by == key.by && other != key).await;
        let request = self.owners.begin_request(key);
        self.owners.wait_while(|records| records.is_releasing(key.ino, key.by)).await;
        request
    }

    fn finish(&self, key: Key, outcome: LockOutcome) -> Result<()> {
        lock_outcome_out(outcome)?;
        self.owners.records.lock().set_held(key, true);
        Ok(())
    }

    async fn unlock_all(&self, key: Key) -> Result<()> {
        release_locks(self.sessions.fs(), key.ino, key.by).await?;
        self.owners.records.lock().set_held(key, false);
        Ok(())
    }

    async fn submit(&self, request: LockRequest, wait_mode: WaitMode) -> Result<LockOutcome> {
        self.submit_until(request, wait_mode, None).await
    }

    async fn submit_until(
        &self,
        request: LockRequest,
        wait_mode: WaitMode,
        interrupted: Option<&Interrupted>,
    ) -> Result<LockOutcome> {
        let ino = Ino(request.file);
        let submit = |fs: Arc<Fs>| async move {
            let takes_lock = request.mode.is_some() && wait_mode != WaitMode::Test;
            let mut keys = self.owners.records.lock().requesters(ino, request.by);
            keys.retain(|_| takes_lock);
            keys.iter().try_for_each(|key| self.sessions.check_descriptor(ino, key.handle))?;
            let cancel = async {
                match interrupted {
                    Some(interrupted) => interrupted.signalled().await,
                    None => pending().await,
                }
            };
            let outcome = fs.advisory_lock(request, wait_mode, cancel).await?;
            if takes_lock && outcome == LockOutcome::Done {
                // In this order, the loss of the lock is noticed here or by the reconnection.
                for key in keys {
                    self.owners.records.lock().set_held(key, true);
                }
                fs.failure().map_or(Ok(()), Err)?;
            }
            Ok::<_, fs::Error>(outcome)
        };
        self.sessions.retry(&[ino], submit).await.map_err(error_out)
    }

    /// Linux reports `EDEADLK` for POSIX locks only. An OFD request keeps waiting, because
    /// another thread that shares the open file may break the cycle.
    async fn wait_for_record_lock(
        &self,
        request: LockRequest,
        signal: &Interrupted,
    ) -> Result<LockOutcome> {
        loop {
            let outcome = self.submit_until(request, WaitMode::Wait, Some(signal)).await?;
            if outcome != LockOutcome::Deadlock || !signal.process().waits_for_ofd_lock() {
                return Ok(outcome);
            }
            let retry = self.world.clock.now() + CYCLE_RETRY_INTERVAL;
            if self.world.until(retry, signal.signalled()).await.is_ok() {
                return Ok(LockOutcome::Cancelled);
            }
        }
    }

    /// Requests a lock without waiting for holders. A conflicting lock may belong to an open file
    /// whose `close` has already returned, so such a refusal is confirmed by further attempts.
    async fn try_lock(&self, request: LockRequest, wait_mode: WaitMode) -> Result<LockOutcome> {
        let ino = Ino(request.file);
        let is_other = |key: Key| key.by != request.by;
        let is_closing =
            self.owners.records.lock().closing(ino, self.release_cutoff()).any(is_other);
        let outcome = self.submit(request, wait_mode).await?;
        let LockOutcome::Busy(holder) = outcome else { return Ok(outcome) };
        let is_remote = holder.process == 0;
        if is_closing {
            self.wait_for_release(ino, is_other).await;
        } else if !is_remote {
            return Ok(outcome);
        } else if request.stretch == ByteRange::FLOCK {
            for pause in REMOTE_RELEASE_WAITS {
                match self.submit(request, wait_mode).await? {
                    LockOutcome::Busy(_) => self.world.clock.sleep(pause).await,
                    outcome => return Ok(outcome),
                }
            }
        }
        self.submit(request, wait_mode).await
    }

    /// Waits up to [`RELEASE_WAIT`] for the recently closed open files that `select` accepts.
    async fn wait_for_release(&self, ino: Ino, select: impl Fn(Key) -> bool + Sync) {
        let since = self.release_cutoff();
        let is_closing = |records: &Records| records.closing(ino, since).any(&select);
        if is_closing(&self.owners.records.lock()) {
            let deadline = self.world.clock.now() + RELEASE_WAIT;
            let _ = self.world.until(deadline, self.owners.wait_while(is_closing)).await;
        }
    }

    /// A close before this time is assumed not to have been the last one of its open file.
    fn release_cutoff(&self) -> Time {
        Time(self.world.clock.now().0.saturating_sub(RELEASE_WAIT.as_nanos() as u64))
    }
}

/// Ends the locks of `by`. Those of a lost session have ended already.
async fn release_locks(fs: Arc<Fs>, ino: Ino, by: LockOwner) -> Result<()> {
    match fs.release_advisory_locks(ino_in(ino), by).await {
        Err(error) if is_session_lost(&fs, &error) => Ok(()),
        released => released.map_err(error_out),
    }
}
