//! Read-around: if a file has had many small reads that missed, each further one starts to load its
//! whole region. [`RandomReads`](super::state::random_reads::RandomReads) decides when.

use std::ops::Range;

use blockstore::PAGE;

use crate::{
    cache::state::file_pages::bytes_of, error::Error, layout::geometry::InodeNo,
    prefetch::Prefetcher,
};

/// The most pages of a small read. The miss of a sequential reader is larger, by its read-ahead.
const MAX_SMALL_READ_PAGES: u64 = 16;

impl Prefetcher {
    /// Loads `pages` of `ino`, which an operation needs, and what is likely to be read next.
    pub(crate) async fn load_data_with_prefetch(
        &self,
        ino: InodeNo,
        pages: Range<u64>,
    ) -> Result<(), Error> {
        self.prefetch_small_files(ino);
        if !(1..=MAX_SMALL_READ_PAGES).contains(&(pages.end - pages.start)) {
            self.read_expected_run(ino, &bytes_of(pages.clone()));
            return self.loader.load_data(ino, pages).await;
        }
        self.read_around(ino, pages.start);
        let started = self.ctx.world.clock.now();
        self.loader.load_data(ino, pages).await?;
        let took = self.ctx.world.clock.now().since(started);
        self.ctx.state.lock().prefetch.random_reads.record_wait(ino, took);
        Ok(())
    }

    /// Loads what probably follows a miss of `bytes` in the background.
    fn read_expected_run(&self, ino: InodeNo, bytes: &Range<u64>) {
        let Some(this) = self.weak_self.upgrade().filter(|_| !bytes.is_empty()) else { return };
        let pages = {
            let cache = &mut self.ctx.state.lock().cache;
            let limit = self.ctx.read_ahead_limit(cache);
            let Some(cached) = cache.inode_mut(ino) else { return };
            let Some(ahead) = cached.data.cursors.begin_sequence(bytes, limit) else { return };
            let end = ahead.pages.end.min(cached.size.div_ceil(PAGE));
            cache.read_ahead_limit.record_stream(ino, ahead.stream, self.ctx.world.clock.now());
            ahead.pages.start..end
        };
        if !pages.is_empty() {
            // An error recurs for the read that needs the data.
            self.ctx.world.spawn("read-ahead", async move {
                let _ = this.loader.load_data(ino, pages).await;
            });
        }
    }

    /// Records a miss of `page`, and loads its region in the background if that is due.
    fn read_around(&self, ino: InodeNo, page: u64) {
        let Some(this) = self.weak_self.upgrade() else { return };
        let (capacity, now) = (self.ctx.cache_capacity(), self.ctx.world.clock.now());
        let region = {
            let state = &mut *self.ctx.state.lock();
            let Some(cached) = state.cache.inode(ino).filter(|it| it.is_missing(page)) else {
                return;
            };
            let (file, reads) = ((ino, cached.size), &mut state.prefetch.random_reads);
            let Some(region) = reads.record_miss(file, page, capacity, now) else { return };
            // Each cached page would split a request in two.
            state.cache.update_pages(ino, |pages| pages.runs.drop_consumed(region.clone()));
            region
        };
        self.ctx.world.spawn("read-around", async move {
            // An error recurs for the read that needs the data.
            let _ = this.loader.load_data(ino, region.clone()).await;
            let ended = this.ctx.world.clock.now();
            this.ctx.state.lock().prefetch.random_reads.end_region(&region, now, ended);
        });
    }
}
