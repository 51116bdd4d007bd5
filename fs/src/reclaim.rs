//! Frees the extents of deleted and truncated files, in three steps:
//!
//! 1. Commit the change that makes the extents unreachable.
//! 2. Discard the extents, and flush the disk.
//! 3. Clear their bits.
//!
//! This order ensures that an extent that is free in its bitmap reads as zeros.
//!
//! The inode is busy throughout, and a sync of a truncated file must not wait for the chains. So the
//! extents of such a file are *detached* after step 1: they leave the inode and the bitmap, and stay
//! reserved until they are discarded. The write intents list them first, so that a recovery
//! discards them after a crash.

mod orphan_locks;
pub(crate) mod state;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use blockstore::Offset;
use lockservice::{Mode, Name};
use tokio::sync::{Mutex, oneshot};

use crate::{
    bug::Bug,
    cache::state::allocation::map_entries,
    coherence::open_files::OpenLocks,
    context::{Context, owner::WeakOwner},
    error::Error,
    journal::{JournalWriter, Trim},
    layout::{
        geometry::{ALLOCATION_MAP_BYTES, Extent, ExtentKind, InodeNo, extent_start},
        inode::{Body, Inode},
        xattrs::overflow,
    },
    prefetch::Prefetcher,
    space::state::BitmapBit,
    txn::{Access, Effect, Stop, Tx, driver::Driver},
    writeback::Writeback,
};

/// The most inodes that are freed together.
const MAX_BATCH_INODES: usize = 2048;
/// The most inodes whose bits are cleared in one transaction.
const MAX_INODES_PER_TRANSACTION: usize = 64;
/// The most detached extents whose reservations end in one transaction.
const MAX_EXTENTS_PER_TRANSACTION: usize = 256;
/// How long an orphan that is open on another mount waits for the next check.
const ORPHAN_RECHECK_INTERVAL: Duration = Duration::from_secs(3);
/// How long an orphan waits whose freeing needs space that a full volume lacks.
const NO_SPACE_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The index in [`Victim::extents`] of an extent with extended attributes.
const XATTRS: usize = usize::MAX;

/// An inode and its extents that are to be freed, each with its index in the inode.
struct Victim {
    ino: InodeNo,
    extents: Vec<(usize, Extent)>,
    /// The inode is freed too.
    frees_inode: bool,
}

impl Victim {
    fn extents(&self) -> impl Iterator<Item = Extent> {
        self.extents.iter().map(|(_, extent)| *extent)
    }
}

/// What to do with a file whose freeing makes the servers copy blocks, if the credit does not cover
/// that. Its deletion has paid, unless a snapshot was taken since.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unpaid {
    Ask,
    Postpone,
}

/// Frees the space of a mount's deleted and truncated files.
pub(crate) struct Reclaim {
    ctx: Arc<Context>,
    driver: Arc<Driver>,
    prefetcher: Arc<Prefetcher>,
    journal: Arc<JournalWriter>,
    writeback: Arc<Writeback>,
    open_locks: Arc<OpenLocks>,
    weak_self: WeakOwner<Self>,
    /// Held while files are freed.
    reclaim_mutex: Mutex<()>,
}

impl Reclaim {
    pub(crate) fn new(
        ctx: &Arc<Context>,
        driver: &Arc<Driver>,
        prefetcher: &Arc<Prefetcher>,
        journal: &Arc<JournalWriter>,
        writeback: &Arc<Writeback>,
        open_locks: &Arc<OpenLocks>,
    ) -> Arc<Self> {
        ctx.new_owner(|weak_self| Self {
            ctx: Arc::clone(ctx),
            driver: Arc::clone(driver),
            prefetcher: Arc::clone(prefetcher),
            journal: Arc::clone(journal),
            writeback: Arc::clone(writeback),
            open_locks: Arc::clone(open_locks),
            weak_self,
            reclaim_mutex: Mutex::default(),
        })
    }

