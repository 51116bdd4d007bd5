//! `fallocate`, `SEEK_DATA` and `SEEK_HOLE`, and the location of file data.
//!
//! A punched range is removed from the file's allocation map, and is discarded on the disk before
//! the call returns. The extents stay allocated, because offsets map to them by arithmetic.

use std::collections::BTreeMap;

use blockstore::{BLOCK, CHUNK, Offset, PAGE};
use lockservice::Mode;

use super::{SETGID, SETUID};
use crate::{
    cache::state::{
        allocation::{Edit, map_entries},
        entry::CachedInode,
        file_pages::disk_ranges,
    },
    error::Error,
    fs::Fs,
    layout::geometry::{InodeNo, MAX_SIZE},
    txn::{Access, Need, Stop, Tx},
    types::Allocate,
};

/// The group's execute permission in a mode.
const GROUP_EXECUTE: u32 = 0o010;

impl Fs {
    /// As [`Fs::allocate`], for a caller who belongs to `groups`. Every mode removes the file
    /// capabilities, and also the setuid and setgid bits unless the caller has `CAP_FSETID`.
    /// Returns whether the file's mode changed.
    ///
    /// # Errors
    /// As [`Fs::allocate`].
    pub async fn allocate_as(
        &self,
        ino: InodeNo,
        offset: u64,
        length: u64,
        what: Allocate,
        has_fsetid: bool,
        groups: &[u32],
    ) -> Result<bool, Error> {
        if length == 0 {
            return Err(Error::Invalid);
        }
        let end = offset.checked_add(length).filter(|end| *end <= MAX_SIZE);
        let end = end.ok_or(Error::TooLarge)?;
        let begin = |tx: &mut Tx<'_>| {
            let mode_changed = tx.begin_allocate(ino, what, has_fsetid, groups)?;
            // A request beyond the quota must fail before it zeroes anything.
            if matches!(what, Allocate::Reserve { .. } | Allocate::Zero { keep_size: false }) {
                tx.admit_size(ino, end.max(tx.state.cache[ino].size))?;
            }
            Ok(mode_changed)
        };
        let mode_changed = self.driver.run_as(Access::Io, begin).await?;
        let keep_size = match what {
            Allocate::Reserve { keep_size } => {
                self.driver.run_io(|tx| tx.need_space_for_holes(ino, offset..end)).await?;
                keep_size
            }
            Allocate::Punch => {
                self.zero_range(ino, offset, end).await?;
                true
            }
            Allocate::Zero { keep_size } => {
                self.zero_range(ino, offset, end).await?;
                keep_size
            }
        };
        if !keep_size {
            self.driver.run_as(Access::Operation, |tx| tx.grow(ino, end)).await?;
        }
        Ok(mode_changed)
    }

    /// Reserves, punches or zeroes `length` bytes from `offset`. Reserving only checks that there
    /// is space now, and sets none aside. The setuid and setgid bits are kept.
    ///
    /// # Errors
    /// [`Error::TooLarge`], [`Error::NoSpace`], [`Error::IsDirectory`].
    pub async fn allocate(
        &self,
        ino: InodeNo,
        offset: u64,
        length: u64,
        what: Allocate,
    ) -> Result<(), Error> {
        self.allocate_as(ino, offset, length, what, true, &[]).await.map(drop)
    }

    /// The first offset at or after `offset` that is data, or with `hole` a hole. The end of the
    /// file counts as a hole. The result is exact to the page, except in a sparse file that a
    /// version 4 mount changed: there a hole within an extent counts as data.
    ///
    /// # Errors
    /// [`Error::NoSuchPlace`] if there is no more data, or `offset` is not before the end.
    pub async fn seek(&self, ino: InodeNo, offset: u64, hole: bool) -> Result<u64, Error> {
        if ino.is_in_snapshots() {
            return self.snapshot_tree().seek(ino, offset, hole).await;
        }
        if self.is_follower() {
            return self
                .in_replica(ino, |fs, ino| async move { fs.seek_inode(ino, offset, hole).await })
                .await;
        }
        self.seek_inode(ino, offset, hole).await
    }

    async fn seek_inode(&self, ino: InodeNo, offset: u64, hole: bool) -> Result<u64, Error> {
        self.driver
            .run_io(|tx| {
                tx.regular(ino)?;
                let cached = &tx.state.cache[ino];
                if offset >= cached.size {
                    return Err(Error::NoSuchPlace.into());
                }
                tx.need_allocation_map(ino)?;
                let found =
                    if hole { Some(next_hole(cached, offset)) } else { next_data(cached, offset) };
                Ok(found.ok_or(Error::NoSuchPlace)?)
            })
            .await
    }

    /// The hosts that store the bytes `from..to` of a file, each with its number of bytes. This is
    /// a hint for scheduling.
    ///
    /// # Errors
    /// [`Error::IsDirectory`] and the general errors.
    pub async fn hosts(
        &self,
        ino: InodeNo,
        from: u64,
        to: u64,
    ) -> Result<BTreeMap<String, u64>, Error> {
        if ino.is_in_snapshots() {
            return self.snapshot_tree().hosts(ino, from, to).await;
        }
        let ranges = self.driver.run_io(|tx| {
            tx.regular(ino)?;
            let cached = &tx.state.cache[ino];
            Ok(disk_ranges(&cached.inode, from, to.min(cached.size)))
        });
        let mut hosts = BTreeMap::new();
        for (Offset(start), length) in ranges.await? {
            let mut at = start;
            while at < start + length {
                let end = (at / CHUNK + 1).saturating_mul(CHUNK).min(start + length);
                for host in self.ctx.disk.hosts(Offset(at)) {
                    *hosts.entry(host).or_insert(0) += end - at;
                }
                at = end;
            }
        }
        Ok(hosts)
    }

    /// Makes the bytes `from..to` of a file read as zeros.
    #[world::compile_once]
    async fn zero_range(&self, ino: InodeNo, from: u64, to: u64) -> Result<(), Error> {
        let discards = self.driver.run_io(|tx| tx.zero_range(ino, from, to)).await?;
        if discards.is_empty() {
            return Ok(());
        }
        let fs = self.weak_self.upgrade().ok_or(Error::Closed)?;
        let (sender, receiver) = tokio::sync::oneshot::channel();
        // A task, so that the inode is released even if the caller stops waiting.
        self.ctx.world.spawn("punch hole", async move {
            let result =
                fs.journal.superseding_inline(&discards, fs.ctx.discard_all(&discards)).await;
            if let Some(cached) = fs.ctx.state.lock().cache.inode_mut(ino) {
                cached.discarding = 0..0;
            }
            fs.writeback.release_inodes(&[ino], None);
            let _ = sender.send(result);
        });
        let deadline = self.ctx.new_deadline();
        let discarded = async { receiver.await.unwrap_or(Err(Error::Closed)) };
        self.ctx.with_deadline(deadline, "the virtual disk", discarded).await?;
        // Inline versions of these pages must be cancelled durably, or a replay would restore them.
        self.ctx.with_deadline(deadline, "the journal", self.journal.commit()).await
    }
}

