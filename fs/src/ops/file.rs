//! Reads and writes of regular files. A write never loads a page that it overwrites entirely or
//! that is a hole.

use std::{mem::take, ops::Range};

use blockstore::PAGE;
use bytes::Bytes;
use lockservice::Mode;

use crate::{
    cache::{
        read::gather,
        state::{
            cursors::ReadAhead, entry::CachedInode, file_pages::bytes_of,
            read_ahead_limit::DistanceLimit,
        },
    },
    error::Error,
    fs::Fs,
    layout::{
        geometry::{InodeNo, MAX_SIZE},
        inode::{FileType, InodeFlags},
    },
    sharing::state::loans::Want,
    txn::{Access, Need, Stop, Tx},
};

/// A day in seconds.
const SECONDS_PER_DAY: i64 = 24 * 3600;

impl Fs {
    /// Writes all of `data` at `offset`. The cache keeps exactly 1 MiB without a copy, so that should not be a
    /// slice of a larger buffer.
    ///
    /// # Errors
    /// [`Error::TooLarge`], [`Error::NoSpace`], [`Error::QuotaExceeded`], or an unreported
    /// error of an earlier write-back of this file.
    pub async fn write(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), Error> {
        self.take_writeback_error(ino)?;
        self.driver
            .run_as(Access::Io, |tx| tx.write_through_gates(ino, Some(offset), &data))
            .await
            .map(drop)
    }

    /// Writes all of `data` at the current end of the file, atomically across mounts. Returns the
    /// offset. This takes the file's lock, which [`Fs::forward_append`] avoids.
    ///
    /// # Errors
    /// As [`Fs::write`].
    pub async fn append(&self, ino: InodeNo, data: Bytes) -> Result<u64, Error> {
        self.take_writeback_error(ino)?;
        self.ctx.state.lock().served_appends.own_appends += 1;
        self.driver.run_as(Access::Io, |tx| tx.write_through_gates(ino, None, &data)).await
    }

    /// Reads `length` bytes from `offset`, in pieces. Returns fewer only at the end of the file.
    ///
    /// # Errors
    /// [`Error::IsDirectory`].
    pub async fn read(&self, ino: InodeNo, offset: u64, length: u64) -> Result<Vec<Bytes>, Error> {
        if ino.is_in_snapshots() {
            return self.snapshot_tree().read(ino, offset, length).await;
        }
        if self.is_follower() {
            return self
                .in_replica(ino, |fs, ino| async move { fs.read_inode(ino, offset, length).await })
                .await;
        }
        self.read_inode(ino, offset, length).await
    }

    async fn read_inode(
        &self,
        ino: InodeNo,
        offset: u64,
        length: u64,
    ) -> Result<Vec<Bytes>, Error> {
        let mut prefetch = None;
        let pieces = self
            .driver
            .run_reading(Access::Io, |tx| {
                tx.state.mappable_pages.on_page(ino);
                tx.register_io(ino)?;
                tx.will_read(ino, Want::Data { offset, length });
                if tx.state.open_files.is_mapped(ino) {
                    // The kernel may later modify these pages through a mapping, without notice.
                    tx.hold(ino.lock(), Mode::Exclusive)?;
                }
                tx.regular(ino)?;
                if tx.loan(ino).is_some() {
                    let bytes = tx.borrowed_data(ino, offset, length)?;
                    return Ok(Vec::from_iter((!bytes.is_empty()).then_some(bytes)));
                }
                tx.update_atime(ino);
                let limit = self.ctx.read_ahead_limit(&tx.state.cache);
                let cached = tx.state.cache.inode_mut(ino).ok_or(Need::Inode(ino))?;
                let end = offset.saturating_add(length).min(cached.size);
                if offset >= end {
                    return Ok(Vec::new());
                }
                let pieces = gather(cached, ino, offset, end)?;
                let (size, was_prefetched) = (cached.size, take(&mut cached.data.is_prefetched));
                prefetch = read_ahead(cached, offset..end, limit);
                let (cursors, capacity) = (&cached.data.cursors, self.ctx.cache_capacity());
                if let Some(ahead) = &prefetch
                    && cursors.is_streaming(&bytes_of(ahead.pages.clone()), capacity)
                {
                    let now = self.ctx.world.clock.now();
                    tx.state.cache.read_ahead_limit.record_stream(ino, ahead.stream, now);
                }
                if was_prefetched {
                    tx.state.prefetch.small_file_debt.on_use(size);
                }
                Ok(pieces)
            })
            .await?;
        if let Some(ReadAhead { pages, .. }) = prefetch
            && let Some(fs) = self.weak_self.upgrade()
        {
            // An error recurs for the read that needs the data.
            self.ctx.world.spawn("read-ahead", async move {
                let _ = fs.loader.load_data(ino, pages).await;
            });
        }
        Ok(pieces)
    }

