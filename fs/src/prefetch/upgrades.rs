//! Upgrades locks in batches for walks such as `chmod -R` and `cp -al`. Their lookups have taken the
//! shared locks, and their changes then arrive by inode number, without a directory.

use lockservice::{Mode, Name};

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
        state.prefetch.upgrades.on_batch(&batch, self.ctx.world.clock.now());
        batch.push(ino);
        Some(batch)
    }

    /// Takes the exclusive locks of `inos`, and of no inode between them.
    pub(crate) async fn upgrade_together(&self, inos: &[InodeNo]) -> Result<(), Error> {
        self.request_free_locks(inos, Mode::Exclusive).await?;
        let mut missing = locks_of(inos);
        self.retain_missing(&mut missing, Mode::Exclusive);
        self.request_spans(covering_spans(&missing, 1), Mode::Exclusive).await;
        self.ctx.state.lock().prefetch.upgrades.on_batch(inos, self.ctx.world.clock.now());
        Ok(())
    }
}
