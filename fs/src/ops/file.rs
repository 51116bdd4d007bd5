//! Reading and writing files. What is in memory is served from there; a page that is overwritten
//! whole, or lies where the disk has nothing, is never read.

use std::ops::Range;

use blockstore::PAGE;
use bytes::Bytes;
use lockservice::Mode;

use crate::{
    cache::load::Form,
    error::Error,
    fs::Fs,
    layout::{
        geometry::{InodeNo, MAX_SIZE},
        inode::{FileType, InodeFlags},
    },
    state::{
        Slot,
        cache::{
            file_pages::{ZEROS, patch, slice},
            stream::LEAST_AHEAD,
        },
    },
    txn::{Need, Stop, Tx},
};

/// Seconds.
const DAY: i64 = 24 * 3600;
/// The most pieces for which a read allocates room in advance: its length comes from the caller.
const MAX_PRESIZED: u64 = 1024;

impl Fs {
    /// Up to `length` bytes from `offset`, in pieces; fewer only at the end of the file.
    ///
    /// # Errors
    /// [`Error::IsDirectory`].
    pub async fn read(&self, ino: InodeNo, offset: u64, length: u64) -> Result<Vec<Bytes>, Error> {
        let mut ahead = None;
        let pieces = self
            .run_io(|tx| {
                tx.pass(ino)?;
                if tx.state.mapped.contains_key(&ino) {
                    // What the kernel reads now it may let a mapping write to, without a word.
                    tx.hold(ino.lock(), Mode::Exclusive)?;
                }
                tx.regular(ino)?;
                tx.touch(ino);
                let slot = tx.state.inodes.get_mut(&ino).ok_or(Need::Inode(ino))?;
                let end = offset.saturating_add(length).min(slot.size);
                if offset >= end {
                    return Ok(Vec::new());
                }
                let pieces = gather(slot, ino, offset, end)?;
                ahead = read_ahead(slot, offset..end, self.config.cache_bytes);
                Ok(pieces)
            })
            .await?;
        if let Some((pages, form)) = ahead
            && let Some(fs) = self.me.upgrade()
        {
            // Failing to load ahead is no failure: the read that needs it will say so.
            self.world.spawn("read ahead", async move {
                let _ = fs.load_data(ino, pages, form).await;
            });
        }
        Ok(pieces)
    }

    /// The caller keeps what it has just read. If that is part of a stream it leaves the cache, from which it would push what is
    /// used again, and its memory serves for what comes next.
    pub fn drop_behind(&self, ino: InodeNo, offset: u64, length: u64) {
        let mut state = self.state.lock();
        if let Some(slot) = state.inodes.get_mut(&ino)
            && slot.data.cursor.streams(offset, self.config.cache_bytes)
        {
            let delta = slot.data.drop_read(offset..offset.saturating_add(length));
            state.account(delta);
        }
    }

    /// Writes all of `data` at `offset`.
    ///
    /// # Errors
    /// [`Error::TooLarge`], [`Error::NoSpace`]; what went wrong with an earlier write-back of this
    /// file and was told to nobody yet.
    pub async fn write(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), Error> {
        self.take_writeback_error(ino)?;
        self.run_io(|tx| tx.write_through_gates(ino, Some(offset), &data)).await.map(drop)
    }

    /// As [`Fs::write`], for what a mapping has made of a page. The kernel may be giving it back in order to forget it, so this
    /// is never held back. What lies behind the end of the file is left out, whatever end the kernel believes in.
    ///
    /// # Errors
    /// As [`Fs::write`].
    pub async fn write_mapped(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), Error> {
        self.take_writeback_error(ino)?;
        self.run_io(|tx| {
            tx.hold(ino.lock(), Mode::Exclusive)?;
            tx.regular(ino)?;
            let within = tx.state.inodes[&ino].size.saturating_sub(offset).min(data.len() as u64);
            tx.write(ino, Some(offset), &data.slice(..within as usize)).map(drop)
        })
        .await
    }