    /// Implements [`crate::Fs::free_orphans`].
    pub(crate) async fn free_orphans(&self, inos: &[InodeNo]) -> Result<Vec<InodeNo>, Error> {
        {
            let state = &mut *self.ctx.state.lock();
            for ino in inos.iter().filter(|ino| ino.is_valid()) {
                state.reclaim.add_unlinked(*ino, state.open_files.is_open(*ino));
            }
        }
        loop {
            let queued = self.ctx.state.lock().reclaim.count_orphans(inos);
            self.spawn()?.await.unwrap_or(Err(Error::Closed))?;
            let state = self.ctx.state.lock();
            state.status.check()?;
            // Reclaim returns after a batch without victims, even if further ones are queued.
            let remaining = state.reclaim.count_orphans(inos);
            if remaining == 0 || remaining >= queued {
                return Ok(inos.iter().copied().filter(|ino| state.reclaim.has(*ino)).collect());
            }
        }
    }

    /// Implements [`crate::Fs::finish_truncations`].
    pub(crate) async fn finish_truncations(&self, inos: &[InodeNo]) -> Result<(), Error> {
        for batch in inos.chunks(MAX_BATCH_INODES) {
            for ino in batch.iter().filter(|ino| ino.is_valid()) {
                self.ctx.state.lock().reclaim.add_truncated(*ino);
            }
            self.spawn()?.await.unwrap_or(Err(Error::Closed))?;
        }
        Ok(())
    }

    /// Runs [`Self::run`] in a separate task, so that the caller may stop waiting.
    pub(crate) fn spawn(&self) -> Result<oneshot::Receiver<Result<(), Error>>, Error> {
        let this = self.weak_self.upgrade().ok_or(Error::Closed)?;
        let (sender, receiver) = oneshot::channel();
        self.ctx.world.spawn("reclaim for a caller", async move {
            let _ = sender.send(this.run().await);
        });
        Ok(receiver)
    }

    /// Frees all queued orphans and the extents past the end of truncated files, in batches. Must
    /// not be cancelled.
    pub(crate) async fn run(&self) -> Result<(), Error> {
        let _guard = self.reclaim_mutex.lock().await;
        loop {
            // Revocations wait for these extents, so the discard must precede any wait for a lock.
            self.discard_detached().await?;
            let batch: Vec<InodeNo> = {
                let state = self.ctx.state.lock();
                if state.status.is_closing() {
                    return Ok(());
                }
                state.reclaim.batch(MAX_BATCH_INODES)
            };
            if batch.is_empty() {
                return Ok(());
            }
            self.request_orphan_open_locks(&batch).await?;
            let batch = self.lock_orphans(batch).await?;
            let mut victims = match self.claim_victims(&batch, Unpaid::Ask).await {
                Err(Error::NoSpace) => self.claim_victims(&batch, Unpaid::Postpone).await?,
                victims => victims?,
            };
            let is_empty = victims.is_empty();
            let truncated: Vec<InodeNo> =
                victims.iter().filter(|it| !it.frees_inode).map(|it| it.ino).collect();
            let result = self.free_victims(&mut victims).await;
            self.ctx.state.lock().reclaim.end_freeing();
            self.release_victims(&victims);
            if result.is_err() {
                let reclaim = &mut self.ctx.state.lock().reclaim;
                truncated.into_iter().for_each(|ino| reclaim.add_truncated(ino));
            }
            result?;
            if self.ctx.state.lock().intents.lacks_truncated() {
                self.writeback.write_intents(false).await?;
            }
            if is_empty {
                // All remaining inodes are busy. The next tick tries again.
                return Ok(());
            }
            self.ctx.note_progress();
        }
    }

