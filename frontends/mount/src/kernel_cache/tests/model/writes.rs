//! The calls of the model that write to the file or extend it.

use fuse::{Allocate, FileSystem as _, SetAttributes, WriteOptions};

use super::{Model, Stalls, data, pause, process};
use crate::kernel_cache::{
    in_flight::{IoGuard, IoKind},
    range::FileRange,
};

impl Model {
    fn raise_size(&self, end: u64) {
        self.step(|it| {
            it.expire();
            it.size = it.size.max(end);
            it.is_size_unstable = false;
        });
    }

    /// Zeroes the cached bytes from the present size to `end`.
    async fn zero_up_to(&self, end: u64) {
        self.zero(FileRange::new(self.step(|it| it.size).min(end), end)).await;
    }

    /// A direct append. It raises the size to the end that the kernel had assumed.
    pub(in super::super) async fn append(&self, handle: u64, length: u64, stalls: Stalls) {
        let range = FileRange::at(self.step(|it| it.size), length);
        let dropped = if self.step(|it| it.writes_drop_pages) { range } else { FileRange::EMPTY };
        self.drop_pages(dropped).await;
        pause(stalls.before_request).await;
        let options = WriteOptions { append: true, ..WriteOptions::default() };
        self.mount
            .write(self.ino, handle, range.start(), data(length), options, fuse::Process::UNKNOWN)
            .await
            .unwrap();
        pause(stalls.after_reply).await;
        self.drop_pages(dropped).await;
        self.raise_size(range.end());
    }

    /// A direct write within the size.
    pub(in super::super) async fn overwrite(
        &self,
        handle: u64,
        at: u64,
        bytes: &[u8],
        stalls: Stalls,
    ) {
        self.drop_pages(FileRange::at(at, bytes.len() as u64)).await;
        pause(stalls.before_request).await;
        let options = WriteOptions::default();
        self.mount
            .write(self.ino, handle, at, bytes.to_vec().into(), options, fuse::Process::UNKNOWN)
            .await
            .unwrap();
    }

    /// A buffered write within one folio. It keeps a folio locked that is not up to date.
    pub(in super::super) async fn write(&self, offset: u64, bytes: &[u8], stalls: Stalls) {
        let _lock = self.lock_inode().await;
        let index = offset % self.folio_bytes();
        let end = offset + bytes.len() as u64;
        let start = offset - index;
        self.zero_up_to(offset).await;
        self.step(|it| it.is_size_unstable = it.size < end);
        self.lock(start).await;
        let copy =
            |folio: &mut Vec<u8>| folio[index as usize..][..bytes.len()].copy_from_slice(bytes);
        let is_up_to_date = self.step(|it| it.folios.get_mut(&start).map(copy)).is_some();
        if is_up_to_date {
            self.unlock(start);
        }
        self.wait_for_write_back(start).await;
        pause(stalls.before_request).await;
        let handle = self.step(|it| it.mapped_handle);
        let options = WriteOptions::default();
        self.mount
            .write(self.ino, handle, offset, bytes.to_vec().into(), options, fuse::Process::UNKNOWN)
            .await
            .unwrap();
        pause(stalls.after_reply).await;
        if !is_up_to_date {
            self.unlock(start);
        }
        self.raise_size(end);
    }

    /// Leaves a write of one byte pending, with its folio locked.
    pub(in super::super) async fn hold_write(&self, offset: u64) -> IoGuard {
        self.lock(offset - offset % self.folio_bytes()).await;
        self.mount.pages.in_flight.begin(self.now(), self.ino, offset, 1, IoKind::SmallWrite)
    }

    /// An `fallocate` up to `end`.
    pub(in super::super) async fn allocate(&self, end: u64) {
        let _lock = self.lock_inode().await;
        self.step(|it| it.is_size_unstable = true);
        let mode = Allocate::Reserve { keep_size: false };
        self.mount.allocate(self.ino, 0, end, mode, fuse::Process::UNKNOWN).await.unwrap();
        self.zero_up_to(end).await;
        self.raise_size(end);
    }

    /// An `ftruncate` to a larger size.
    pub(in super::super) async fn extend(&self, size: u64) {
        let _lock = self.lock_inode().await;
        self.step(|it| it.is_size_unstable = true);
        let set = SetAttributes { size: Some(size), ..SetAttributes::default() };
        self.mount.setattr(self.ino, process(0), set, false).await.unwrap();
        let old = self.step(|it| it.size);
        self.raise_size(size);
        if old < size {
            self.zero(FileRange::new(old, size)).await;
            self.drop_pages(FileRange::ALL).await;
        }
    }
}