fn next_data(cached: &CachedInode, offset: u64) -> Option<u64> {
    let page = offset / PAGE;
    let on_disk = cached.next_allocated(page).map(|range| range.start);
    let first = on_disk.into_iter().chain(cached.data.runs.next_dirty(page)).min()?;
    Some(offset.max(first * PAGE)).filter(|at| *at < cached.size)
}

fn next_hole(cached: &CachedInode, offset: u64) -> u64 {
    let mut at = offset;
    while at < cached.size {
        let page = at / PAGE;
        at = match cached.next_allocated(page).filter(|range| range.contains(&page)) {
            Some(range) => range.end * PAGE,
            None if cached.data.runs.is_dirty(page) => (page + 1) * PAGE,
            None => return at,
        };
    }
    cached.size
}

/// Splits a range into the partial pages at its ends, each as the page number and a range of bytes,
/// and the whole pages in between.
fn split_range(from: u64, to: u64, size: u64) -> (Vec<(u64, usize, usize)>, std::ops::Range<u64>) {
    let first = from.div_ceil(PAGE);
    // A range that reaches the end of the file covers its last page entirely.
    let last = if to >= size { size.div_ceil(PAGE) } else { to / PAGE };
    if first > last {
        let start = last * PAGE;
        return (vec![(last, (from - start) as usize, (to - start) as usize)], first..first);
    }
    let mut parts = Vec::new();
    if !from.is_multiple_of(PAGE) {
        parts.push((from / PAGE, (from % PAGE) as usize, PAGE as usize));
    }
    if last * PAGE < to && to < size {
        parts.push((last, 0, (to % PAGE) as usize));
    }
    (parts, first..last)
}

