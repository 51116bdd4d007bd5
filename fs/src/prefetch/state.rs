//! Detects sequences of cache and lock misses, and sizes the prefetch batches for them.

mod debt;
pub(crate) mod random_reads;
mod taken_directories;
mod upgrades;

use std::{collections::BTreeSet, time::Duration};

use lockservice::Mode;
use world::Time;

use self::{debt::Debt, random_reads::RandomReads, upgrades::Upgrades};
use crate::layout::geometry::{InodeNo, SegmentNo};

/// The most inodes that are prefetched after one miss.
pub(crate) const MAX_PREFETCH_INODES: usize = 1024;
/// The inodes in a region, which take 1 MiB on the disk.
pub(crate) const REGION_INODES: u32 = 2048;
/// This many misses in a row indicate a tree walk. Resolving one path causes fewer.
const WALK_MISSES: usize = 6;
/// A pause of this length between misses resets the batch size.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// One tracker for each kind of miss.
#[derive(Default)]
pub(crate) struct Prefetch {
    /// Missing locks of inodes that were found in a directory.
    pub entry_locks: LockMisses,
    /// Missing locks of open files.
    pub open_file_locks: LockMisses,
    /// The exclusive locks that a walk has taken in batches.
    pub upgrades: Upgrades,
    pub taken_directories: taken_directories::TakenDirectories,
    /// Inodes and directory pages that were not cached.
    pub metadata: MissTracker,
    /// Small files whose data was not cached.
    pub small_files: MissTracker,
    pub small_file_debt: Debt,
    /// Single pages that were not cached.
    pub random_reads: RandomReads,
}

impl Prefetch {
    /// Records a miss of the lock of a directory entry, and returns the size of its batch. The walk's credit
    /// limits an exclusive batch, which does not spend it: a tree's directories must be locked before its files.
    pub(crate) fn record_entry_miss(&mut self, ino: InodeNo, mode: Mode, now: Time) -> usize {
        let size = self.entry_locks.of(mode).record(ino, now);
        match mode {
            Mode::Shared => size,
            Mode::Exclusive => size.min(1 + self.upgrades.on_miss(ino, now)),
        }
    }
}

/// A tracker for each lock mode. Reads do not show that a program will change the next files.
#[derive(Default)]
pub(crate) struct LockMisses {
    shared: MissTracker,
    exclusive: MissTracker,
}

impl LockMisses {
    pub(crate) const fn of(&mut self, mode: Mode) -> &mut MissTracker {
        match mode {
            Mode::Shared => &mut self.shared,
            Mode::Exclusive => &mut self.exclusive,
        }
    }

    pub(crate) fn reset(&mut self) {
        self.shared.reset();
        self.exclusive.reset();
    }
}

/// [`REGION_INODES`] inodes with adjacent numbers.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Region {
    segment: SegmentNo,
    number: u32,
}

/// The inodes with a recent miss.
#[derive(Default)]
pub(crate) struct MissTracker {
    missed: BTreeSet<InodeNo>,
    /// The regions that were prefetched for these misses.
    regions: BTreeSet<Region>,
    last_miss: Option<Time>,
    /// The batch size grows only after this many misses.
    pub threshold: usize,
}

impl MissTracker {
    /// Resets the batch size after a revocation. When several mounts are active, prefetching would take
    /// locks that the others need.
    pub(crate) fn reset(&mut self) {
        self.missed.clear();
        self.regions.clear();
    }

    /// Whether the misses amount to a tree walk for which the region of `ino` is new.
    pub(crate) fn enter_region(&mut self, ino: InodeNo) -> bool {
        self.missed.len() >= WALK_MISSES
            && self
                .regions
                .insert(Region { segment: ino.segment(), number: ino.index() / REGION_INODES })
    }

    /// Records a miss and returns the number of inodes to fetch, which doubles with each new inode.
    /// A repeated miss returns 1: that inode is shared with another mount, which says nothing about
    /// its neighbours.
    pub(crate) fn record(&mut self, ino: InodeNo, now: Time) -> usize {
        self.expire(now);
        self.insert(ino, self.missed.len())
    }

    /// As [`Self::record`], but counts only earlier misses within `distance` of `ino`. Several
    /// processes may be walking different parts of a tree.
    pub(crate) fn record_nearby(&mut self, ino: InodeNo, distance: u64, now: Time) -> usize {
        self.expire(now);
        let nearby = InodeNo(ino.0.saturating_sub(distance))..InodeNo(ino.0 + distance);
        self.insert(ino, self.missed.range(nearby).count())
    }

    fn expire(&mut self, now: Time) {
        let was_idle = self.last_miss.is_none_or(|last| now.since(last) >= IDLE_TIMEOUT);
        if was_idle || self.missed.len() == MAX_PREFETCH_INODES {
            self.reset();
        }
        self.last_miss = Some(now);
    }

    fn insert(&mut self, ino: InodeNo, earlier_misses: usize) -> usize {
        let doublings =
            earlier_misses.saturating_sub(self.threshold).min(MAX_PREFETCH_INODES.ilog2() as usize);
        if self.missed.insert(ino) { 1 << doublings } else { 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_size_doubles_for_each_new_inode() {
        let mut misses = MissTracker::default();
        let at = |ms| Time::ZERO + Duration::from_millis(ms);
        let batch_sizes: Vec<usize> =
            (0..13).map(|i| misses.record(InodeNo(i), at(i * 900))).collect();
        assert_eq!(batch_sizes[..5], [1, 2, 4, 8, 16]);
        assert_eq!(batch_sizes[10..], [MAX_PREFETCH_INODES; 3]);
        assert_eq!(misses.record(InodeNo(7), at(12 * 900)), 1);
        assert_eq!(misses.record(InodeNo(13), at(12 * 900)), MAX_PREFETCH_INODES);
        assert_eq!(misses.record(InodeNo(14), at(12 * 900 + 1000)), 1);
    }

    #[test]
    fn threshold_delays_the_first_batch() {
        let mut misses = MissTracker { threshold: 2, ..MissTracker::default() };
        let batch_sizes =
            [0, 1, 2, 3, 4].map(|ino| misses.record_nearby(InodeNo(ino), 64, Time::ZERO));
        assert_eq!(batch_sizes, [1, 1, 1, 2, 4]);
    }

    #[test]
    fn only_nearby_misses_count_until_reset() {
        let mut misses = MissTracker::default();
        let mut read = |ino| misses.record_nearby(InodeNo(ino), 64, Time::ZERO);
        assert_eq!([read(1000), read(1050), read(1030)], [1, 2, 4]);
        assert_eq!([read(9000), read(1001), read(9001)], [1, 8, 2], "two concurrent readers");
        misses.reset();
        assert_eq!(misses.record_nearby(InodeNo(1002), 64, Time::ZERO), 1);
    }
}
