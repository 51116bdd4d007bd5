//! Requests space from the volume map, and returns the space that the mount does not use.
//!
//! Before a write reports ENOSPC, it waits for work of this mount that changes the free space, and
//! asks again. Deleted files are freed in the background. Data that is being written back counts
//! twice, as dirty here and as used at the block servers. Dirty data is written too: on a shared
//! disk, what one server can offer depends on which slots the others have filled.

use std::{sync::Arc, time::Duration};

use crate::{
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    state::{State, credit::TARGET_CREDIT},
};

/// Each wait can be followed by another write-back, so one retry is not always enough.
const MAX_RETRIES: u32 = 4;
/// Bounds all waits of one call. Freeing may need a lock that the waiting write has pinned.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

impl Fs {
    /// Raises the space credit to at least `bytes`, or fails with [`Error::NoSpace`]. Write-back
    /// and reclaim must not call this, because it waits for them.
    pub(crate) async fn obtain_data_credit(&self, bytes: u64) -> Result<(), Error> {
        let deadline = self.world.clock.now() + RETRY_TIMEOUT.min(self.config.patience / 2);
        for _ in 0..MAX_RETRIES {
            // Checked first, because the work may end between the refusal and its arrival.
            let was_stable = self.is_free_space_stable();
            match self.request_credit(bytes).await {
                Err(Error::NoSpace) if !(was_stable && self.is_free_space_stable()) => {}
                result => return result,
            }
            let Ok(result) = self.world.until(deadline, self.finish_space_changes()).await else {
                break;
            };
            result?;
        }
        let result = self.request_credit(bytes).await;
        let had_snapshots = self.state.lock().credit.has_snapshots();
        if result.is_err() && had_snapshots && self.disk.has_snapshots().await == Ok(false) {
            // The last snapshot was deleted, so the write may need less.
            self.state.lock().credit.set_has_snapshots(false);
            return Ok(());
        }
        result
    }

    /// Raises the space credit to at least `bytes` for new metadata. A full disk still allows a
    /// limited number of such operations before they fail with [`Error::NoSpace`].
    pub(crate) async fn obtain_metadata_credit(&self, bytes: u64) -> Result<(), Error> {
        match self.request_credit(bytes).await {
            Err(error) if error.is_no_space() && self.state.lock().credit.try_overdraw(bytes) => {
                Ok(())
            }
            result => result,
        }
    }

    /// Called on every tick. Periodically returns the part of the grant that is not needed.
    pub(crate) fn review_space_grant(self: &Arc<Self>) {
        let Some(keep) = self.state.lock().credit.tick() else { return };
        let fs = Arc::clone(self);
        self.world.spawn("space grant", async move {
            let _guard = fs.mutexes.space_grant.lock().await;
            if let Err(error) = fs.renew_grant(0, keep).await {
                tracing::debug!(%error, "cannot return unused space; will retry");
            }
        });
    }

    /// Asks the volume map once, without waiting for write-back or reclaim.
    async fn request_credit(&self, bytes: u64) -> Result<(), Error> {
        let _guard = self.mutexes.space_grant.lock().await;
        // Another request may have succeeded while this one waited for the mutex.
        if self.state.lock().credit.covers(bytes) {
            return Ok(());
        }
        let is_granted = self.renew_grant(bytes, bytes.max(TARGET_CREDIT)).await?;
        if is_granted { Ok(()) } else { Err(Error::NoSpace) }
    }

    /// Asks for between `min` and `max` bytes beyond the dirty data. Returns whether `min` was
    /// granted. The caller holds the `space_grant` mutex.
    async fn renew_grant(&self, min: u64, max: u64) -> Result<bool, Error> {
        let request = {
            let state = &mut *self.state.lock();
            state.credit.begin_request(state.cache.dirty_bytes(), min, max)
        };
        let reply = self.disk.reserve(request).await;
        let state = &mut *self.state.lock();
        // After an error, the next request reports the spent bytes again.
        let granted = reply.inspect_err(|_| state.credit.record_spent(request.spent))?;
        if granted < request.least {
            return Ok(false);
        }
        state.credit.apply_grant(granted, state.cache.dirty_bytes(), min);
        Ok(true)
    }

    /// Whether this mount has no pending work that changes the free space.
    fn is_free_space_stable(&self) -> bool {
        let state = self.state.lock();
        !state.reclaim.has_work() && state.writeback.is_idle() && writable(&state).next().is_none()
    }

    /// Frees deleted and truncated files, and writes dirty data back.
    async fn finish_space_changes(&self) -> Result<(), Error> {
        let mut busy: Vec<InodeNo> = {
            let state = self.state.lock();
            state
                .cache
                .inodes_in(..)
                .filter(|(_, cached)| cached.busy)
                .map(|(ino, _)| ino)
                .collect()
        };
        self.wait_until(|state| {
            busy.retain(|ino| state.cache.is_busy(*ino));
            busy.is_empty()
        })
        .await?;
        // The reclaim task retries and logs a failure.
        let _ = self.spawn_reclaim()?.await;
        let dirty: Vec<InodeNo> = writable(&self.state.lock()).collect();
        self.write_back(dirty).await
    }
}

/// The dirty files, except those whose last write-back failed.
fn writable(state: &State) -> impl Iterator<Item = InodeNo> {
    let dirty = state.writeback.files();
    dirty.filter(|ino| state.cache.inode(*ino).is_some_and(|cached| cached.error.is_none()))
}
