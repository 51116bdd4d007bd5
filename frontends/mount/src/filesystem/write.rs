//! Writes, and the invalidations that they require.
//!
//! A buffered write keeps a page locked, so it cannot wait for an invalidation of that page. A
//! direct write locks no page, and waits.

use std::sync::Arc;

use bytes::Bytes;
use fs::Fs;
use fuse::{Allocate, Ino, Process, Result, Whence, WriteOptions};

use super::{MountedFs, open};
use crate::{
    convert::{allocate_in, error_out, ino_in},
    descriptors::OpenFile,
    kernel_cache::{
        in_flight::IoKind, inodes::cached_file::RangeState, pages::Pages, range::FileRange,
    },
};

impl MountedFs {
    /// Serves a WRITE. Returns the offset that was written.
    pub(super) async fn write_file(
        &self,
        file @ OpenFile { ino, handle }: OpenFile,
        offset: u64,
        bytes: Bytes,
        options: WriteOptions,
        process: Process,
    ) -> Result<u64> {
        if options.mapped {
            self.mapped_writes.notify_one();
            let end = offset.saturating_add(bytes.len() as u64);
            let written = self.write_buffered(file, offset, bytes, options, process).await;
            self.pages.note_write_back(ino, end);
            return written;
        }
        let is_direct = open::is_direct(handle);
        let range = FileRange::at(offset, bytes.len() as u64);
        if !is_direct {
            self.pages.drop_gap_before_write(ino, offset).await;
        }
        let known = self.pages.note_write(ino, options);
        let extends_known_size = range.end() > known
            && self.sessions.fs.read().cached_size(ino_in(ino)).is_some_and(|size| size <= known);
        let at = if is_direct {
            self.write_direct(file, offset, bytes, options, process).await?
        } else {
            self.write_buffered(file, offset, bytes, options, process).await?
        };
        assert!(at == offset || options.append, "only an append chooses its offset");
        if at == offset && !is_direct {
            self.lookups.with(ino, |inode| inode.file.note_buffered_write(range));
        }
        let _overshooting = match at < offset && is_direct {
            true => Some(Box::pin(self.pages.begin_overshoot(ino)).await),
            false => None,
        };
        self.pages.announce_write(ino, range, !is_direct).await;
        if at == offset && extends_known_size {
            self.lookups.with(ino, |inode| inode.file.confirm_size(range.end()));
        }
        Ok(at)
    }

    /// A write from the page cache. Returns the offset that was written.
    async fn write_buffered(
        &self,
        file @ OpenFile { ino, handle }: OpenFile,
        offset: u64,
        bytes: Bytes,
        options: WriteOptions,
        process: Process,
    ) -> Result<u64> {
        let length = bytes.len() as u64;
        let is_non_blocking = (options.mapped || length < fuse::page_size())
            && self.fs().may_have_dirty_mappings(ino_in(ino));
        let kind = match (is_non_blocking, options.mapped) {
            (false, _) => IoKind::Write,
            (true, false) => IoKind::SmallWrite,
            (true, true) => IoKind::MappedWrite,
        };
        let io = self.pages.in_flight.begin(self.world.clock.now(), ino, offset, length, kind);
        let written = async {
            if !options.mapped {
                self.sessions.descriptors.check(ino, handle)?;
            }
            if options.strip && self.clear_set_id(ino, process).await? {
                self.world.spawn("mode changed", self.pages.invalidate_attributes(ino));
            }
            self.write_to_fs(file, offset, bytes, options).await
        };
        let written = written.await;
        if written.is_err() {
            let pages = Pages::new(&self.pages, ino, FileRange::at(offset, length));
            if options.mapped {
                Box::pin(pages.drop_refused_stores(&self.world)).await;
            } else {
                Box::pin(pages.drop_for_write(&self.world)).await;
            }
        }
        // Invalidate if the kernel cached an append at the wrong offset, or if a revocation skipped
        // this write.
        let misplaced = written.is_ok_and(|at| at != offset).then_some(FileRange::ALL);
        if let Some(range) = misplaced.or(io.finish()) {
            self.lookups.add_invalid(ino, range, RangeState::Dropping);
            self.world.spawn("deferred invalidation", self.pages.invalidate_pages(ino, range));
        }
        written
    }

    /// A write that bypasses the page cache. The kernel does not clear the setuid and setgid bits
    /// for it. Returns the offset that was written.
    async fn write_direct(
        &self,
        file @ OpenFile { ino, handle }: OpenFile,
        offset: u64,
        bytes: Bytes,
        options: WriteOptions,
        process: Process,
    ) -> Result<u64> {
        self.sessions.descriptors.check(ino, handle)?;
        let length = bytes.len() as u64;
        if options.append
            && let Some(at) = self.forward_append(ino, &bytes, options).await?
        {
            return Ok(at);
        }
        if options.strip {
            self.remove_set_id(ino, process).await?;
        }
        let target = if options.append {
            let size = self.fs().cached_size(ino_in(ino)).unwrap_or(offset);
            FileRange::new(size.min(offset), u64::MAX)
        } else {
            FileRange::at(offset, length)
        };
        let exclusion = self.pages.exclude_pages(ino, target).await;
        let at = self.write_to_fs(file, offset, bytes, options).await?;
        drop(exclusion);
        if at != offset {
            self.pages.invalidate_pages(ino, FileRange::at(at, length)).await;
        }
        Ok(at)
    }

