//! Upgrades locks in batches for walks such as `chmod -R` and `cp -al`. Their lookups have taken the
//! shared locks, and their changes then arrive by inode number, without a directory.
//!
//! Also gives up the exclusive locks that a batch of any kind has taken in vain.

use std::sync::Arc;

use futures_util::future::join_all;
use lockservice::{Mode, Name, Span};

use crate::{
    error::Error,
    layout::{geometry::InodeNo, span::covering_spans},
    prefetch::{Prefetcher, locks_of, may_prefetch_locks, state::MAX_PREFETCH_INODES},
};

impl Prefetcher {
    /// The exclusive lock `name` is missing. Returns the inodes to upgrade together with it, if any.
    ///
    /// Those are neighbours whose shared locks this mount holds, so no other mount is changing them.
    /// The root is left out, because every path on every mount needs its lock. So are open files, because
    /// giving up an unused lock empties the file's caches.
    pub(crate) fn files_to_upgrade(&self, name: Name) -> Option<Vec<InodeNo>> {
        let is_shared = |ino: &InodeNo| {
            self.ctx.locks.held(ino.lock(), Mode::Shared).is_some_and(|it| it.mode == Mode::Shared)
        };
        let ino = InodeNo::of_lock(name).filter(|ino| may_prefetch_locks() && is_shared(ino))?;
        let mut state = self.ctx.state.lock();
        let count = state.prefetch.upgrades.on_miss(ino, self.ctx.world.clock.now());
        let indices = (1..=MAX_PREFETCH_INODES as u32).flat_map(|distance| {
            [ino.index().checked_add(distance), ino.index().checked_sub(distance)]
        });
        let neighbours = indices.filter_map(|index| InodeNo::new(ino.segment(), index?));
        let is_candidate = |other: &InodeNo| {
            state.cache.has_inode_in_any_form(*other)
                && *other != InodeNo::ROOT
                && !state.open_files.is_open(*other)
                && is_shared(other)
        };
        let mut batch: Vec<InodeNo> = neighbours.filter(is_candidate).take(count).collect();
        if batch.is_empty() {
            return None;
        }
        state.prefetch.upgrades.spend(batch.len());
        batch.push(ino);
        Some(batch)
    }

    /// Takes the exclusive locks of `inos`, and of no inode between them.
    pub(crate) async fn upgrade_together(&self, inos: &[InodeNo]) -> Result<(), Error> {
        self.request_free_locks(inos, Mode::Exclusive).await?;
        let mut missing = locks_of(inos);
        self.retain_missing(&mut missing, Mode::Exclusive);
        self.request_spans(covering_spans(&missing, 1), Mode::Exclusive).await;
        Ok(())
    }

    /// Runs `requests`, which ask for `spans` in `mode`. The exclusive locks that they add count as
    /// unused, except those of open files.
    pub(super) async fn run_batch<T>(
        &self,
        spans: &[Span],
        mode: Mode,
        requests: impl Future<Output = T>,
    ) -> T {
        if mode == Mode::Shared {
            return requests.await;
        }
        let names = spans.iter().flat_map(|span| span.start().0..span.end().0).map(Name);
        let missing = names.filter(|name| self.ctx.locks.held(*name, mode).is_none());
        let mut added: Vec<InodeNo> = missing.filter_map(InodeNo::of_lock).collect();
        let mut record = || {
            let mut state = self.ctx.state.lock();
            added.retain(|ino| !state.open_files.is_open(*ino));
            state.prefetch.upgrades.on_batch(&added, self.ctx.world.clock.now());
        };
        // The caller may stop waiting, and a slow batch may outlast its first record.
        record();
        let result = requests.await;
        record();
        result
    }

    /// Gives up the locks that a finished walk has not used. If this mount fell silent, readers of those
    /// files would have to wait for the end of its session.
    pub(crate) fn release_unused_upgrades(&self) {
        let now = self.ctx.world.clock.now();
        let unused = self.ctx.state.lock().prefetch.upgrades.take_unused(now);
        let mut names = locks_of(&unused);
        names.retain(|name| self.ctx.locks.held(*name, Mode::Exclusive).is_some());
        if names.is_empty() {
            return;
        }
        let locks = Arc::clone(&self.ctx.locks);
        self.ctx.world.spawn("release unused upgrades", async move {
            // After an error the locks merely stay.
            join_all(covering_spans(&names, 1).into_iter().map(|span| locks.give_up(span))).await;
        });
    }
}
