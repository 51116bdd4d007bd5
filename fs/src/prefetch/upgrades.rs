//! Upgrades locks in batches for walks such as `chmod -R` and `cp -al`. Their lookups have taken the
//! shared locks, and their changes then arrive by inode number, without a directory.

use std::sync::Arc;

use futures_util::future::join_all;
use lockservice::{Mode, Name, Span};
use world::Time;

use crate::{
    cache::state::entry::CachedInode,
    error::Error,
    layout::{geometry::InodeNo, inode::FileType, span::covering_spans},
    prefetch::{Gaps, Prefetcher, locks_of, may_prefetch_locks, state::MAX_PREFETCH_INODES},
    timing::RELEASE_BARRIER_AFTER,
};

/// The clerk compares each new revocation with all that are running.
const MAX_CONCURRENT_DOWNGRADES: usize = 128;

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

    /// Takes the exclusive locks of a batch from [`Self::files_to_upgrade`].
    pub(crate) async fn upgrade_together(&self, inos: &[InodeNo]) -> Result<(), Error> {
        self.request_free_locks(inos, Mode::Exclusive).await?;
        self.request_contended_locks(inos, Mode::Exclusive, 1, Gaps::Leave).await;
        self.ctx.state.lock().prefetch.upgrades.on_batch(inos, self.ctx.world.clock.now());
        Ok(())
    }

    /// Keeps only shared the exclusive locks that came with others and are unused, and those of taken
    /// directories, for as long as the mount is idle. A silent session can forfeit a shared lock, and the
    /// caches stay valid.
    pub(crate) async fn downgrade_extra_locks(&self) {
        let last_change = self.ctx.state.lock().last_change;
        self.add_taken_directories(last_change);
        let next = || {
            let mut state = self.ctx.state.lock();
            let limit =
                if state.last_change == last_change { MAX_CONCURRENT_DOWNGRADES } else { 0 };
            Some(state.prefetch.upgrades.take_extra(limit)).filter(|ranges| !ranges.is_empty())
        };
        while let Some(ranges) = next() {
            let spans = ranges.iter().flat_map(|range| {
                let span =
                    |first: Name| Span::new(first, Name(first.0 + range.end.0 - range.start.0));
                [range.start.lock(), range.start.open_lock()].map(span)
            });
            // After an error the locks merely stay.
            join_all(spans.flatten().map(|span| self.ctx.locks.downgrade(span))).await;
        }
    }

    fn add_taken_directories(&self, last_change: Time) {
        let now = self.ctx.world.clock.now();
        let state = &mut *self.ctx.state.lock();
        let is_long_idle = now.since(last_change) >= RELEASE_BARRIER_AFTER;
        let mut inos = state.prefetch.taken_directories.take(is_long_idle, now);
        // Only a session that outlasts its lease gains from the checkpoint.
        if self.ctx.outage.timeout().is_some() && self.ctx.config.saves_when_idle {
            let is_directory = |it: &CachedInode| it.inode.file_type() == Some(FileType::Directory);
            inos.retain(|ino| state.cache.inode(*ino).is_none_or(is_directory));
            state.prefetch.upgrades.add_extra(&inos);
        }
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
