//! Space of files: reserving, punching and zeroing ranges, and finding data and holes.
//!
//! A punched range leaves the file's allocation map, and is discarded on the disk before the call
//! returns. The runs stay, because they are addressed by arithmetic.

use std::{collections::BTreeMap, sync::Arc};

use blockstore::{CHUNK, Offset, PAGE, SpaceAsk};
use bytes::Bytes;
use lockservice::Mode;

use super::{SETGID, SETUID};
use crate::{
    error::Error,
    fs::Fs,
    layout::geometry::{InodeNo, MAX_SIZE},
    state::{
        LAST_MADE, Slot, State,
        cache::{
            allocation::Edit,
            file_pages::{ZEROS, patch, runs_within},
        },
    },
    txn::{Need, Stop, Tx},
    types::Allocate,
};

/// What a mount would like to have for what it will write.
const CREDIT: u64 = 256 << 20;
/// After so many beats of the background work it looks whether it still needs that.
const GRANT_BEATS: u32 = 5;
/// The group's execute permission in a mode.
const GROUP_EXECUTE: u32 = 0o010;

impl Fs {
    /// Reserves, punches or zeroes `length` bytes from `offset`. (Reserving only looks whether
    /// there is space now: none is set aside.) The setuid and setgid bits stay.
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
        let mode_changed =
            self.run_io(|tx| tx.begin_allocate(ino, what, has_fsetid, groups)).await?;
        let keep_size = match what {
            Allocate::Reserve { keep_size } => {
                let deadline = self.world.clock.now() + self.config.patience;
                self.in_time(deadline, "the virtual disk", self.ask_space(length)).await?;
                keep_size
            }
            Allocate::Punch => {
                self.clear(ino, offset, end).await?;
                true
            }
            Allocate::Zero { keep_size } => {
                self.clear(ino, offset, end).await?;
                keep_size
            }
        };
        if !keep_size {
            self.run(|tx| tx.grow(ino, end)).await?;
        }
        Ok(mode_changed)
    }

    /// The first offset from `offset` on that was written to, or that was not (`hole`; the end of
    /// the file is a hole). Exact to the page, except in a sparse file that a version 4 mount
    /// changed: there a hole within a run counts as data.
    ///
    /// # Errors
    /// [`Error::NoSuchPlace`] behind the last data, or the end.
    pub async fn seek(&self, ino: InodeNo, offset: u64, hole: bool) -> Result<u64, Error> {
        self.run_io(|tx| {
            tx.regular(ino)?;
            let slot = &tx.state.inodes[&ino];
            if offset >= slot.size {
                return Err(Error::NoSuchPlace.into());
            }
            tx.need_allocation_map(ino)?;
            let found = if hole { Some(hole_from(slot, offset)) } else { data_from(slot, offset) };
            Ok(found.ok_or(Error::NoSuchPlace)?)
        })
        .await
    }

    /// The hosts that keep bytes `from` to `to` of a file, each with how many of them: a hint.
    ///
    /// # Errors
    /// [`Error::IsDirectory`], or what kept its inode from being read.
    pub async fn hosts(
        &self,
        ino: InodeNo,
        from: u64,
        to: u64,
    ) -> Result<BTreeMap<String, u64>, Error> {
        let runs = self.run_io(|tx| {
            tx.regular(ino)?;
            let slot = &tx.state.inodes[&ino];
            Ok(runs_within(&slot.inode, from, to.min(slot.size)))
        });
        let mut hosts = BTreeMap::new();
        for (Offset(start), length) in runs.await? {
            let mut at = start;
            while at < start + length {
                let end = (at / CHUNK + 1).saturating_mul(CHUNK).min(start + length);
                for host in self.disk.hosts(Offset(at)) {
                    *hosts.entry(host).or_insert(0) += end - at;
                }
                at = end;
            }
        }
        Ok(hosts)
    }

    /// As [`Fs::ask_space`], without waiting for write-back or freeing.
    ///
    /// # Errors
    /// [`Error::NoSpace`].
    pub(crate) async fn request_space(&self, bytes: u64) -> Result<(), Error> {
        let _one = self.asking.lock().await;
        if bytes <= self.state.lock().credit {
            // Another asked meanwhile.
            return Ok(());
        }
        let granted = self.be_granted(bytes, bytes.max(CREDIT)).await?;
        if granted { Ok(()) } else { Err(Error::NoSpace) }
    }

    /// As [`Fs::ask_space`], for what is made: names and directories are needed to tidy up a full disk. More than
    /// [`LAST_MADE`] of them could take the space that deleting them takes.
    ///
    /// # Errors
    /// [`Error::NoSpace`].
    pub(crate) async fn ask_growth(&self, bytes: u64) -> Result<(), Error> {
        let asked = self.request_space(bytes).await;
        let mut state = self.state.lock();
        if asked.as_ref().is_err_and(Error::lacks_space) && state.last_made > 0 {
            state.last_made -= 1;
            state.credit = state.credit.max(bytes);
            return Ok(());
        }
        asked
    }

    /// A beat has passed. Now and then gives back what was granted and is not used: all of it if none was used since
    /// the last time, else what has become too much because there is less for everybody.
    pub(crate) fn settle_space(self: &Arc<Self>) {
        let keep = {
            let mut state = self.state.lock();
            state.grant_beats += 1;
            if !state.granted || state.grant_beats < GRANT_BEATS {
                return;
            }
            state.grant_beats = 0;
            if std::mem::take(&mut state.drawn) { state.credit.min(CREDIT) } else { 0 }
        };
        let fs = Arc::clone(self);
        self.world.spawn("space grant", async move {
            let _one = fs.asking.lock().await;
            if let Err(error) = fs.be_granted(0, keep).await {
                tracing::debug!(%error, "space that is not needed is not given back yet");
            }
        });
    }

    /// Asks for `least` bytes besides what is dirty, better `most`; whether they were granted. Asked by one at a time.
    async fn be_granted(&self, least: u64, most: u64) -> Result<bool, Error> {
        let ask = {
            let mut state = self.state.lock();
            let (dirty, spent) = (state.dirty_bytes, std::mem::take(&mut state.spent));
            let [holds, least, most] =
                [state.credit, least, most].map(|more| dirty.saturating_add(more));
            SpaceAsk { spent, holds, least, most }
        };
        let answer = self.disk.reserve(ask).await;
        let mut state = self.state.lock();
        let granted = match answer {
            Ok(granted) => granted,
            Err(error) => {
                state.spent += ask.spent;
                return Err(error.into());
            }
        };
        if granted < ask.least {
            return Ok(false);
        }
        // What was dirtied meanwhile is of the credit of before; what was written meanwhile is not told yet.
        state.credit = granted.saturating_sub(state.dirty_bytes + state.spent);
        state.granted = granted > 0;
        if least > 0 {
            state.last_made = LAST_MADE;
        }
        Ok(true)
    }

    /// Makes bytes from `from` to `to` of a file read as zeros.
    async fn clear(&self, ino: InodeNo, from: u64, to: u64) -> Result<(), Error> {
        let discards = self.run_io(|tx| tx.clear(ino, from, to)).await?;
        if discards.is_empty() {
            return Ok(());
        }
        let fs = self.me.upgrade().ok_or(Error::Closed)?;
        let (done, wait) = tokio::sync::oneshot::channel();
        // A task, because the inode is claimed: who gives up waiting must not leave it so.
        self.world.spawn("punch", async move {
            let result = fs.overtaking(&discards, fs.discard_all(&discards)).await;
            if let Some(slot) = fs.state.lock().inodes.get_mut(&ino) {
                slot.clearing = 0..0;
            }
            fs.release_claims(&[ino], None);
            let _ = done.send(result);
        });
        let deadline = self.world.clock.now() + self.config.patience;
        let done = async { wait.await.unwrap_or(Err(Error::Closed)) };
        self.in_time(deadline, "the virtual disk", done).await?;
        // If the log has bytes of these pages, it must say that they do not count, or a replay would bring them back.
        self.in_time(deadline, "the log", self.push()).await
    }
}