    /// Determines what to free, under all the locks that freeing needs. Claims the inodes and the
    /// bitmaps, so that a revocation waits until the batch is done.
    async fn claim_victims(&self, batch: &[InodeNo], unpaid: Unpaid) -> Result<Vec<Victim>, Error> {
        self.driver
            .run(|tx| {
                // Taking the barrier counts as a change for read replicas.
                let is_unclaimable = |ino: &InodeNo| tx.is_open_elsewhere(*ino);
                if !batch.iter().all(is_unclaimable) || Bug::RecheckTakesBarrier.is_enabled() {
                    tx.need_barrier()?;
                }
                let mut victims = Vec::new();
                for ino in batch {
                    let Some(victim) = tx.victim(*ino)? else { continue };
                    match tx.pay_for_victim(&victim) {
                        Err(Stop::Need(_)) if unpaid == Unpaid::Postpone => {
                            if victim.frees_inode {
                                let until = self.ctx.world.clock.now() + NO_SPACE_RETRY_INTERVAL;
                                tx.state.reclaim.defer(*ino, until);
                            }
                        }
                        paid => paid.map(|()| victims.push(victim))?,
                    }
                }
                let locks: BTreeSet<Name> = victims
                    .iter()
                    .flat_map(Victim::extents)
                    .map(|extent| extent.segment().space_lock())
                    .collect();
                for lock in &locks {
                    tx.hold(*lock, Mode::Exclusive)?;
                }
                let bitmap_locks = victims.iter().filter(|victim| victim.frees_inode);
                let bitmap_locks = bitmap_locks.map(|victim| victim.ino.segment().inode_map_lock());
                tx.state.reclaim.begin_freeing(locks.into_iter().chain(bitmap_locks).collect());
                for victim in &victims {
                    if !victim.frees_inode {
                        tx.state.reclaim.dequeue(victim.ino);
                    }
                    if let Some(cached) = tx.state.cache.inode_mut(victim.ino) {
                        tx.state.writeback.claim(cached);
                    }
                }
                Ok(victims)
            })
            .await
    }

    fn release_victims(&self, victims: &[Victim]) {
        self.writeback
            .release_inodes(&Vec::from_iter(victims.iter().map(|victim| victim.ino)), None);
    }

    /// Frees or detaches the extents of `victims`. Those that stay in the list are still claimed.
    async fn free_victims(&self, victims: &mut Vec<Victim>) -> Result<(), Error> {
        if !Bug::FreeBeforeLog.is_enabled() {
            self.journal.commit().await?;
        }
        // An allocation map has a fixed address, so its file must wait for the discard.
        let can_detach = |victim: &mut Victim| {
            !victim.frees_inode
                && victim.extents().all(|extent| extent.kind() == ExtentKind::Data)
                && self.unused_allocation_maps(std::iter::once((victim.ino, false))).is_empty()
        };
        let truncated: Vec<Victim> = victims.extract_if(.., can_detach).collect();
        let (listed, unlisted) = self.split_by_intents(truncated);
        self.release_victims(&unlisted);
        let detached = self.detach(&listed).await;
        self.release_victims(&listed);
        let unlisted = unlisted.iter().flat_map(Victim::extents).collect();
        self.ctx.state.lock().intents.set_truncated(unlisted);
        detached?;
        self.discard_and_free(victims).await
    }

    /// Divides `truncated` into the victims whose extents are in the write intents, and the others.
    /// Those are queued again, because a sync of the file must not wait for the intents' chain.
    fn split_by_intents(&self, truncated: Vec<Victim>) -> (Vec<Victim>, Vec<Victim>) {
        let state = &mut *self.ctx.state.lock();
        state.intents.set_truncated(truncated.iter().flat_map(Victim::extents).collect());
        let is_listed = |victim: &Victim| victim.extents().all(|it| state.intents.lists(it));
        let (listed, unlisted): (Vec<_>, Vec<_>) = truncated.into_iter().partition(is_listed);
        for victim in &unlisted {
            state.reclaim.add_truncated(victim.ino);
        }
        (listed, unlisted)
    }

