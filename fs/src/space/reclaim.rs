//! Frees the extents of deleted and truncated files, in three steps:
//!
//! 1. Commit the change that makes the extents unreachable.
//! 2. Discard the extents, and flush the disk.
//! 3. Clear their bits.
//!
//! This order ensures that an extent that is free in its bitmap reads as zeros.

use std::{collections::BTreeSet, time::Duration};

use blockstore::Offset;
use lockservice::{Mode, Name};
use tokio::sync::oneshot;

use crate::{
    bug::{self, Bug},
    error::Error,
    fs::Fs,
    journal::Trim,
    layout::{
        geometry::{Extent, ExtentKind, InodeNo, extent_start},
        inode::{Body, Inode},
        xattrs::overflow,
    },
    txn::{Access, Stop, Tx},
};

/// The most inodes that are freed together.
const MAX_BATCH_INODES: usize = 2048;
/// The most inodes whose bits are cleared in one transaction.
const MAX_INODES_PER_TRANSACTION: usize = 64;
/// How long an orphan that is open on another mount waits for the next check.
const ORPHAN_RECHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The index in [`Victim::extents`] of an extent with extended attributes.
const XATTRS: usize = usize::MAX;

/// An inode and its extents that are to be freed, each with its index in the inode.
struct Victim {
    ino: InodeNo,
    extents: Vec<(usize, Extent)>,
    /// The inode is freed too.
    frees_inode: bool,
}

impl Fs {
    /// Runs [`Fs::reclaim`] in a separate task, so that the caller may stop waiting.
    pub(crate) fn spawn_reclaim(&self) -> Result<oneshot::Receiver<Result<(), Error>>, Error> {
        let fs = self.weak_self.upgrade().ok_or(Error::Closed)?;
        let (sender, receiver) = oneshot::channel();
        self.world.spawn("reclaim for a caller", async move {
            let _ = sender.send(fs.reclaim().await);
        });
        Ok(receiver)
    }

    /// Frees all queued orphans and the extents past the end of truncated files, in batches. Must
    /// not be cancelled.
    pub(crate) async fn reclaim(&self) -> Result<(), Error> {
        let _guard = self.mutexes.reclaim.lock().await;
        loop {
            let batch: Vec<InodeNo> = {
                let state = self.state.lock();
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
            let (claimed, victims) = self.claim_victims(&batch).await?;
            let result = self.free_victims(&victims).await;
            self.state.lock().reclaim.end_freeing();
            self.release_inodes(&claimed, None);
            result?;
            if claimed.is_empty() {
                // All remaining inodes are busy. The next tick tries again.
                return Ok(());
            }
            self.note_progress();
        }
    }

    /// Determines what to free, under all the locks that freeing needs. Claims the inodes and the
    /// bitmaps, so that a revocation waits until the batch is done.
    async fn claim_victims(&self, batch: &[InodeNo]) -> Result<(Vec<InodeNo>, Vec<Victim>), Error> {
        self.run(|tx| {
            tx.need_barrier()?;
            let mut victims = Vec::new();
            for ino in batch {
                victims.extend(tx.victim(*ino)?);
            }
            let locks: BTreeSet<Name> = victims
                .iter()
                .flat_map(|victim| &victim.extents)
                .map(|(_, extent)| extent.segment().space_lock())
                .collect();
            for lock in &locks {
                tx.hold(*lock, Mode::Exclusive)?;
            }
            let bitmap_locks = victims.iter().filter(|victim| victim.frees_inode);
            let bitmap_locks = bitmap_locks.map(|victim| victim.ino.segment().inode_map_lock());
            tx.state.reclaim.begin_freeing(locks.into_iter().chain(bitmap_locks).collect());
            let mut claimed = Vec::new();
            for victim in &victims {
                if let Some(cached) = tx.state.cache.inode_mut(victim.ino) {
                    tx.state.writeback.claim(cached);
                    claimed.push(victim.ino);
                }
            }
            Ok((claimed, victims))
        })
        .await
    }

    async fn free_victims(&self, victims: &[Victim]) -> Result<(), Error> {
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
        if !bug::is_enabled(Bug::FreeBeforeLog) {
            self.commit_journal().await?;
        }
        if victims
            .iter()
            .flat_map(|victim| &victim.extents)
            .any(|(_, extent)| extent.kind() == ExtentKind::Metadata)
        {
            // Once these pages have a new owner, this mount's journal must hold no change to them.
            // A replay could consider that change newer than the new owner's content.
            self.checkpoint(Trim::Now).await?;
        }
        if !data.is_empty() && !bug::is_enabled(Bug::ReuseUndiscarded) {
            let mut ranges = merged_ranges(data);
            let files = victims.iter().map(|victim| (victim.ino, victim.frees_inode));
            ranges.extend(self.unused_allocation_maps(files));
            self.superseding_inline(&ranges, self.discard_all(&ranges)).await?;
        }
        for batch in victims.chunks(MAX_INODES_PER_TRANSACTION) {
            self.run_as(Access::Finish, |tx| {
                batch.iter().try_for_each(|victim| tx.free_victim(victim))
            })
            .await?;
        }
        Ok(())
    }
}

impl Tx<'_> {
    /// What can be freed of `ino`. `None` if it is busy, or if its queue entry is out of date.
    fn victim(&mut self, ino: InodeNo) -> Result<Option<Victim>, Stop> {
        let is_orphan = self.state.reclaim.is_orphan(ino) && !self.state.open_files.is_open(ino);
        if is_orphan && !self.fs.is_sole_user(ino) {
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
            if !self.fs.is_sole_user(ino) {
                self.defer_orphan(ino);
                return Ok(None);
            }
            self.state.drop_data(ino);
            let lock = ino.segment().inode_map_lock();
            self.hold(lock, Mode::Exclusive)?;
            return Ok(Some(Victim { ino, extents, frees_inode }));
        }
        self.state.reclaim.dequeue(ino);
        let cached = &self.state.cache[ino];
        let end = cached.size.max(cached.inode.size);
        let past_eof: Vec<(usize, Extent)> = extents
            .into_iter()
            .filter(|(index, _)| *index != XATTRS && extent_start(first, *index) >= end)
            .collect();
        Ok((!past_eof.is_empty()).then_some(Victim { ino, extents: past_eof, frees_inode }))
    }

    /// Postpones an orphan that another mount has open.
    fn defer_orphan(&mut self, ino: InodeNo) {
        self.state.reclaim.defer(ino, self.fs.world.clock.now() + ORPHAN_RECHECK_INTERVAL);
    }

    /// Clears the bits of extents that read as zeros by now, and removes them from the inode.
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