    /// Writes all of `data` at the end of the file, wherever that is by then on any mount; returns
    /// the offset.
    ///
    /// # Errors
    /// As [`Fs::write`].
    pub async fn append(&self, ino: InodeNo, data: Bytes) -> Result<u64, Error> {
        self.take_writeback_error(ino)?;
        self.run_io(|tx| tx.write_through_gates(ino, None, &data)).await
    }
}

/// The bytes of a file from `offset` to `end`.
fn gather(slot: &mut Slot, ino: InodeNo, offset: u64, end: u64) -> Result<Vec<Bytes>, Stop> {
    let mut pieces = Vec::with_capacity(((end - offset) / PAGE + 2).min(MAX_PRESIZED) as usize);
    let mut at = offset;
    while at < end {
        if let Some(piece) = slot.data.extents().get(at..end) {
            at += piece.len() as u64;
            pieces.push(piece);
            continue;
        }
        let page = at / PAGE;
        let from = (at % PAGE) as usize;
        let want = (PAGE - at % PAGE).min(end - at) as usize;
        if let Some(found) = slot.data.get_mut(page) {
            found.touched = true;
            slice(&found.bytes, from, want, &mut pieces);
        } else if slot.on_disk(page) {
            let last = (end - 1) / PAGE;
            let sequential = slot.data.cursor.is_at(offset) || offset == 0;
            let window = if sequential { LEAST_AHEAD } else { 0 };
            return Err(Need::Data(ino, page, last - page + 1 + window).into());
        } else {
            pieces.push(Bytes::from_static(&ZEROS).slice(..want));
        }
        at += want as u64;
    }
    Ok(pieces)
}

/// What to load ahead after a read of these `bytes`, if the reader is sequential.
fn read_ahead(slot: &mut Slot, bytes: Range<u64>, cap: u64) -> Option<(Range<u64>, Form)> {
    let pages = slot.data.cursor.advance(bytes, cap)?;
    let pages = pages.start..pages.end.min(slot.size.div_ceil(PAGE));
    let streams = slot.data.cursor.streams(pages.start * PAGE, cap);
    let is_missing =
        !pages.is_empty() && (slot.is_missing(pages.start) || slot.is_missing(pages.end - 1));
    is_missing.then_some((pages, if streams { Form::Extents } else { Form::Pages }))
}

