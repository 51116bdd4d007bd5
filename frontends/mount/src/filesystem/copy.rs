//! Serves `copy_file_range` without passing the data through the kernel, and keeps holes.
//!
//! Each step reads or writes one file, so the locks of both are never held together. The kernel has
//! written back the mapped pages of both ranges, and drops the target's pages after the reply.

use std::{sync::Arc, task::Poll};

use fs::{Allocate, Fs};
use fuse::{CopyRange, Errno, Ino, Result, WriteOptions};

use super::MountedFs;
use crate::{
    convert::{error_out, ino_in},
    descriptors::NOT_SYNCHRONOUS,
    kernel_cache::range::FileRange,
};

/// The bytes of one step.
const STEP_BYTES: u64 = 1 << 20;
/// A call returns after this much data, because no handled signal interrupts it.
const MAX_DATA_BYTES: u64 = 64 << 20;
const SET_ID_BITS: u32 = 0o6000;

/// Returns the number of bytes copied. After a failed step that is less than the request, and the
/// next call reports the error.
pub(super) async fn copy_range(mount: &MountedFs, request: CopyRange) -> Result<u32> {
    let (target, handle) = request.target;
    // The kernel then copies with WRITEs, which say whether to sync.
    if mount.synchronous || handle & NOT_SYNCHRONOUS == 0 {
        return Err(Errno::OPNOTSUPP);
    }
    let mut copy = Copier { mount, request, done: 0, data_bytes: 0 };
    let available =
        copy.attributes(request.source).await?.size.saturating_sub(request.source_offset);
    let length = available.min(request.length.into());
    if length == 0 {
        return Ok(0);
    }
    copy.remove_set_id().await?;
    mount.pages.note_write(target, WriteOptions::default());
    let result = copy.run(length).await;
    if copy.done == 0 {
        return result.map(|()| 0);
    }
    let written = FileRange::at(request.target_offset, copy.done);
    if mount.kernel.abilities().has_large_folios {
        // The kernel zeroes the copied part of a large folio, and keeps the folio if it cannot split it.
        mount.pages.invalidate_pages(target, written).await;
    }
    mount.pages.announce_write(target, written, false).await;
    Ok(copy.done as u32)
}

struct Copier<'a> {
    mount: &'a MountedFs,
    request: CopyRange,
    /// The bytes that are copied, holes included.
    done: u64,
    data_bytes: u64,
}

impl Copier<'_> {
    async fn run(&mut self, length: u64) -> Result<()> {
        let (source, start) = (self.request.source, self.request.source_offset);
        let within = |at: u64| at.saturating_sub(start).min(length);
        while self.done < length && self.data_bytes < MAX_DATA_BYTES {
            let data = self.seek(source.0, start + self.done, false).await?;
            let hole_end = match data {
                Some(data) => within(data),
                None => within(self.attributes(source).await?.size),
            };
            if hole_end > self.done {
                // Data may have been appended after the seek.
                if data.is_some() || self.seek(source.0, start + self.done, false).await?.is_none()
                {
                    self.copy_hole(hole_end - self.done).await?;
                }
                continue;
            }
            let Some(hole) = self.seek(source.0, start + self.done, true).await? else { break };
            while self.done < within(hole) && self.data_bytes < MAX_DATA_BYTES {
                if !self.copy_data(STEP_BYTES.min(within(hole) - self.done)).await? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns `false` at the end of the source.
    async fn copy_data(&mut self, length: u64) -> Result<bool> {
        let CopyRange { source, source_offset, target, target_offset, .. } = self.request;
        let from = source_offset + self.done;
        let mut pieces = self.mount.sessions.read(source.into(), from, length).await?;
        self.mount.fs().drop_behind(ino_in(source.0), from, length);
        let bytes = match pieces.len() {
            0 => return Ok(false),
            1 => pieces.remove(0),
            _ => world::buffer::concatenate(&pieces),
        };
        let (copied, options) = (bytes.len() as u64, WriteOptions::default());
        self.mount.write_to_fs(target.into(), target_offset + self.done, bytes, options).await?;
        self.done += copied;
        self.data_bytes += copied;
        if self.data_bytes % STEP_BYTES < copied {
            yield_now().await;
        }
        Ok(true)
    }

    async fn copy_hole(&mut self, length: u64) -> Result<()> {
        let (target, from) = (self.request.target, self.request.target_offset + self.done);
        let (mount, end) = (self.mount, from.saturating_add(length));
        let allocate = |offset: u64, length: u64, mode: Allocate| async move {
            let allocate = |fs: Arc<Fs>| async move {
                mount.sessions.check_descriptor(target.0, target.1)?;
                fs.allocate_as(ino_in(target.0), offset, length, mode, true, &[]).await
            };
            mount.sessions.retry(&[target.0], allocate).await.map_err(error_out)
        };
        // This reserves nothing, but extends the file. A quota refuses it before any data is lost.
        allocate(end - 1, 1, Allocate::Reserve { keep_size: false }).await?;
        if self.seek(target.0, from, false).await?.is_some_and(|data| data < end) {
            allocate(from, length, Allocate::Punch).await?;
        }
        self.done += length;
        Ok(())
    }

    /// Does what a write does to the setuid and setgid bits.
    async fn remove_set_id(&self) -> Result<()> {
        let CopyRange { target: file @ (ino, _), process, .. } = self.request;
        let has_bits = self.attributes(file).await?.mode & SET_ID_BITS != 0;
        if has_bits && !process.can_keep_set_id() {
            self.mount.remove_set_id(ino, process).await?;
        }
        Ok(())
    }

    async fn attributes(&self, (ino, handle): (Ino, u64)) -> Result<fs::Attributes> {
        let get = |fs: Arc<Fs>| async move {
            self.mount.sessions.check_descriptor(ino, handle)?;
            fs.getattr_for_read(ino_in(ino)).await
        };
        Ok(self.mount.sessions.retry(&[ino], get).await.map_err(error_out)?.attributes)
    }

    /// The first data or hole from `offset` on. `None` if the file ends before it.
    async fn seek(&self, ino: Ino, offset: u64, hole: bool) -> Result<Option<u64>> {
        let seek = |fs: Arc<Fs>| async move { fs.seek(ino_in(ino), offset, hole).await };
        match self.mount.sessions.retry(&[ino], seek).await {
            Err(fs::Error::NoSuchPlace) => Ok(None),
            found => found.map(Some).map_err(error_out),
        }
    }
}

/// Ends the current poll, which invalidations and the other requests of its thread wait for.
async fn yield_now() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
