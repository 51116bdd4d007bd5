//! Writes, and what the kernel must forget because of them. One that came through the kernel's pages holds a page, so it cannot
//! wait until that is dropped; one that went past them can, and does. When bytes reach the disk is not known here.

use std::time::Duration;

use bytes::Bytes;
use fuse::{Allocate, Ino, Process, Result, SetAttributes, Stale, Whence, WriteHow};

use super::System;
use crate::{
    in_flight::{ALL, PAGE, Range, Request},
    convert::{allocate_in, error_out, ino_in},
};

/// How long a page that a write has made wrong may take to be dropped.
const PATIENCE: Duration = Duration::from_secs(180);

impl System {
    /// A write that the kernel has put into its pages, or taken from them. Returns where it went.
    pub(super) async fn write_through(
        &self,
        ino: Ino,
        offset: u64,
        bytes: Bytes,
        how: WriteHow,
        process: Process,
    ) -> Result<u64> {
        let length = bytes.len() as u64;
        let is_prompt = (how.mapped || length < PAGE) && self.fs().may_be_stored_to(ino_in(ino));
        let request = if is_prompt { Request::Prompt } else { Request::Write };
        let flight = self.flights.begin(self.world.clock.now(), ino, offset, length, request);
        if how.strip && self.clear_set_id(ino, process).await? {
            self.world.spawn("mode changed", self.invalidate_attributes(ino));
        }
        let written = self.put(ino, offset, bytes, how).await;
        // The kernel has put an append where it thought that the file ends; or a revocation has passed this write over.
        let misplaced = written.is_ok_and(|at| at != offset).then_some(ALL);
        if let Some(range) = misplaced.or(flight.land()) {
            self.world.spawn("drop-later", self.drop_pages(ino, range));
        }
        if how.mapped && written.is_err() {
            self.fs().mourn();
        }
        written
    }

    /// A write past the kernel's pages, for which the kernel takes no rights of a program away. Returns where it went.
    pub(super) async fn write_direct(
        &self,
        ino: Ino,
        offset: u64,
        bytes: Bytes,
        how: WriteHow,
        process: Process,
    ) -> Result<u64> {
        let length = bytes.len() as u64;
        let mode_changed = if how.strip {
            self.clear_set_id(ino, process).await?
        } else {
            self.fs().strip(ino_in(ino), false).await.map_err(error_out)?
        };
        if mode_changed {
            // With the mode that it remembers the kernel would run the new bytes as their owner.
            self.drop_pages(ino, ALL).await;
        }
        let at = self.put(ino, offset, bytes, how).await?;
        // The kernel has dropped the pages at `offset` before it asked, but a read may have brought them back since.
        if self.known.take_read(ino) || at != offset || !self.drops_before_writing() {
            self.drop_pages(ino, (at, at + length)).await;
        }
        Ok(at)
    }

    /// Serves fallocate for `process`.
    pub(super) async fn allocate_range(
        &self,
        ino: Ino,
        offset: u64,
        length: u64,
        what: Allocate,
        process: Process,
    ) -> Result<()> {
        let (fs, what) = (self.fs(), allocate_in(what));
        let has_fsetid = process.can_keep_set_id();
        let groups = if has_fsetid { Vec::new() } else { process.groups() };
        let mode_changed =
            fs.allocate_as(ino_in(ino), offset, length, what, has_fsetid, &groups).await;
        // The kernel keeps its cached mode across fallocate, and would still honor the setuid bit.
        // A call that failed may have cleared the bit too.
        if !matches!(mode_changed, Ok(false)) {
            self.invalidate_attributes(ino).await;
        }
        self.settled(mode_changed).await?;
        if self.synchronous {
            fs.fsync(ino_in(ino)).await.map_err(error_out)?;
        }
        Ok(())
    }

    /// Has the kernel write back earlier stores through mappings before an mtime is set. Their
    /// write-back updates the mtime, and would otherwise overwrite the new value later.
    pub(super) async fn flush_stores_before_setattr(&self, ino: Ino, set: &SetAttributes) {
        // The kernel blocks the write-back of a file during a truncation, so this would deadlock.
        let truncates = set.size.is_some();
        if set.mtime.is_some() && !truncates && self.fs().may_be_stored_to(ino_in(ino)) {
            self.drop_pages(ino, ALL).await;
        }
    }

    /// Serves `SEEK_DATA` and `SEEK_HOLE`. The kernel does not report stores through a mapping, so
    /// its pages in a hole are written back before that hole is reported or skipped.
    pub(super) async fn seek_data_or_hole(
        &self,
        ino: Ino,
        offset: u64,
        whence: Whence,
    ) -> Result<u64> {
        let (fs, file, wants_hole) = (self.fs(), ino_in(ino), whence == Whence::Hole);
        // The kernel has no unwritten stores in the holes between `offset` and this position.
        let mut flushed = offset;
        loop {
            let found = fs.seek(file, offset, wants_hole).await;
            let size = fs.may_be_stored_to(file).then(|| fs.size_of(file)).flatten();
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
            self.drop_pages(ino, (start, end)).await;
            flushed = end;
        }
    }

    async fn put(&self, ino: Ino, offset: u64, bytes: Bytes, how: WriteHow) -> Result<u64> {
        let (fs, ino) = (self.fs(), ino_in(ino));
        let written = if how.append {
            fs.append(ino, bytes).await
        } else if how.mapped {
            fs.write_mapped(ino, offset, bytes).await.map(|()| offset)
        } else {
            fs.write(ino, offset, bytes).await.map(|()| offset)
        };
        let at = written.map_err(error_out)?;
        if how.sync || self.synchronous {
            fs.fsync(ino).await.map_err(error_out)?;
        }
        Ok(at)
    }

    pub(super) fn invalidate_attributes(&self, ino: Ino) -> impl Future<Output = ()> + use<> {
        self.drop_pages(ino, (0, 0))
    }

    /// Has the kernel forget some pages of a file, and its attributes.
    fn drop_pages(&self, ino: Ino, (from, to): Range) -> impl Future<Output = ()> + use<> {
        let (fs, flights, sizes, notifier) =
            (self.fs(), self.flights.clone(), self.sizes.clone(), self.notifier.read().clone());
        async move {
            let Some(notifier) = notifier else { return };
            sizes
                .tell(&notifier, ino, &|| fs.size_of(ino_in(ino)), &flights.within(ino, ALL))
                .await;
            if let Err(stuck) = notifier.forget(ino, Stale::pages(from, to), PATIENCE).await {
                tracing::error!(%stuck, "a written page may be stale");
            }
        }
    }
}