impl Tx<'_> {
    /// `ino` is a regular file that is not free.
    pub(super) fn regular(&mut self, ino: InodeNo) -> Result<(), Stop> {
        match self.live(ino)?.file_type() {
            Some(FileType::Regular) => Ok(()),
            Some(FileType::Directory) => Err(Error::IsDirectory.into()),
            _ => Err(Error::Invalid.into()),
        }
    }

    /// The write of a program. One that is shorter than a page gives the kernel no new page, and the one that it has may have
    /// been changed through a mapping: so it is not held back, and a revocation needs to know only if it keeps the kernel waiting.
    fn write_through_gates(
        &mut self,
        ino: InodeNo,
        offset: Option<u64>,
        data: &Bytes,
    ) -> Result<u64, Stop> {
        if data.len() as u64 >= PAGE {
            self.pass(ino)?;
        }
        let written = self.write(ino, offset, data);
        if matches!(written, Err(Stop::Need(_))) {
            self.state.gates.force(ino.lock());
        }
        written
    }

    /// Writes at `offset`, or at the end; returns where.
    fn write(&mut self, ino: InodeNo, offset: Option<u64>, data: &Bytes) -> Result<u64, Stop> {
        self.changing()?;
        self.hold(ino.lock(), Mode::Exclusive)?;
        self.regular(ino)?;
        self.check_write(ino, offset)?;
        let size = self.state.inodes[&ino].size;
        let offset = offset.unwrap_or(size);
        let length = data.len() as u64;
        let end =
            offset.checked_add(length).filter(|end| *end <= MAX_SIZE).ok_or(Error::TooLarge)?;
        if length == 0 {
            return Ok(offset);
        }
        if self.state.data_overflows(length, self.fs.config.cache_bytes) {
            return Err(Need::Room.into());
        }
        self.need_allocation_map(ino)?;
        if end > size {
            self.state.edge(ino)?;
        }
        self.edges_loaded(ino, offset, end)?;
        let takes = self.new_space(ino, offset, end);
        if takes > self.state.credit {
            return Err(Need::Space(takes).into());
        }

        // Nothing can be missing from here on.
        let (now, time) = (self.now(), self.fs.world.clock.now());
        let state = &mut *self.state;
        state.credit -= takes;
        state.drawn |= takes > 0;
        if end > size {
            state.square_edge(ino);
        }
        let number = state.number();
        let mut at = offset;
        while at < end {
            let (page, from) = (at / PAGE, (at % PAGE) as usize);
            let take = (PAGE - at % PAGE).min(end - at);
            let piece = &data[(at - offset) as usize..(at - offset + take) as usize];
            let old = state.inodes[&ino].data.get(page).map(|page| page.bytes.clone());
            let bytes = match old {
                Some(old) if from > 0 || piece.len() < old.len() => patch(&old, from, piece),
                None if from > 0 => patch(&[], from, piece),
                _ if take == length => data.clone(),
                // A page that shared the memory of a long write would keep all of it, and be counted as one page.
                _ => Bytes::copy_from_slice(piece),
            };
            state.put_dirty(ino, page, bytes, number);
            at += take;
        }
        if let Some(slot) = state.inodes.get_mut(&ino) {
            slot.count_unallocated(offset / PAGE..end.div_ceil(PAGE));
            slot.size = slot.size.max(end);
            (slot.inode.mtime, slot.inode.ctime) = (now, now);
        }
        state.inode_changed(ino);
        state.note_dirty(ino, time);
        Ok(offset)
    }

    /// Space on the disk that a write may take: of pages that it has not, and that do not wait to be
    /// written already. In a file with holes any page may be one.
    fn new_space(&self, ino: InodeNo, offset: u64, end: u64) -> u64 {
        let slot = &self.state.inodes[&ino];
        let dirty = |page| slot.data.get(page).is_some_and(|page| page.dirty.is_some());
        let holes = slot.inode.blocks < slot.inode.size.div_ceil(PAGE) * (PAGE / 512);
        let has = |page| !holes && slot.on_disk(page);
        let pages = offset / PAGE..end.div_ceil(PAGE);
        pages.filter(|page| !dirty(*page) && !has(*page)).count() as u64 * PAGE
    }

    /// Notes that a file was read, if the last time that this was noted is older than its last
    /// change or a day (relatime), and only where that needs no lock.
    fn touch(&mut self, ino: InodeNo) {
        let Some(slot) = self.state.inodes.get(&ino) else { return };
        let inode = &slot.inode;
        if inode.flags().contains(InodeFlags::NOATIME) {
            return;
        }
        let (seen, changed) = (inode.atime, inode.mtime.max(inode.ctime));
        let now = self.now();
        let recent = seen > changed && now.seconds.saturating_sub(seen.seconds) < DAY;
        // A record has a bound, and a read does not wait for the log.
        let has_room = self.changing().is_ok();
        if recent
            || !has_room
            || !self.fs.updates_atime()
            || !self.is_held(ino.lock(), Mode::Exclusive)
        {
            return;
        }
        if let Some(slot) = self.state.inodes.get_mut(&ino) {
            slot.inode.atime = now;
        }
        self.state.inode_changed(ino);
    }

    /// The first and the last page of a write are in memory, or their old bytes do not matter.
    fn edges_loaded(&self, ino: InodeNo, offset: u64, end: u64) -> Result<(), Stop> {
        let slot = &self.state.inodes[&ino];
        for page in [offset / PAGE, (end - 1) / PAGE] {
            let start = page * PAGE;
            let stop = (start + PAGE).min(slot.size);
            let covered = offset <= start && end >= stop;
            if !covered && slot.data.get(page).is_none() && slot.on_disk(page) {
                return Err(Need::Data(ino, page, 1).into());
            }
        }
        Ok(())
    }
}
