//! What a write does before it reports ENOSPC: it waits for work of this mount that changes the
//! free space, and asks for a grant again.
//!
//! Deleted files are freed in the background. Data that is being written back counts twice, as
//! dirty here and as used at the block servers. Dirty data is written too: on a shared disk, what
//! one server can offer depends on which slots the others have filled.

use std::time::Duration;

use tokio::sync::oneshot;

use crate::{error::Error, fs::Fs, layout::geometry::InodeNo, state::State};

/// Each wait can be followed by another write-back, so one retry is not always enough.
const MAX_RETRIES: u32 = 4;
/// Bounds all waits of one call. Freeing may need a lock that the waiting write has pinned.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Fs {
    /// Lets what is dirtied from now on take at least `bytes` of space, if the disk grants them.
    /// Write-back and freeing must not call this, because it waits for them.
    ///
    /// # Errors
    /// [`Error::NoSpace`].
    pub(crate) async fn ask_space(&self, bytes: u64) -> Result<(), Error> {
        let deadline = self.world.clock.now() + TIMEOUT.min(self.config.patience / 2);
        for _ in 0..MAX_RETRIES {
            // Checked first, because the work may end between the refusal and its arrival.
            let was_settled = self.is_space_settled();
            match self.request_space(bytes).await {
                Err(Error::NoSpace) if !(was_settled && self.is_space_settled()) => {}
                done => return done,
            }
            let Ok(settled) = self.world.until(deadline, self.await_space_changes()).await else {
                break;
            };
            settled?;
        }
        self.request_space(bytes).await
    }

    fn is_space_settled(&self) -> bool {
        let state = self.state.lock();
        state.orphans.is_empty()
            && state.trims.is_empty()
            && state.jobs == 0
            && writable(&state).next().is_none()
    }

    /// Frees deleted and truncated files, and writes dirty data back.
    async fn await_space_changes(&self) -> Result<(), Error> {
        let mut writing: Vec<InodeNo> = {
            let state = self.state.lock();
            state.inodes.iter().filter(|(_, slot)| slot.writing).map(|(ino, _)| *ino).collect()
        };
        self.settled(|state| {
            writing.retain(|ino| state.inodes.get(ino).is_some_and(|slot| slot.writing));
            writing.is_empty()
        })
        .await?;
        // The background reaper retries and logs a failure.
        let _ = self.start_reaping()?.await;
        let dirty: Vec<InodeNo> = writable(&self.state.lock()).collect();
        self.write_back(dirty).await
    }

    /// Frees files in a task of its own, because freeing must not be cancelled halfway.
    fn start_reaping(&self) -> Result<oneshot::Receiver<Result<(), Error>>, Error> {
        let fs = self.me.upgrade().ok_or(Error::Closed)?;
        let (done, wait) = oneshot::channel();
        self.world.spawn("orphan reaper for a write", async move {
            let _ = done.send(fs.reap_once().await);
        });
        Ok(wait)
    }
}

/// The dirty files, except those whose last write-back failed.
fn writable(state: &State) -> impl Iterator<Item = InodeNo> {
    let dirty = state.dirty.values().map(|(ino, _)| *ino);
    dirty.filter(|ino| state.inodes.get(ino).is_some_and(|slot| slot.failed.is_none()))
}
