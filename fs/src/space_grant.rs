//! Requests space from the volume map, and returns the space that the mount does not use.
//!
//! Before a write reports ENOSPC, it waits for work of this mount that changes the free space, and
//! asks again. Deleted files are freed in the background. Data that is being written back counts
//! twice, as dirty here and as used at the block servers. Dirty data is written too: on a shared
//! disk, what one server can offer depends on which slots the others have filled.

pub(crate) mod state;

use std::{sync::Arc, time::Duration};

use blockstore::{BLOCK, Offset};
use tokio::sync::Mutex;

use crate::{
    context::{Context, owner::WeakOwner},
    error::Error,
    journal::{JournalWriter, Trim},
    layout::geometry::InodeNo,
    reclaim::Reclaim,
    space_grant::state::TARGET_CREDIT,
    state::State,
    writeback::Writeback,
};

/// How long a closing mount tries to return its space grant.
const RETURN_GRANT_TIMEOUT: Duration = Duration::from_secs(1);
/// Each wait can be followed by another write-back, so one retry is not always enough.
const MAX_RETRIES: u32 = 4;
/// How often a mount that lacks space asks for the expiry of silent sessions.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);
/// Bounds the waits of one call for freeing, which may need a lock that the waiting write has pinned.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a write that waits for write-back checks whether the disk refuses the journal.
const FULL_DISK_CHECK_INTERVAL: Duration = Duration::from_millis(500);

const MARGIN_DIVISOR: u64 = 8;

/// What a request needs beyond the waiting write. The volume map grants only the minimum to a mount
/// that has much of the free space already, so without a margin each write would ask again.
#[derive(Clone, Copy)]
enum Margin {
    None,
    /// The space of the unwritten data, divided by [`MARGIN_DIVISOR`].
    ByUnwrittenData,
}

/// The space that the volume map has granted to a mount.
pub(crate) struct SpaceGrant {
    ctx: Arc<Context>,
    journal: Arc<JournalWriter>,
    writeback: Arc<Writeback>,
    reclaim: Arc<Reclaim>,
    weak_self: WeakOwner<Self>,
    /// Held during a request to the volume map.
    space_grant_mutex: Mutex<()>,
    /// When silent sessions may next be expired for lack of space.
    next_expiry: parking_lot::Mutex<world::Time>,
}

impl SpaceGrant {
    pub(crate) fn new(
        ctx: &Arc<Context>,
        journal: &Arc<JournalWriter>,
        writeback: &Arc<Writeback>,
        reclaim: &Arc<Reclaim>,
    ) -> Arc<Self> {
        ctx.new_owner(|weak_self| Self {
            ctx: Arc::clone(ctx),
            journal: Arc::clone(journal),
            writeback: Arc::clone(writeback),
            reclaim: Arc::clone(reclaim),
            weak_self,
            space_grant_mutex: Mutex::default(),
            next_expiry: parking_lot::Mutex::default(),
        })
    }

    /// Raises the space credit to at least `bytes`, or fails with [`Error::NoSpace`]. It also returns if
    /// the change may need less now. Write-back and reclaim must not call this, because it waits for them.
    /// `unpin` gives up the caller's locks before a long wait.
    pub(crate) async fn obtain_data_credit(
        &self,
        bytes: u64,
        unpin: impl FnOnce() + Send,
    ) -> Result<(), Error> {
        let deadline = self.ctx.world.clock.now() + RETRY_TIMEOUT.min(self.ctx.config.patience / 2);
        for _ in 0..MAX_RETRIES {
            // Checked first, because the work may end between the refusal and its arrival.
            let was_stable = self.is_free_space_stable();
            match self.request_credit(bytes, Margin::ByUnwrittenData).await {
                Err(Error::NoSpace) if self.notice_end_of_snapshots().await => return Ok(()),
                Err(Error::NoSpace) if !(was_stable && self.is_free_space_stable()) => {}
                result => return result,
            }
            let Ok(result) = self.ctx.world.until(deadline, self.finish_space_changes()).await
            else {
                // A slow disk is no reason for ENOSPC.
                unpin();
                self.write_back_unless_refused().await?;
                break;
            };
            result?;
        }
        let result = self.request_credit(bytes, Margin::None).await;
        if result == Err(Error::NoSpace) {
            self.expire_silent_sessions();
        }
        result
    }

