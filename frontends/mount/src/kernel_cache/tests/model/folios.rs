//! How the model fills, maps, writes back, zeroes and drops folios.

use fuse::{FileSystem as _, Process, WriteOptions, page_size};

use super::{Cache, Model, Stalls, pause};
use crate::kernel_cache::range::FileRange;

impl Model {
    async fn wait_until(&self, condition: impl Fn(&Cache) -> bool) {
        while !self.step(|it| condition(it)) {
            self.unlocked.notified().await;
        }
    }

    pub(super) async fn wait_for_folio(&self, start: u64) {
        self.wait_until(|it| !it.locked.contains(&start)).await;
    }

    pub(super) async fn wait_for_write_back(&self, start: u64) {
        self.wait_until(|it| !it.under_write_back.contains(&start)).await;
    }

    pub(super) async fn lock(&self, start: u64) {
        self.wait_for_folio(start).await;
        self.step(|it| it.locked.insert(start));
    }

    /// Locks a folio, and waits for the end of its write-back.
    async fn lock_idle(&self, start: u64) {
        self.lock(start).await;
        self.wait_for_write_back(start).await;
    }

    pub(super) fn unlock(&self, start: u64) {
        self.step(|it| it.locked.remove(&start));
        self.unlocked.notify_waiters();
    }

    /// Takes the first folio that overlaps `rest` out of that range.
    fn next_folio(&self, rest: &mut FileRange) -> Option<u64> {
        let wanted = *rest;
        let size = self.folio_bytes();
        let is_due = |at: &u64| !wanted.is_empty() && wanted.overlaps(FileRange::at(*at, size));
        let next =
            self.step(|it| it.folios.keys().chain(&it.locked).copied().filter(is_due).min())?;
        *rest = FileRange::new((next + size).min(wanted.end()), wanted.end());
        Some(next)
    }

    /// Drops the folios in order. Waits for each that is locked, and for the WRITE of each dirty one.
    pub(super) async fn drop_pages(&self, mut range: FileRange) {
        while let Some(start) = self.next_folio(&mut range) {
            self.lock_idle(start).await;
            if let Some(bytes) = self.begin_write_back(start) {
                self.send_write_back(start, bytes).await;
            }
            self.step(|it| it.folios.remove(&start));
            self.unlock(start);
        }
    }

    /// Discards the folios within `range`, and zeroes its part of the others.
    pub(super) async fn zero(&self, range: FileRange) {
        let mut rest = range;
        let size = self.folio_bytes();
        while let Some(start) = self.next_folio(&mut rest) {
            self.lock_idle(start).await;
            let index = |at: u64| at.saturating_sub(start).min(size) as usize;
            self.step(|it| {
                if range.covers(FileRange::at(start, size)) {
                    it.folios.remove(&start);
                    it.dirty.remove(&start);
                } else if let Some(folio) = it.folios.get_mut(&start) {
                    folio[index(range.start())..index(range.end())].fill(0);
                }
            });
            self.unlock(start);
        }
    }

    /// If the folio is dirty, zeroes its bytes beyond the size, and returns the others.
    fn begin_write_back(&self, start: u64) -> Option<Vec<u8>> {
        self.step(|it| {
            it.dirty.take(&start)?;
            let bytes = it.visible(start, &it.folios[&start]).to_vec();
            it.folios.get_mut(&start)?[bytes.len()..].fill(0);
            (!bytes.is_empty() && it.under_write_back.insert(start)).then_some(bytes)
        })
    }

    async fn send_write_back(&self, start: u64, bytes: Vec<u8>) {
        let options = WriteOptions { mapped: true, ..WriteOptions::default() };
        let handle = self.step(|it| it.mapped_handle);
        self.mount
            .write(self.ino, handle, start, bytes.into(), options, Process::UNKNOWN)
            .await
            .unwrap();
        self.step(|it| it.under_write_back.remove(&start));
        self.unlocked.notify_waiters();
    }

    /// Writes the dirty folios back, and keeps them.
    pub(in super::super) async fn msync(&self) {
        let mut rest = FileRange::ALL;
        while let Some(start) = self.next_folio(&mut rest) {
            self.lock_idle(start).await;
            let bytes = self.begin_write_back(start);
            self.unlock(start);
            if let Some(bytes) = bytes {
                self.send_write_back(start, bytes).await;
            }
        }
    }

    /// Reads a byte through a mapping. A page fault sends no GETATTR. `None` stands for SIGBUS.
    pub(in super::super) async fn load(&self, at: u64, stalls: Stalls) -> Option<u8> {
        let (size, handle) = self.step(|it| (it.size, it.mapped_handle));
        if at - at % page_size() >= size {
            return None;
        }
        let index = at % self.folio_bytes();
        Some(self.folio(handle, at - index, stalls).await[index as usize])
    }

    /// Stores a byte through a mapping, which dirties its whole folio. `None` stands for SIGBUS.
    pub(in super::super) async fn store(&self, at: u64, value: u8, stalls: Stalls) -> Option<()> {
        let index = at % self.folio_bytes();
        let start = at - index;
        loop {
            self.load(at, stalls).await?;
            self.lock_idle(start).await;
            let stored = self.step(|it| {
                it.folios.get_mut(&start)?[index as usize] = value;
                Some(it.dirty.insert(start))
            });
            self.unlock(start);
            if stored.is_some() {
                return Some(());
            }
        }
    }

    /// Reads the whole file through the page cache, and returns the number of bytes.
    pub(in super::super) async fn read(&self, handle: u64, stalls: Stalls) -> u64 {
        if self.step(|it| it.valid_until) <= self.now() {
            self.fetch(Some(handle), Process::UNKNOWN, stalls).await;
        }
        let mut offset = 0;
        while offset % self.folio_bytes() == 0 && offset < self.step(|it| it.size) {
            let folio = self.folio(handle, offset, stalls).await;
            pause(stalls.with_page).await;
            let copied = self.step(|it| it.visible(offset, &folio));
            self.step(|it| it.has_exposed_zeros |= copied.contains(&0));
            offset += copied.len() as u64;
        }
        offset
    }

    /// A program waits for this READ, so it must not fail.
    async fn folio(&self, handle: u64, start: u64, stalls: Stalls) -> Vec<u8> {
        self.wait_for_folio(start).await;
        if let Some(folio) = self.step(|it| it.folios.get(&start).cloned()) {
            return folio;
        }
        self.lock(start).await;
        let version = self.step(|it| it.version);
        let size = self.folio_bytes();
        pause(stalls.before_fill).await;
        let read =
            self.mount.read_into_cache(self.ino, handle, start, size as u32, Process::UNKNOWN);
        let mut folio = read.await.unwrap().concat();
        self.step(|it| {
            let end = start + folio.len() as u64;
            if end < it.size.min(start + size) && it.version == version && !it.is_size_unstable {
                it.version += 1;
                it.size = end;
            }
            folio.resize(size as usize, 0);
            it.folios.insert(start, folio.clone());
        });
        self.unlock(start);
        folio
    }
}