    /// Reports that the caller caches the range that it has just read. If the range is part of a
    /// stream, it is dropped from this cache, where it would displace data that is used again.
    pub fn drop_behind(&self, ino: InodeNo, offset: u64, length: u64) {
        if let Some((id, inner)) = ino.split_snapshot() {
            if let Some(fs) = self.snapshots.get(id) {
                fs.drop_behind(inner, offset, length);
            }
            return;
        }
        let mut state = self.ctx.state.lock();
        let Ok(ino) = state.replica_files.current(ino) else { return };
        let (bytes, capacity) = (offset..offset.saturating_add(length), self.ctx.cache_capacity());
        if state.cache.inode(ino).is_some_and(|it| it.data.cursors.is_streaming(&bytes, capacity)) {
            let consumed = bytes.start / PAGE..bytes.end / PAGE;
            state.cache.update_pages(ino, |pages| pages.runs.drop_consumed(consumed));
        }
    }

    /// As [`Fs::write`], for a page that was modified through a mapping. The kernel may be writing
    /// it back for an invalidation, so this write is never paused. Bytes past the end of the file
    /// are ignored, whatever size the kernel has cached. Zeros fill no hole, unless there is nothing
    /// else to write: the kernel may write many pages back for one store.
    ///
    /// # Errors
    /// As [`Fs::write`].
    pub async fn write_mapped(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), Error> {
        self.take_writeback_error(ino)?;
        let _writing = self.invalidator.begin_mapped_write(ino);
        let mut done = 0;
        let written = loop {
            match self.driver.run_io(|tx| tx.write_mapped(ino, offset, &data, done)).await {
                Ok(end) if end < data.len() => done = end,
                last => break last.map(drop),
            }
        };
        if written.as_ref().is_err_and(Error::is_no_space) {
            self.ctx.state.lock().mappable_pages.note_full_volume(ino);
        }
        written
    }
}

/// The pages to read ahead after a read of `bytes`, if the reader is sequential.
fn read_ahead(
    cached: &mut CachedInode,
    bytes: Range<u64>,
    limit: DistanceLimit,
) -> Option<ReadAhead> {
    if bytes == (0..cached.size) {
        return None;
    }
    let mut ahead = cached.data.cursors.advance(bytes, limit)?;
    let pages = &mut ahead.pages;
    pages.end = pages.end.min(cached.size.div_ceil(PAGE));
    let is_needed = pages.start < pages.end
        && (cached.is_missing(pages.start) || cached.is_missing(pages.end - 1));
    is_needed.then_some(ahead)
}

