//! Changes to cached file data. Each one keeps the cache's accounting and eviction clock in step.

use blockstore::PAGE;
use bytes::Bytes;

use crate::{
    cache::state::{
        Cache,
        evict::Key,
        file_pages::{Delta, FilePages, bytes_of, patch},
    },
    disk::ZEROS,
    layout::geometry::InodeNo,
};

impl Cache {
    /// Applies `update` to the pages of `ino`, if it is cached, and accounts for the result.
    pub(crate) fn update_pages(
        &mut self,
        ino: InodeNo,
        update: impl FnOnce(&mut FilePages) -> Delta,
    ) {
        if let Some(cached) = self.inodes.get_mut(&ino) {
            let delta = update(&mut cached.data);
            self.account(delta);
        }
    }

    pub(super) const fn account(&mut self, delta: Delta) {
        self.bytes = self.bytes.saturating_add_signed(delta.bytes);
        self.dirty_bytes = self.dirty_bytes.saturating_add_signed(delta.dirty);
    }

    /// Stores a dirty page. `sequence` identifies the write.
    pub(crate) fn put_dirty(&mut self, ino: InodeNo, page: u64, bytes: Bytes, sequence: u64) {
        let Some(cached) = self.inodes.get_mut(&ino) else { return };
        if cached.data.get(page).is_none() {
            self.clock.push(Key::Data(ino, page, sequence));
        }
        let delta = cached.data.put(page, bytes, Some(sequence), sequence);
        self.account(delta);
    }

    /// Stores a page that was read from the disk, unless the page is cached already.
    pub(crate) fn put_loaded(&mut self, ino: InodeNo, page: u64, bytes: Bytes) {
        let key = self.next_sequence();
        let Some(cached) = self.inodes.get_mut(&ino) else { return };
        if let Some(delta) = cached.data.put_loaded(page, bytes, key) {
            self.clock.push(Key::Data(ino, page, key));
            self.account(delta);
        }
    }

    /// Stores whole pages from `first` on as one stream buffer. Returns whether they were stored.
    pub(crate) fn put_buffer(&mut self, ino: InodeNo, first: u64, bytes: Bytes) -> bool {
        let key = self.next_sequence();
        let Some(cached) = self.inodes.get_mut(&ino) else { return false };
        let Some(delta) = cached.data.put_buffer(first, bytes, key) else { return false };
        self.clock.push(Key::Buffer(ino, first, key));
        self.account(delta);
        true
    }

    /// Copies `page` out of its stream buffer, if it is in one, so that it can be changed in part.
    pub(crate) fn copy_from_buffer(&mut self, ino: InodeNo, page: u64) {
        let buffers = self.inode(ino).map(|cached| cached.data.buffers());
        if let Some(bytes) = buffers.and_then(|buffers| buffers.get(bytes_of(page..page + 1))) {
            self.put_loaded(ino, page, Bytes::copy_from_slice(&bytes));
        }
    }

    /// Zeroes the bytes `from..to` of `page`, if the page is cached.
    pub(crate) fn zero_part(
        &mut self,
        ino: InodeNo,
        page: u64,
        from: usize,
        to: usize,
        sequence: u64,
    ) {
        let found = self.inode(ino).and_then(|cached| cached.data.get(page));
        let Some(bytes) = found.map(|page| page.bytes.clone()) else { return };
        let to = to.min(bytes.len());
        if from < to {
            self.put_dirty(ino, page, patch(&bytes, from, &ZEROS[..to - from]), sequence);
        }
    }

    /// The file's partial last page, if it must be loaded for [`Cache::dirty_last_page`].
    pub(crate) fn missing_last_page(&self, ino: InodeNo) -> Option<u64> {
        let cached = self.inode(ino)?;
        let page = cached.size / PAGE;
        let may_be_stale = cached.size % PAGE > 0 && cached.stale_past_eof;
        (may_be_stale && cached.data.get(page).is_none() && cached.on_disk(page)).then_some(page)
    }

    /// Prepares a file to grow. If the disk may hold stale bytes after the end in the partial last
    /// page, the page becomes dirty, so that write-back overwrites them with zeros.
    pub(crate) fn dirty_last_page(&mut self, ino: InodeNo) {
        let sequence = self.next_sequence();
        let Some(cached) = self.inode(ino) else { return };
        let page = cached.size / PAGE;
        if cached.size % PAGE == 0 || !cached.stale_past_eof {
            return;
        }
        let Some(bytes) = cached.data.get(page).map(|page| page.bytes.clone()) else { return };
        self.put_dirty(ino, page, bytes, sequence);
    }
}