fn data_from(slot: &Slot, offset: u64) -> Option<u64> {
    let page = offset / PAGE;
    let on_disk = slot.next_allocated(page).map(|range| range.start);
    let first = on_disk.into_iter().chain(slot.data.next_dirty(page)).min()?;
    Some(offset.max(first * PAGE)).filter(|at| *at < slot.size)
}

fn hole_from(slot: &Slot, offset: u64) -> u64 {
    let mut at = offset;
    while at < slot.size {
        let page = at / PAGE;
        at = match slot.next_allocated(page).filter(|range| range.contains(&page)) {
            Some(range) => range.end * PAGE,
            None if slot.data.next_dirty(page) == Some(page) => (page + 1) * PAGE,
            None => return at,
        };
    }
    slot.size
}

/// The parts of pages at the two ends of a range that does not cover them: page, first byte, the
/// one behind the last; and the whole pages between them.
fn edges(from: u64, to: u64, size: u64) -> (Vec<(u64, usize, usize)>, std::ops::Range<u64>) {
    let first = from.div_ceil(PAGE);
    // What lies behind the end of the file in its last page does not count.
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
        self.changing()?;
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

    /// A file grows to `end`, if it is shorter.
    fn grow(&mut self, ino: InodeNo, end: u64) -> Result<(), Stop> {
        self.changing()?;
        self.hold(ino.lock(), Mode::Exclusive)?;
        self.regular(ino)?;
        if self.state.inodes[&ino].size >= end {
            return Ok(());
        }
        self.can_resize(ino, end)?;
        let now = self.now();
        let inode = self.inode_mut(ino)?;
        (inode.mtime, inode.ctime) = (now, now);
        self.resize(ino, end)
    }

    /// Makes a range read as zeros in memory, and claims the inode if something of it is on the
    /// disk: what is to be discarded there.
    fn clear(&mut self, ino: InodeNo, from: u64, to: u64) -> Result<Vec<(Offset, u64)>, Stop> {
        self.changing()?;
        self.hold(ino.lock(), Mode::Exclusive)?;
        self.regular(ino)?;
        let slot = &self.state.inodes[&ino];
        if slot.writing {
            return Err(Need::Quiet(ino).into());
        }
        let to = to.min(slot.size);
        if from >= to {
            return Ok(Vec::new());
        }
        let (parts, whole) = edges(from, to, slot.size);
        let (punch, size_on_disk) = (Edit::Remove(whole.clone()), slot.inode.size);
        self.need_allocation_map(ino)?;
        self.need_journal_room(ino, &punch)?;
        for (page, ..) in &parts {
            if slot.data.get(*page).is_none() && slot.on_disk(*page) {
                return Err(Need::Data(ino, *page, 1).into());
            }
        }

        let (now, time) = (self.now(), self.fs.world.clock.now());
        let inode = self.inode_mut(ino)?;
        (inode.mtime, inode.ctime) = (now, now);

        // Nothing can be missing from here on.
        self.edit_allocation(ino, &punch, size_on_disk)?;
        let state = &mut *self.state;
        let number = state.number();
        for (page, from, to) in parts {
            state.zero_part(ino, page, from, to, number);
        }
        let Some(slot) = state.inodes.get_mut(&ino) else { return Ok(Vec::new()) };
        let delta = slot.data.remove(whole.clone());
        let end = whole.end.min(slot.inode.size.div_ceil(PAGE));
        let discards = runs_within(&slot.inode, whole.start * PAGE, end * PAGE);
        if !discards.is_empty() {
            slot.writing = true;
            // What the disk has until then does not count any more, nor what is on its way from there.
            slot.clearing = whole.start..end;
            slot.stamp = number;
            state.jobs += 1;
        }
        state.account(delta);
        state.note_dirty(ino, time);
        Ok(discards)
    }
}

