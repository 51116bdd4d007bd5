//! flock, POSIX and OFD locks as on Linux (`docs/decisions/0018-advisory-locks.md`).

use std::{future::pending, time::Duration};

use fs::{Claim, Claimant, Claimed, Patience, Stretch};
use fuse::{FileLock, Ino, Interrupted, Result};
use world::Time;

use super::System;
use crate::{
    lock_owners::{Key, Records, Request},
    convert::{LAST_BYTE, claim_in, claimed_out, error_out, ino_in, lock_kind_out},
};

/// How long after a close a conflicting request waits for the RELEASE that may follow.
const RELEASE_WAIT: Duration = Duration::from_millis(100);
/// How long a refused flock waits for the RELEASE of another mount before its second attempt.
const REMOTE_RELEASE_WAIT: Duration = Duration::from_millis(10);
/// How often an OFD lock request that is part of a cycle is repeated.
const CYCLE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl System {
    pub(super) async fn test_lock(&self, ino: Ino, lock: FileLock) -> Result<Option<FileLock>> {
        match self.try_lock(claim_in(ino, &lock)?, Patience::Test).await? {
            Claimed::Busy(found) => Ok(Some(FileLock {
                owner: 0,
                process: found.process,
                first: found.stretch.first(),
                last: found.stretch.last().min(LAST_BYTE),
                kind: lock_kind_out(found.mode),
            })),
            other => claimed_out(other).map(|()| None),
        }
    }

    /// Sets a POSIX or OFD lock.
    pub(super) async fn set_record_lock(
        &self,
        ino: Ino,
        handle: u64,
        lock: FileLock,
        wait: Option<Interrupted>,
    ) -> Result<()> {
        let claim = claim_in(ino, &lock)?;
        let key = Key { ino, by: claim.by, handle };
        if claim.mode.is_none() {
            return match claim.stretch {
                Stretch::RECORDS => self.unlock_all(key).await,
                _ => claimed_out(self.claim(claim, Patience::Try).await?),
            };
        }
        let _request = self.begin_request(key).await;
        let claimed = match wait {
            Some(interrupted) => self.wait_for_record_lock(claim, &interrupted).await?,
            None => self.try_lock(claim, Patience::Try).await?,
        };
        self.finish(key, claimed)
    }

    /// Sets an flock lock. The handle is its claimant, because the kernel's owner id is derived
    /// from an address that the next open file may reuse.
    pub(super) async fn set_flock(
        &self,
        ino: Ino,
        handle: u64,
        lock: FileLock,
        wait: Option<Interrupted>,
    ) -> Result<()> {
        let key = Key { ino, by: Claimant(handle), handle };
        let claim = Claim { by: key.by, stretch: Stretch::FLOCK, ..claim_in(ino, &lock)? };
        if claim.mode.is_none() {
            return self.unlock_all(key).await;
        }
        let _request = self.claims.begin_request(key);
        let converts = self.claims.records.lock().is_held(key);
        if converts || wait.is_none() {
            let claimed = match wait {
                Some(_) => self.claim(claim, Patience::Try).await?,
                None => self.try_lock(claim, Patience::Try).await?,
            };
            let is_busy = matches!(claimed, Claimed::Busy(_));
            // On Linux, a conversion that cannot succeed at once loses the old lock.
            if is_busy && converts {
                self.unlock_all(key).await?;
            }
            if !is_busy || wait.is_none() {
                return self.finish(key, claimed);
            }
        }
        while let Some(interrupted) = &wait {
            match self.wait_for_lock(claim, interrupted).await? {
                // Another thread has locked this open file meanwhile, so this is a conversion too.
                Claimed::Deadlock => self.unlock_all(key).await?,
                claimed => return self.finish(key, claimed),
            }
        }
        Ok(())
    }

    /// Ends the POSIX locks of a process that closed a descriptor of the file.
    pub(super) async fn unlock_at_close(&self, ino: Ino, by: Claimant) -> Result<()> {
        if !self.claims.records.lock().close_by(ino, by) {
            return Ok(());
        }
        Box::pin(self.fs().give_up_locks(ino_in(ino), by)).await.map_err(error_out)
    }

    /// Ends the flock and OFD locks of an open file.
    pub(super) async fn unlock_at_release(&self, ino: Ino, handle: u64) -> Result<()> {
        // The request of a killed caller can outlive its open file.
        self.claims.wait_while(|records| records.has_requests(ino, handle)).await;
        let keys = self.claims.records.lock().begin_release(ino, handle);
        let mut result = Ok(());
        for key in keys {
            result = result.and(Box::pin(self.unlock_all(key)).await);
            self.claims.end_release(key);
        }
        result
    }

    /// Registers a request for a record lock. An OFD owner id may be that of an open file that was
    /// just closed, whose locks must end first.
    async fn begin_request(&self, key: Key) -> Request<'_> {
        self.wait_for_release(key.ino, |other| other.by == key.by && other != key).await;
        let request = self.claims.begin_request(key);
        self.claims.wait_while(|records| records.is_releasing(key.ino, key.by)).await;
        request
    }

    fn finish(&self, key: Key, claimed: Claimed) -> Result<()> {
        claimed_out(claimed)?;
        self.claims.records.lock().set_held(key, true);
        Ok(())
    }

    async fn unlock_all(&self, key: Key) -> Result<()> {
        self.fs().give_up_locks(ino_in(key.ino), key.by).await.map_err(error_out)?;
        self.claims.records.lock().set_held(key, false);
        Ok(())
    }

    async fn claim(&self, claim: Claim, patience: Patience) -> Result<Claimed> {
        self.fs().claim_lock(claim, patience, pending()).await.map_err(error_out)
    }

    async fn wait_for_lock(&self, claim: Claim, interrupted: &Interrupted) -> Result<Claimed> {
        let signalled = interrupted.signalled();
        self.fs().claim_lock(claim, Patience::Wait, signalled).await.map_err(error_out)
    }

    /// Linux reports `EDEADLK` for POSIX locks only. An OFD request goes on waiting, because
    /// another thread that shares the open file may break the cycle.
    async fn wait_for_record_lock(&self, claim: Claim, signal: &Interrupted) -> Result<Claimed> {
        loop {
            let claimed = self.wait_for_lock(claim, signal).await?;
            if claimed != Claimed::Deadlock || !signal.process().waits_for_ofd_lock() {
                return Ok(claimed);
            }
            let retry = self.world.clock.now() + CYCLE_RETRY_INTERVAL;
            if self.world.until(retry, signal.signalled()).await.is_ok() {
                return Ok(Claimed::Cancelled);
            }
        }
    }

    /// Asks without waiting for holders. A conflicting lock may belong to an open file whose
    /// `close` has already returned, so such a refusal is confirmed by a second attempt.
    async fn try_lock(&self, claim: Claim, patience: Patience) -> Result<Claimed> {
        let ino = Ino(claim.file);
        let is_other = |key: Key| key.by != claim.by;
        let is_closing = self.claims.records.lock().closing(ino, self.recent()).any(is_other);
        let claimed = self.claim(claim, patience).await?;
        let Claimed::Busy(holder) = claimed else { return Ok(claimed) };
        let is_remote = holder.process == 0;
        if is_closing {
            self.wait_for_release(ino, is_other).await;
        } else if !is_remote {
            return Ok(claimed);
        } else if claim.stretch == Stretch::FLOCK {
            self.world.clock.sleep(REMOTE_RELEASE_WAIT).await;
        }
        self.claim(claim, patience).await
    }

    /// Waits up to [`RELEASE_WAIT`] for the recently closed open files that `select` accepts.
    async fn wait_for_release(&self, ino: Ino, select: impl Fn(Key) -> bool + Sync) {
        let since = self.recent();
        let is_closing = |records: &Records| records.closing(ino, since).any(&select);
        if is_closing(&self.claims.records.lock()) {
            let deadline = self.world.clock.now() + RELEASE_WAIT;
            let _ = self.world.until(deadline, self.claims.wait_while(is_closing)).await;
        }
    }

    /// The time before which a close is taken not to have been the last one of its open file.
    fn recent(&self) -> Time {
        Time(self.world.clock.now().0.saturating_sub(RELEASE_WAIT.as_nanos() as u64))
    }
}
