//! Sizes the batches of exclusive locks for a walk that changes files by their inode numbers.
//!
//! Such a walk visits neighbouring files in any order, so a batch is not used up before the next miss.
//! Instead, each lock that the walk uses earns credit for some more.

use std::{collections::BTreeMap, ops::Range};

use world::Time;

use super::{IDLE_TIMEOUT, MAX_PREFETCH_INODES};
use crate::layout::geometry::InodeNo;

/// The locks that a walk may take for each one that it has used.
const CREDIT_PER_USE: usize = 16;
/// The files that are changed before the first batch. A rename or a link is no walk.
const MIN_USES: usize = 3;
/// The most locks that are remembered.
const MAX_TRACKED: usize = 4 * MAX_PREFETCH_INODES;

/// The current walk.
#[derive(Default)]
pub(crate) struct Upgrades {
    /// The locks that it has taken, each with whether it has used that lock.
    taken: BTreeMap<InodeNo, bool>,
    uses: usize,
    credit: usize,
    last_use: Time,
}

impl Upgrades {
    /// Records that the walk lacks the exclusive lock of `ino`. Returns how many more it may take.
    pub(crate) fn on_miss(&mut self, ino: InodeNo, now: Time) -> usize {
        if now.since(self.last_use) >= IDLE_TIMEOUT {
            *self = Self::default();
        }
        let allowed = if self.uses < MIN_USES { 0 } else { self.credit };
        if self.taken.insert(ino, true) == Some(true) {
            return 0;
        }
        self.earn(now);
        allowed
    }

    pub(crate) fn on_batch(&mut self, inos: &[InodeNo]) {
        self.credit = self.credit.saturating_sub(inos.len());
        while self.taken.len() + inos.len() > MAX_TRACKED {
            self.taken.pop_first();
        }
        self.taken.extend(inos.iter().map(|ino| (*ino, false)));
    }

    /// Records a use of the exclusive lock of `ino`.
    pub(crate) fn on_use(&mut self, ino: InodeNo, now: impl FnOnce() -> Time) {
        if self.taken.get_mut(&ino).is_some_and(|is_used| !std::mem::replace(is_used, true)) {
            self.earn(now());
        }
    }

    /// Ends the walk if another mount wants one of its locks.
    pub(crate) fn on_revocation(&mut self, inodes: Range<InodeNo>) {
        if self.taken.range(inodes).next().is_some() {
            *self = Self::default();
        }
    }

    fn earn(&mut self, now: Time) {
        self.uses += 1;
        self.credit = (self.credit + CREDIT_PER_USE).min(MAX_PREFETCH_INODES);
        self.last_use = now;
    }
}