impl State {
    /// Zeroes a part of a page that is in memory, if it is.
    fn zero_part(&mut self, ino: InodeNo, page: u64, from: usize, to: usize, number: u64) {
        let found = self.inodes.get(&ino).and_then(|slot| slot.data.get(page));
        let Some(bytes) = found.map(|page| page.bytes.clone()) else { return };
        let to = to.min(bytes.len());
        if from < to {
            let zeros: &Bytes = &Bytes::from_static(&ZEROS);
            self.put_dirty(ino, page, patch(&bytes, from, &zeros[..to - from]), number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::edges;

    #[test]
    fn a_range_is_whole_pages_and_the_parts_at_its_ends() {
        assert_eq!(edges(0, 4096, 9000), (vec![], 0..1));
        assert_eq!(edges(100, 200, 9000), (vec![(0, 100, 200)], 1..1));
        assert_eq!(edges(100, 4096, 9000), (vec![(0, 100, 4096)], 1..1));
        assert_eq!(edges(100, 5000, 9000), (vec![(0, 100, 4096), (1, 0, 904)], 1..1));
        // To the end of the file: its last page goes whole.
        assert_eq!(edges(4096, 9000, 9000), (vec![], 1..3));
        assert_eq!(edges(8200, 9000, 9000), (vec![(2, 8, 4096)], 3..3));
    }
}
