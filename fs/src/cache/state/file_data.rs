//! Changes to cached file data. Each one keeps the cache's accounting and eviction clock in step.

use blockstore::PAGE;
use bytes::Bytes;

use crate::{
    cache::state::{
        Cache,
        evict::Key,
        file_pages::FilePages,
        runs::{BufferKey, Change, Runs},
    },
    layout::geometry::InodeNo,
};

impl Cache {
    /// Applies `update` to the pages of `ino`, if it is cached, and accounts for the result.
    pub(crate) fn update_pages(&mut self, ino: InodeNo, update: impl FnOnce(&mut FilePages)) {
        self.change_pages(ino, |pages, _| update(pages));
    }

    /// As [`Cache::update_pages`], for a change that may make pages dirty.
    pub(crate) fn change_runs(
        &mut self,
        ino: InodeNo,
        apply: impl FnOnce(&mut Runs, &mut Change<'_>),
    ) {
        self.change_pages(ino, |pages, change| apply(&mut pages.runs, change));
    }

    fn change_pages(&mut self, ino: InodeNo, apply: impl FnOnce(&mut FilePages, &mut Change<'_>)) {
        let sequence = self.next_sequence();
        let Some(cached) = self.inodes.get_mut(&ino) else { return };
        let new_key = &mut || {
            self.sequence += 1;
            self.clock.push(Key::Data(ino, BufferKey(self.sequence)));
            BufferKey(self.sequence)
        };
        self.bytes -= cached.data.bytes();
        self.dirty_bytes -= cached.data.dirty_bytes();
        apply(&mut cached.data, &mut Change { sequence, new_key });
        self.bytes += cached.data.bytes();
        self.dirty_bytes += cached.data.dirty_bytes();
    }

    /// Stores the first `length` bytes of `buffer`, which was read from the disk at page `first`. Pages
    /// that are cached already stay as they are.
    pub(crate) fn put_loaded(&mut self, ino: InodeNo, first: u64, mut buffer: Bytes, length: u64) {
        let size = buffer.len();
        buffer.truncate(size.min(length as usize));
        self.change_runs(ino, |runs, change| {
            runs.put_loaded(first, &buffer, size, (change.new_key)());
        });
    }

    /// The file's partial last page, if it must be loaded for [`Cache::dirty_last_page`].
    pub(crate) fn missing_last_page(&self, ino: InodeNo) -> Option<u64> {
        let cached = self.inode(ino)?;
        let page = cached.size / PAGE;
        let may_be_stale = cached.size % PAGE > 0 && cached.stale_past_eof;
        (may_be_stale && !cached.data.runs.has(page) && cached.on_disk(page)).then_some(page)
    }

    /// Prepares a file to grow. If the disk may hold stale bytes after the end in the partial last
    /// page, the page becomes dirty, so that write-back overwrites them with zeros.
    pub(crate) fn dirty_last_page(&mut self, ino: InodeNo) {
        let Some(cached) = self.inode(ino) else { return };
        let page = cached.size / PAGE;
        if cached.size % PAGE > 0 && cached.stale_past_eof {
            self.change_runs(ino, |runs, change| runs.mark_dirty(page, change));
        }
    }
}