    async fn detach(&self, victims: &[Victim]) -> Result<(), Error> {
        for batch in victims.chunks(MAX_INODES_PER_TRANSACTION) {
            let extents = || batch.iter().flat_map(Victim::extents);
            self.driver
                .run_as(Access::Finish, |tx| {
                    tx.reservations.extend(extents().map(BitmapBit::of));
                    batch.iter().try_for_each(|victim| tx.free_victim(victim))
                })
                .await?;
            let state = &mut *self.ctx.state.lock();
            // A failure drops the intents.
            state.status.check()?;
            extents().for_each(|extent| state.intents.add_detached(extent));
            state.reclaim.add_detached(extents());
        }
        Ok(())
    }

    /// Discards the detached extents and ends their reservations. After an error they stay queued.
    async fn discard_detached(&self) -> Result<(), Error> {
        let extents = self.ctx.state.lock().reclaim.detached().to_vec();
        if extents.is_empty() {
            return Ok(());
        }
        if !Bug::ReuseUndiscarded.is_enabled() {
            let ranges = merged_ranges(extents.clone());
            self.journal.superseding_inline(&ranges, self.ctx.discard_all(&ranges)).await?;
        }
        for batch in extents.chunks(MAX_EXTENTS_PER_TRANSACTION) {
            self.driver
                .run_as(Access::Finish, |tx| {
                    tx.effects.extend(batch.iter().copied().map(Effect::Unreserve));
                    // The bits are clear already. A changed bitmap makes a revocation of the
                    // segment wait for the record that cancels the extents' inline pages.
                    batch.iter().try_for_each(|extent| tx.free_extent(*extent))
                })
                .await?;
            self.ctx.state.lock().reclaim.remove_detached(batch.len());
        }
        self.ctx.signals.state_changed.notify_waiters();
        Ok(())
    }

    async fn discard_and_free(&self, victims: &[Victim]) -> Result<(), Error> {
        // Of metadata, only xattr overflow extents are discarded: they can be as large as files.
        let is_discarded = |(index, extent): &&(usize, Extent)| {
            extent.kind() == ExtentKind::Data
                || (*index == XATTRS && extent.class() == overflow::CLASS)
        };
        let data: Vec<Extent> = victims
            .iter()
            .flat_map(|victim| {
                victim.extents.iter().filter(is_discarded).map(|(_, extent)| *extent)
            })
            .collect();
        if victims
            .iter()
            .flat_map(Victim::extents)
            .any(|extent| extent.kind() == ExtentKind::Metadata)
        {
            // Once these pages have a new owner, this mount's journal must hold no change to them.
            // A replay could consider that change newer than the new owner's content.
            self.journal.checkpoint(Trim::Required).await?;
        }
        if !data.is_empty() && !Bug::ReuseUndiscarded.is_enabled() {
            let mut ranges = merged_ranges(data);
            let files = victims.iter().map(|victim| (victim.ino, victim.frees_inode));
            ranges.extend(self.unused_allocation_maps(files));
            self.journal.superseding_inline(&ranges, self.ctx.discard_all(&ranges)).await?;
        }
        for batch in victims.chunks(MAX_INODES_PER_TRANSACTION) {
            self.driver
                .run_as(Access::Finish, |tx| {
                    batch.iter().try_for_each(|victim| tx.free_victim(victim))
                })
                .await?;
        }
        Ok(())
    }

    /// The map areas to discard for files that lose extents. Each file comes with a flag that says
    /// whether its inode is freed too.
    fn unused_allocation_maps(
        &self,
        files: impl Iterator<Item = (InodeNo, bool)>,
    ) -> Vec<(Offset, u64)> {
        let state = self.ctx.state.lock();
        let unused = files.filter(|(ino, is_freed)| {
            state.cache.inode(*ino).is_some_and(|cached| {
                cached.has_written_map_pages()
                    && (*is_freed || map_entries(&cached.inode).is_none())
            })
        });
        unused.map(|(ino, _)| (ino.allocation_map(), ALLOCATION_MAP_BYTES)).collect()
    }
}