    /// As [`Self::obtain_data_credit`], for a write that pays for a copy of the block at `at`. On a full
    /// disk, this first asks whether the copy is needed.
    pub(crate) async fn obtain_overwrite_credit(
        &self,
        bytes: u64,
        at: Offset,
        unpin: impl FnOnce() + Send,
    ) -> Result<(), Error> {
        match self.request_credit(bytes, Margin::ByUnwrittenData).await {
            Err(Error::NoSpace) if self.notice_own_block(at).await => Ok(()),
            Err(Error::NoSpace) => self.obtain_data_credit(bytes, unpin).await,
            result => result,
        }
    }

    /// Whether no snapshot keeps the block at `at`. Notes the same of its neighbours.
    async fn notice_own_block(&self, at: Offset) -> bool {
        let generation = self.ctx.state.lock().credit.copies.generation();
        let own = self.ctx.disk.own_blocks_near(at).await;
        let copies = &mut self.ctx.state.lock().credit.copies;
        // After a snapshot the answer is outdated, and the caller's next attempt asks again.
        if copies.generation() != generation {
            return true;
        }
        copies.add_own(&own);
        copies.is_known(at)
    }

    /// Whether the last snapshot has been deleted since the mount asked. A change may then need less.
    async fn notice_end_of_snapshots(&self) -> bool {
        let had_snapshots = self.ctx.state.lock().credit.has_snapshots();
        let have_ended = had_snapshots && self.ctx.disk.has_snapshots().await == Ok(false);
        if have_ended {
            self.ctx.state.lock().credit.set_has_snapshots(false);
        }
        have_ended
    }

    /// Starts to end the silent sessions, whose recovery frees the files that they have deleted.
    fn expire_silent_sessions(&self) {
        let now = self.ctx.world.clock.now();
        let mut next = self.next_expiry.lock();
        if now >= *next {
            *next = now + EXPIRY_INTERVAL;
            let locks = Arc::clone(&self.ctx.locks);
            self.ctx.world.spawn("expire silent sessions", async move {
                if let Err(error) = locks.expire_silent_sessions().await {
                    tracing::debug!(%error, "cannot expire the silent sessions of a full volume");
                }
            });
        }
    }

    /// Raises the space credit to at least `bytes` for new metadata. A full disk still allows a
    /// limited number of such operations before they fail with [`Error::NoSpace`].
    pub(crate) async fn obtain_metadata_credit(&self, bytes: u64) -> Result<(), Error> {
        match self.request_credit(bytes, Margin::None).await {
            Err(error)
                if error.is_no_space() && self.ctx.state.lock().credit.try_overdraw(bytes) =>
            {
                Ok(())
            }
            result => result,
        }
    }

    /// As [`Self::obtain_metadata_credit`], for a copy of the block at `at`. On a full disk, this first
    /// asks whether the copy is needed: files that no snapshot has can always be deleted.
    pub(crate) async fn obtain_copy_credit(&self, at: Offset) -> Result<(), Error> {
        match self.request_credit(BLOCK, Margin::None).await {
            Err(error) if error.is_no_space() => {}
            result => return result,
        }
        if self.notice_end_of_snapshots().await || self.notice_own_block(at).await {
            return Ok(());
        }
        let credit = &mut self.ctx.state.lock().credit;
        if !credit.try_overdraw(BLOCK) {
            if credit.copies.note_refusal() {
                tracing::warn!(
                    "the volume is full, and changing or deleting a file that a snapshot has needs \
                     space: delete a snapshot, or add a disk"
                );
            }
            return Err(Error::NoSpace);
        }
        Ok(())
    }

    /// Called on every tick. Periodically returns the part of the grant that is not needed.
    pub(crate) fn review(&self) {
        let keep = {
            let state = &mut *self.ctx.state.lock();
            // An operation that failed after it had paid is followed by no checkpoint.
            if state.journal.checkpointed() == state.journal.last_change() {
                state.credit.copies.settle(u64::MAX);
            }
            state.credit.tick()
        };
        let Some(keep) = keep else { return };
        let Some(this) = self.weak_self.upgrade() else { return };
        self.ctx.world.spawn("space grant", async move {
            let _guard = this.space_grant_mutex.lock().await;
            if let Err(error) = this.renew_grant(0, keep).await {
                tracing::debug!(%error, "cannot return unused space; will retry");
            }
        });
    }

    /// Asks the volume map once, without waiting for write-back or reclaim.
    async fn request_credit(&self, bytes: u64, margin: Margin) -> Result<(), Error> {
        let _guard = self.space_grant_mutex.lock().await;
        // Another request may have succeeded while this one waited for the mutex.
        if self.ctx.state.lock().credit.covers(bytes) {
            return Ok(());
        }
        let min = match margin {
            Margin::None => bytes,
            Margin::ByUnwrittenData => {
                bytes.max(unwritten_space(&self.ctx.state.lock()) / MARGIN_DIVISOR)
            }
        };
        let is_granted = self.renew_grant(min, min.max(TARGET_CREDIT)).await?;
        if is_granted { Ok(()) } else { Err(Error::NoSpace) }
    }

