//! Limits the batches of exclusive locks for a walk that changes files, and finds the locks that the
//! walk has not used.
//!
//! Such a walk visits neighbouring files in any order, so a batch is not used up before the next miss.
//! Instead, each lock that the walk uses earns credit for some more.

use std::{collections::BTreeSet, ops::Range};

use rangemap::RangeSet;
use world::Time;

use super::{IDLE_TIMEOUT, MAX_PREFETCH_INODES};
use crate::layout::geometry::InodeNo;

/// The locks that a walk may take for each one that it has used.
const CREDIT_PER_USE: usize = 16;
/// The files that are changed before the first batch. A rename or a link is no walk.
const MIN_USES: usize = 3;
/// The most used locks that are remembered, and the most unused locks that are kept.
const MAX_TRACKED: usize = 4 * MAX_PREFETCH_INODES;

/// The current walk.
#[derive(Default)]
pub(crate) struct Upgrades {
    used: BTreeSet<InodeNo>,
    /// The locks from batches that nothing has used yet, also those of earlier walks.
    unused: BTreeSet<InodeNo>,
    /// The exclusive locks that merely came with others, and that nothing has used yet.
    extra: RangeSet<InodeNo>,
    uses: usize,
    credit: usize,
    last_use: Time,
}

impl Upgrades {
    /// Records that the walk lacks the exclusive lock of `ino`. Returns how many more it may take.
    pub(crate) fn on_miss(&mut self, ino: InodeNo, now: Time) -> usize {
        if self.is_idle(now) {
            self.end_walk();
        }
        if self.used.contains(&ino) {
            return 0;
        }
        let allowed = if self.uses < MIN_USES { 0 } else { self.credit };
        self.unused.remove(&ino);
        self.earn(ino, now);
        allowed
    }

    pub(crate) fn spend(&mut self, locks: usize) {
        self.credit = self.credit.saturating_sub(locks);
    }

    /// Records the start or the end of a batch. The time that the batch took is no pause of the walk.
    pub(crate) fn on_batch(&mut self, inos: &[InodeNo], now: Time) {
        self.unused.extend(inos.iter().filter(|ino| !self.used.contains(ino)));
        self.last_use = now;
    }

    /// Records a use of the exclusive lock of `ino`.
    pub(crate) fn on_use(&mut self, ino: InodeNo, now: impl FnOnce() -> Time) {
        if self.unused.remove(&ino) {
            self.earn(ino, now());
        }
        if self.extra.contains(&ino) {
            self.extra.remove(ino..InodeNo(ino.0 + 1));
        }
    }

    /// Records exclusive locks that the mount gets without needing them. `inos` must be sorted.
    pub(crate) fn add_extra(&mut self, inos: &[InodeNo]) {
        for run in inos.chunk_by(|ino, next| ino.0 + 1 == next.0) {
            self.extra.insert(run[0]..InodeNo(run[0].0 + run.len() as u64));
        }
    }

    /// Takes up to `limit` ranges of the locks of [`Self::add_extra`] that are still unused.
    pub(crate) fn take_extra(&mut self, limit: usize) -> Vec<Range<InodeNo>> {
        let taken: Vec<_> = self.extra.iter().take(limit).cloned().collect();
        taken.iter().for_each(|range| self.extra.remove(range.clone()));
        taken
    }

    /// Ends the walk if another mount wants one of its locks.
    pub(crate) fn on_revocation(&mut self, inodes: Range<InodeNo>) {
        if self.used.range(inodes.clone()).chain(self.unused.range(inodes.clone())).next().is_some()
        {
            self.unused.retain(|ino| !inodes.contains(ino));
            self.end_walk();
        }
    }

    /// The unused locks, once the walk has paused or has too many of them.
    pub(crate) fn take_unused(&mut self, now: Time) -> Vec<InodeNo> {
        let is_due = self.is_idle(now) || self.unused.len() > MAX_TRACKED;
        if is_due { std::mem::take(&mut self.unused).into_iter().collect() } else { Vec::new() }
    }

    fn is_idle(&self, now: Time) -> bool {
        now.since(self.last_use) >= IDLE_TIMEOUT
    }

    fn end_walk(&mut self) {
        self.used.clear();
        self.uses = 0;
        self.credit = 0;
    }

    fn earn(&mut self, ino: InodeNo, now: Time) {
        if self.used.len() == MAX_TRACKED {
            self.used.pop_first();
        }
        self.used.insert(ino);
        self.uses += 1;
        self.credit = (self.credit + CREDIT_PER_USE).min(MAX_PREFETCH_INODES);
        self.last_use = now;
    }
}