    /// Removes the setuid and setgid bits before a write that locks no page.
    pub(super) async fn remove_set_id(&self, ino: Ino, process: Process) -> Result<()> {
        if self.clear_set_id(ino, process).await? {
            // With its cached mode, the kernel would still execute the new contents as setuid.
            self.pages.invalidate_pages(ino, FileRange::ALL).await;
        }
        Ok(())
    }

    /// Has the mount with the file's lock append. This kernel has no pages to invalidate then, since
    /// that mount recalls any loan first.
    async fn forward_append(
        &self,
        ino: Ino,
        bytes: &Bytes,
        options: WriteOptions,
    ) -> Result<Option<u64>> {
        let fs = self.fs();
        if fs.failure().is_some() {
            return Ok(None);
        }
        self.sessions.check_caller().await.map_err(error_out)?;
        // This is not repeated in the next session, because the holder may have appended the record.
        let at = fs.forward_append(ino_in(ino), bytes).await.map_err(error_out)?;
        if at.is_some() && (options.sync || self.synchronous) {
            // The record is durable, but the file's path may not be.
            fs.sync_metadata().await.map_err(error_out)?;
        }
        Ok(at)
    }

    /// Serves fallocate for `process`.
    pub(super) async fn allocate_range(
        &self,
        ino: Ino,
        offset: u64,
        length: u64,
        mode: Allocate,
        process: Process,
    ) -> Result<()> {
        let extends = matches!(
            mode,
            Allocate::Reserve { keep_size: false } | Allocate::Zero { keep_size: false }
        );
        let (first, mode) = (&self.fs(), allocate_in(mode));
        let has_fsetid = process.can_keep_set_id();
        let groups = &if has_fsetid { Vec::new() } else { process.groups() };
        let allocate = |fs: Arc<Fs>| async move {
            self.sessions.check_repeated(ino, first, &fs)?;
            fs.allocate_as(ino_in(ino), offset, length, mode, has_fsetid, groups).await
        };
        let mode_changed = self.sessions.retry_on(&[ino], allocate).await;
        // The kernel keeps its cached mode across fallocate, and would still honor the setuid bit.
        // A call that failed may have cleared the bit too.
        if !matches!(mode_changed, Ok((_, false))) {
            self.pages.invalidate_attributes(ino).await;
        }
        let (fs, _) = self.stale.check(mode_changed)?;
        self.commit_if_sync(&fs).await?;
        if self.synchronous {
            fs.fsync(ino_in(ino)).await.map_err(error_out)?;
        }
        if extends {
            let end = offset.saturating_add(length);
            self.pages.announce_extension(ino, end).await;
            self.pages.note_unconditional_size(ino, end);
        }
        Ok(())
    }

    /// Serves `SEEK_DATA` and `SEEK_HOLE`. The kernel does not report stores through a mapping, so
    /// its pages in a hole are written back before that hole is reported or skipped.
    pub(super) async fn seek_data_or_hole(
        &self,
        ino: Ino,
        offset: u64,
        whence: Whence,
    ) -> Result<u64> {
        let (file, wants_hole) = (ino_in(ino), whence == Whence::Hole);
        // The kernel has no unwritten stores in the holes between `offset` and this position.
        let mut flushed = offset;
        loop {
            let seek = |fs: Arc<Fs>| async move { fs.seek(file, offset, wants_hole).await };
            let found = self.sessions.retry(&[ino], seek).await;
            let fs = self.fs();
            let size = fs.may_have_dirty_mappings(file).then(|| fs.cached_size(file)).flatten();
            let Some(size) = size else { return found.map_err(error_out) };
            let (start, end) = match found {
                Ok(hole) if wants_hole && hole < flushed => return Ok(hole),
                Ok(hole) if wants_hole => (hole, fs.seek(file, hole, false).await.unwrap_or(size)),
                Ok(data) => (flushed, data),
                Err(_) => (flushed, size),
            };
            if start >= end {
                return found.map_err(error_out);
            }
            self.pages.invalidate_pages(ino, FileRange::new(start, end)).await;
            flushed = end;
        }
    }

    pub(super) async fn write_to_fs(
        &self,
        file @ OpenFile { ino, handle }: OpenFile,
        offset: u64,
        bytes: Bytes,
        options: WriteOptions,
    ) -> Result<u64> {
        let sync = options.sync || self.synchronous;
        if options.mapped {
            for (at, part) in self.pages.without_zeroed(ino, offset, &bytes) {
                self.sessions.write_mapped(file, at, part, sync).await?;
            }
            return Ok(offset);
        }
        let bytes = &bytes;
        let write = |fs: Arc<Fs>| async move {
            self.sessions.check_descriptor(ino, handle)?;
            if options.append {
                return fs.append(ino_in(ino), bytes.clone()).await;
            }
            fs.write(ino_in(ino), offset, bytes.clone()).await.map(|()| offset)
        };
        let (fs, at) = self.sessions.retry_on(&[ino], write).await.map_err(error_out)?;
        if sync {
            fs.fsync(ino_in(ino)).await.map_err(error_out)?;
        }
        Ok(at)
    }
}