/// The next bytes of a mapping's `data` at `offset` to write, from the index `done` on. Skips the pages
/// that are zeros in a hole. If all are, the first remains, so that the times change.
fn next_mapped_run(cached: &CachedInode, offset: u64, data: &[u8], done: usize) -> Range<usize> {
    let page_of = |index: usize| (offset + index as u64) / PAGE;
    let page_end = |index| ((page_of(index) + 1) * PAGE - offset).min(data.len() as u64) as usize;
    let is_skipped = |index: usize| {
        let is_hole = !cached.data.runs.has(page_of(index)) && !cached.on_disk(page_of(index));
        is_hole && data[index..page_end(index)].iter().all(|byte| *byte == 0)
    };
    let end_of_run = |mut index: usize, skips: bool| {
        while index < data.len() && is_skipped(index) == skips {
            index = page_end(index);
        }
        index
    };
    match end_of_run(done, true) {
        start if start == data.len() && start > 0 && done == 0 => 0..page_end(0),
        start => start..end_of_run(start, false),
    }
}

impl Tx<'_> {
    /// Writes the next run of pages after the first `done` bytes of `data`. Returns how many bytes are
    /// done then.
    fn write_mapped(
        &mut self,
        ino: InodeNo,
        offset: u64,
        data: &Bytes,
        done: usize,
    ) -> Result<usize, Stop> {
        self.state.mappable_pages.on_page(ino);
        self.hold(ino.lock(), Mode::Exclusive)?;
        self.regular(ino)?;
        self.need_allocation_map(ino)?;
        let cached = &self.state.cache[ino];
        let within = cached.size.saturating_sub(offset).min(data.len() as u64) as usize;
        let run = next_mapped_run(cached, offset, &data[..within], done.min(within));
        let end = if run.end < within { run.end } else { data.len() };
        match self.write(ino, Some(offset + run.start as u64), &data.slice(run)) {
            // An invalidation writes one page at a time. Asking for space for each would take minutes.
            Err(Stop::Need(Need::DataCredit(_) | Need::OverwriteCredit(..)))
                if self.state.mappable_pages.is_volume_full(ino) =>
            {
                Err(Error::NoSpace.into())
            }
            written => written.map(|_| end),
        }
    }

    /// Fails unless `ino` is a live regular file.
    pub(super) fn regular(&mut self, ino: InodeNo) -> Result<(), Stop> {
        match self.live(ino)?.file_type() {
            Some(FileType::Regular) => Ok(()),
            Some(FileType::Directory) => Err(Error::IsDirectory.into()),
            _ => Err(Error::Invalid.into()),
        }
    }

    /// A write by a program. A write shorter than a page adds no page to the kernel's cache, and
    /// the page that it changes may also be dirty through a mapping. It is therefore never paused,
    /// and a revocation needs to know of it only if it makes the kernel wait.
    fn write_through_gates(
        &mut self,
        ino: InodeNo,
        offset: Option<u64>,
        data: &Bytes,
    ) -> Result<u64, Stop> {
        if data.len() as u64 >= PAGE {
            self.state.mappable_pages.on_page(ino);
            self.register_io(ino)?;
        }
        let written = self.write_without_capabilities(ino, offset, data);
        if matches!(written, Err(Stop::Need(_))) {
            self.state.gates.register_unpausable_io(ino.lock());
            self.state.mappable_pages.on_waiting_request(ino);
        }
        written
    }

    /// As [`Tx::write`], and removes the file's capabilities. The kernel does so only for those that it
    /// knows of.
    fn write_without_capabilities(
        &mut self,
        ino: InodeNo,
        offset: Option<u64>,
        data: &Bytes,
    ) -> Result<u64, Stop> {
        self.prepare_change()?;
        self.hold(ino.lock(), Mode::Exclusive)?;
        if !data.is_empty() && self.live(ino)?.has_xattrs() {
            self.regular(ino)?;
            self.check_write(ino, offset)?;
            self.drop_capabilities(ino)?;
        }
        self.write(ino, offset, data)
    }

    /// Writes at `offset`, or with `None` at the end of the file. Returns the offset.
    pub(super) fn write(
        &mut self,
        ino: InodeNo,
        offset: Option<u64>,
        data: &Bytes,
    ) -> Result<u64, Stop> {
        self.prepare_change()?;
        self.hold(ino.lock(), Mode::Exclusive)?;
        self.regular(ino)?;
        self.check_write(ino, offset)?;
        let size = self.state.cache[ino].size;
        let (is_append, offset) = (offset.is_none(), offset.unwrap_or(size));
        let length = data.len() as u64;
        let end =
            offset.checked_add(length).filter(|end| *end <= MAX_SIZE).ok_or(Error::TooLarge)?;
        if length == 0 {
            return Ok(offset);
        }
        let capacity = self.ctx.config.cache_bytes;
        let keeps_admission = self.admitted && self.state.has_room_for_admitted(ino, capacity);
        if !keeps_admission && !self.state.admit_write(ino, length, capacity) {
            return Err(Need::Admission.into());
        }
        self.need_allocation_map(ino)?;
        if end > size {
            self.admit_size(ino, end)?;
            self.need_last_page(ino)?;
        }
        self.need_partial_pages(ino, offset, end)?;
        let space =
            self.state.cache[ino].write_space(offset..end, self.state.credit.shared_blocks());
        // A write that finds no space must not use up the overdraft.
        if self.state.credit.covers(space) {
            self.pay_for_inode(ino)?;
        }
        if !self.state.credit.try_charge(space) {
            let shared = self.state.credit.shared_blocks();
            let copy = shared.and_then(|it| self.state.cache[ino].first_copy(offset..end, it));
            let need = copy.map_or(Need::DataCredit(space), |at| Need::OverwriteCredit(space, at));
            return Err(need.into());
        }

        // The attempt must not stop after this point.
        let now = self.now();
        let time = self.ctx.world.clock.now();
        let state = &mut *self.state;
        if end > size {
            state.cache.dirty_last_page(ino);
        }
        state.cache.change_runs(ino, |runs, change| runs.write(offset, data, change));
        if let Some(cached) = state.cache.inode_mut(ino) {
            cached.count_unallocated(offset / PAGE..end.div_ceil(PAGE));
            cached.size = cached.size.max(end);
            cached.has_appends |= is_append;
            (cached.inode.mtime, cached.inode.ctime) = (now, now);
        }
        state.inode_changed(ino);
        state.update_writeback_queue(ino, time);
        if state.writeback.note_write(&state.cache, ino) {
            self.ctx.signals.write_back.notify_one();
        }
        Ok(offset)
    }

    /// Updates the access time if it is older than the last change or than a day (`relatime`), and
    /// only if the exclusive lock is already held.
    fn update_atime(&mut self, ino: InodeNo) {
        let Some(cached) = self.state.cache.inode(ino) else { return };
        let inode = &cached.inode;
        if inode.flags().contains(InodeFlags::NOATIME) {
            return;
        }
        let accessed = inode.atime;
        let changed = inode.mtime.max(inode.ctime);
        let now = self.now();
        let recent =
            accessed > changed && now.seconds.saturating_sub(accessed.seconds) < SECONDS_PER_DAY;
        // The next record has a size limit, and a read must not wait for a commit.
        if recent
            || !self.ctx.updates_atime()
            || !self.is_held(ino.lock(), Mode::Exclusive)
            || self.prepare_change().is_err()
            || self.pay_for_copy(ino.address()).is_err()
        {
            return;
        }
        if let Some(cached) = self.state.cache.inode_mut(ino) {
            cached.inode.atime = now;
        }
        self.state.inode_changed(ino);
    }

    /// Stops the attempt until the first and last page of a write are cached, unless their old
    /// content is irrelevant.
    fn need_partial_pages(&self, ino: InodeNo, offset: u64, end: u64) -> Result<(), Stop> {
        let cached = &self.state.cache[ino];
        for page in [offset / PAGE, (end - 1) / PAGE] {
            let start = page * PAGE;
            let stop = (start + PAGE).min(cached.size);
            let covered = offset <= start && end >= stop;
            if !covered && cached.is_missing(page) {
                return Err(Need::Data(ino, page, 1).into());
            }
        }
        Ok(())
    }
}