    /// Asks for between `min` and `max` bytes beyond the dirty data. Returns whether `min` was
    /// granted. The caller holds the `space_grant` mutex.
    async fn renew_grant(&self, min: u64, max: u64) -> Result<bool, Error> {
        let request = {
            let state = &mut *self.ctx.state.lock();
            state.credit.begin_request(unwritten_space(state), min, max)
        };
        let reply = self.ctx.disk.reserve(request).await;
        let state = &mut *self.ctx.state.lock();
        // After an error, the next request reports the spent bytes again.
        let granted = reply.inspect_err(|_| state.credit.record_spent(request.spent))?;
        if granted < request.least {
            return Ok(false);
        }
        state.credit.apply_grant(granted, unwritten_space(state), min);
        Ok(true)
    }

    /// Whether this mount has no pending work that changes the free space.
    fn is_free_space_stable(&self) -> bool {
        let state = self.ctx.state.lock();
        !state.reclaim.has_work()
            && state.writeback.is_idle()
            && writable(&state).next().is_none()
            && !awaits_checkpoint(&state)
    }

    /// Frees deleted and truncated files, and writes dirty data and inline pages to their extents.
    async fn finish_space_changes(&self) -> Result<(), Error> {
        self.wait_for_busy_files().await?;
        // The reclaim task retries and logs a failure.
        let _ = self.reclaim.spawn()?.await;
        self.write_dirty_data().await
    }

    /// Waits for the write-back of all data, unless the disk refuses the journal, so that it may never end.
    async fn write_back_unless_refused(&self) -> Result<(), Error> {
        let written = async {
            self.wait_for_busy_files().await?;
            self.write_dirty_data().await
        };
        let refused = async {
            while !self.ctx.state.lock().journal.is_disk_full() {
                self.ctx.world.clock.sleep(FULL_DISK_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = refused => Ok(()),
            result = written => result,
        }
    }

    async fn wait_for_busy_files(&self) -> Result<(), Error> {
        let mut busy: Vec<InodeNo> = {
            let state = self.ctx.state.lock();
            state
                .cache
                .inodes_in(..)
                .filter(|(_, cached)| cached.busy)
                .map(|(ino, _)| ino)
                .collect()
        };
        self.ctx
            .wait_until(|state| {
                busy.retain(|ino| state.cache.is_busy(*ino));
                busy.is_empty()
            })
            .await
    }

    async fn write_dirty_data(&self) -> Result<(), Error> {
        let dirty: Vec<InodeNo> = writable(&self.ctx.state.lock()).collect();
        self.writeback.write_back(dirty).await?;
        if awaits_checkpoint(&self.ctx.state.lock()) {
            self.journal.commit().await?;
            self.journal.checkpoint(Trim::IfWorthwhile).await?;
        }
        Ok(())
    }

    /// Returns the whole grant of a closing mount.
    pub(crate) async fn give_back(&self) {
        let request = self.ctx.state.lock().credit.final_request();
        if let Some(request) = request {
            // If this times out, the volume map expires the grant because it is not renewed.
            let returned = self.ctx.disk.reserve(request);
            let _ = self
                .ctx
                .world
                .until(self.ctx.world.clock.now() + RETURN_GRANT_TIMEOUT, returned)
                .await;
        }
    }
}

/// The disk space that dirty data, inline pages and copies of blocks will take.
fn unwritten_space(state: &State) -> u64 {
    let files = state.writeback.files().filter_map(|ino| state.cache.inode(ino));
    let dirty: u64 = files.map(|cached| cached.dirty_space(state.credit.shared_blocks())).sum();
    dirty + state.journal.inline().disk_space() + state.credit.copies.awaited_space()
}

/// Whether the grant covers estimates that a checkpoint replaces by the true use.
fn awaits_checkpoint(state: &State) -> bool {
    state.journal.inline().bytes() > 0 || state.credit.copies.awaited_space() > 0
}

/// The dirty files, except those whose last write-back failed.
fn writable(state: &State) -> impl Iterator<Item = InodeNo> {
    let dirty = state.writeback.files();
    dirty.filter(|ino| state.cache.inode(*ino).is_some_and(|cached| cached.error.is_none()))
}