impl Tx<'_> {
    /// What can be freed of `ino`. `None` if it is busy, or if its queue entry is out of date.
    fn victim(&mut self, ino: InodeNo) -> Result<Option<Victim>, Stop> {
        if self.is_open_elsewhere(ino) {
            // The inode's lock stays with the mount that uses the file.
            self.defer_orphan(ino);
            return Ok(None);
        }
        self.hold(ino.lock(), Mode::Exclusive)?;
        let inode = self.inode(ino)?;
        let frees_inode = inode.links == 0 && !inode.is_free();
        let first = inode.first_class;
        let extents: Vec<(usize, Extent)> =
            inode.extents().chain(inode.xattr_extents().map(|extent| (XATTRS, extent))).collect();
        // The commit may wait for the data of a renamed file, and reclaim waits for the commit.
        let is_idle = self.state.cache.inode(ino).is_some_and(|cached| !cached.busy)
            && !self.state.journal.waits_for(ino);
        if !is_idle {
            return Ok(None);
        }
        if frees_inode {
            if self.state.open_files.is_open(ino) {
                self.state.reclaim.on_reopened(ino);
                return Ok(None);
            }
            // The lock's previous holder may have taken the open lock only when it was revoked.
            if !self.ctx.is_sole_user(ino) {
                self.defer_orphan(ino);
                return Ok(None);
            }
            self.state.drop_data(ino);
            let lock = ino.segment().inode_map_lock();
            self.hold(lock, Mode::Exclusive)?;
            return Ok(Some(Victim { ino, extents, frees_inode }));
        }
        let cached = &self.state.cache[ino];
        let end = cached.size.max(cached.inode.size);
        let past_eof: Vec<(usize, Extent)> = extents
            .into_iter()
            .filter(|(index, _)| *index != XATTRS && extent_start(first, *index) >= end)
            .collect();
        if past_eof.is_empty() {
            self.state.reclaim.dequeue(ino);
            return Ok(None);
        }
        Ok(Some(Victim { ino, extents: past_eof, frees_inode }))
    }

    fn pay_for_victim(&mut self, victim: &Victim) -> Result<(), Stop> {
        self.pay_for_copy(victim.ino.address())?;
        let data = victim.extents().filter(|extent| extent.kind() == ExtentKind::Data);
        self.pay_for_discards(data.map(|extent| (extent.address(), extent.bytes())))
    }

    /// Whether `ino` is an orphan that is closed here, and that another mount may have open.
    fn is_open_elsewhere(&self, ino: InodeNo) -> bool {
        self.state.reclaim.is_orphan(ino)
            && !self.state.open_files.is_open(ino)
            && !self.ctx.is_sole_user(ino)
    }

    /// Postpones an orphan that another mount has open.
    fn defer_orphan(&mut self, ino: InodeNo) {
        self.state.reclaim.defer(ino, self.ctx.world.clock.now() + ORPHAN_RECHECK_INTERVAL);
    }

    /// Clears the bits of extents that are discarded or reserved, and removes them from the inode.
    fn free_victim(&mut self, victim: &Victim) -> Result<(), Stop> {
        for (_, extent) in &victim.extents {
            self.free_extent(*extent)?;
        }
        if victim.frees_inode {
            return self.free_inode(victim.ino);
        }
        let inode: &mut Inode = self.inode_mut(victim.ino)?;
        if let Body::Runs(extents) = &mut inode.body {
            for (index, _) in &victim.extents {
                extents[*index] = None;
            }
        }
        Ok(())
    }
}

/// The disk ranges of `extents`, with adjacent ones merged.
fn merged_ranges(mut extents: Vec<Extent>) -> Vec<(Offset, u64)> {
    extents.sort_unstable_by_key(|extent| extent.address());
    let mut ranges: Vec<(Offset, u64)> = Vec::new();
    for extent in extents {
        match ranges.last_mut() {
            Some((at, length)) if at.0 + *length == extent.address().0 => *length += extent.bytes(),
            _ => ranges.push((extent.address(), extent.bytes())),
        }
    }
    ranges
}