impl Tx<'_> {
    /// The step that all modes of fallocate share: removes privileges and updates the times, as
    /// Linux does before it changes any content. Returns whether the mode changed.
    fn begin_allocate(
        &mut self,
        ino: InodeNo,
        what: Allocate,
        has_fsetid: bool,
        groups: &[u32],
    ) -> Result<bool, Stop> {
        self.prepare_change()?;
        self.hold(ino.lock(), Mode::Exclusive)?;
        self.regular(ino)?;
        self.check_allocate(ino, what)?;
        self.drop_capabilities(ino)?;
        let now = self.now();
        let inode = self.inode_mut(ino)?;
        (inode.mtime, inode.ctime) = (now, now);
        let before = inode.mode;
        if !has_fsetid {
            let keeps_setgid = before & GROUP_EXECUTE == 0 && groups.contains(&inode.gid);
            inode.mode &= !if keeps_setgid { SETUID } else { SETUID | SETGID };
        }
        Ok(inode.mode != before)
    }

    /// Stops the attempt unless the credit covers the holes in `bytes`. It takes none of the credit.
    fn need_space_for_holes(
        &mut self,
        ino: InodeNo,
        bytes: std::ops::Range<u64>,
    ) -> Result<(), Stop> {
        self.hold(ino.lock(), Mode::Exclusive)?;
        self.regular(ino)?;
        self.need_allocation_map(ino)?;
        let space = self.state.cache[ino].hole_space(bytes);
        if self.state.credit.covers(space) { Ok(()) } else { Err(Need::DataCredit(space).into()) }
    }

    /// Extends the file to `end` if it is shorter.
    fn grow(&mut self, ino: InodeNo, end: u64) -> Result<(), Stop> {
        self.prepare_change()?;
        self.hold(ino.lock(), Mode::Exclusive)?;
        self.regular(ino)?;
        if self.state.cache[ino].size >= end {
            return Ok(());
        }
        self.prepare_resize(ino, end)?;
        let now = self.now();
        let inode = self.inode_mut(ino)?;
        (inode.mtime, inode.ctime) = (now, now);
        self.resize(ino, end)
    }

    /// Makes a range read as zeros in the cache. Returns the disk ranges to discard, and claims the
    /// inode if there are any.
    fn zero_range(&mut self, ino: InodeNo, from: u64, to: u64) -> Result<Vec<(Offset, u64)>, Stop> {
        self.prepare_change()?;
        self.hold(ino.lock(), Mode::Exclusive)?;
        self.regular(ino)?;
        let cached = &self.state.cache[ino];
        if cached.busy {
            return Err(Need::Idle(ino).into());
        }
        let to = to.min(cached.size);
        if from >= to {
            return Ok(Vec::new());
        }
        let (parts, whole) = split_range(from, to, cached.size);
        let punch = Edit::Remove(whole.clone());
        let size_on_disk = cached.inode.size;
        self.need_allocation_map(ino)?;
        self.need_journal_space(ino, &punch)?;
        for (page, ..) in &parts {
            if cached.is_missing(*page) {
                return Err(Need::Data(ino, *page, 1).into());
            }
        }
        let needs_map =
            cached.map_journal_bytes(&punch) > 0 && map_entries(&cached.inode).is_none();
        self.pay_for_inode(ino)?;
        self.pay_for_discard(ino, from, to)?;
        if needs_map {
            self.charge_metadata(BLOCK)?;
        }

        let now = self.now();
        let time = self.ctx.world.clock.now();
        let inode = self.inode_mut(ino)?;
        (inode.mtime, inode.ctime) = (now, now);

        // The attempt must not stop after this point.
        self.edit_allocation(ino, &punch, size_on_disk)?;
        let state = &mut *self.state;
        let disk_epoch = state.cache.next_sequence();
        for (page, from, to) in parts {
            state.cache.change_runs(ino, |runs, change| runs.zero_part(page, from..to, change));
        }
        state.cache.update_pages(ino, |pages| pages.remove(whole.clone()));
        let Some(cached) = state.cache.inode_mut(ino) else { return Ok(Vec::new()) };
        let end = whole.end.min(cached.inode.size.div_ceil(PAGE));
        let discards = disk_ranges(&cached.inode, whole.start * PAGE, end * PAGE);
        if !discards.is_empty() {
            state.writeback.claim(cached);
            // Until the discard completes, the disk's data is invalid, and so are loads in flight.
            cached.discarding = whole.start..end;
            cached.disk_epoch = disk_epoch;
        }
        state.update_writeback_queue(ino, time);
        Ok(discards)
    }
}

#[cfg(test)]
mod tests {
    use super::split_range;

    #[test]
    fn range_splits_into_partial_and_whole() {
        assert_eq!(split_range(0, 4096, 9000), (vec![], 0..1));
        assert_eq!(split_range(100, 200, 9000), (vec![(0, 100, 200)], 1..1));
        assert_eq!(split_range(100, 4096, 9000), (vec![(0, 100, 4096)], 1..1));
        assert_eq!(split_range(100, 5000, 9000), (vec![(0, 100, 4096), (1, 0, 904)], 1..1));
        // The range reaches the end of the file, so the last page counts as whole.
        assert_eq!(split_range(4096, 9000, 9000), (vec![], 1..3));
        assert_eq!(split_range(8200, 9000, 9000), (vec![(2, 8, 4096)], 3..3));
    }
}
