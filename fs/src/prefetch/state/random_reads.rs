//! Decides when small random reads start to load the regions of the file around them.
//!
//! Loading a region pays only if the reader goes on. It therefore starts once the misses of a file
//! have taken a share of the time that the whole file would take. Each region is loaded once, and only
//! while the files in use fit in the cache.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use blockstore::PAGE;
use world::Time;

use crate::layout::geometry::InodeNo;

const MIB: u64 = 1 << 20;
/// A region takes several requests, so that the server and the mount work at the same time.
const REGION_MIB: u32 = 8;
const REGION_PAGES: u64 = REGION_MIB as u64 * MIB / PAGE;
/// The time for loading 1 MiB, until it has been measured.
const INITIAL_TIME_PER_MIB: Duration = Duration::from_millis(2);
/// Regions are loaded once the misses have taken the time for the whole file divided by this value.
const THRESHOLD_DIVISOR: u32 = 5;
/// The most regions in flight. One would leave the disk idle between regions; more would delay other
/// reads further.
const MAX_LOADS: u32 = 2;
/// A file without a miss for this long is forgotten.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The most files that are tracked.
const MAX_FILES: usize = 256;

#[derive(Default)]
struct File {
    size: u64,
    /// The total time of the misses.
    waited: Duration,
    last_miss: Time,
    /// The numbers of the regions that were loaded.
    regions: BTreeSet<u64>,
}

/// The files of a mount in which small random reads have missed the cache lately.
pub(crate) struct RandomReads {
    files: BTreeMap<InodeNo, File>,
    /// The moving average over whole regions.
    time_per_mib: Duration,
    /// The number of regions in flight.
    loads: u32,
    /// When the last region was complete.
    last_end: Time,
    next_expiry: Time,
}

impl Default for RandomReads {
    fn default() -> Self {
        Self {
            files: BTreeMap::new(),
            time_per_mib: INITIAL_TIME_PER_MIB,
            loads: 0,
            last_end: Time::ZERO,
            next_expiry: Time::ZERO,
        }
    }
}

impl RandomReads {
    /// Records a miss of `page` in a file of `size` bytes. Returns the pages of its region, if that
    /// is worth loading into a cache of `capacity` bytes. [`Self::end_region`] must then follow.
    pub(crate) fn record_miss(
        &mut self,
        (ino, size): (InodeNo, u64),
        page: u64,
        capacity: u64,
        now: Time,
    ) -> Option<Range<u64>> {
        if now >= self.next_expiry {
            self.files.retain(|_, file| now.since(file.last_miss) < IDLE_TIMEOUT);
            self.next_expiry = now + IDLE_TIMEOUT / 10;
        }
        if self.files.len() == MAX_FILES && !self.files.contains_key(&ino) {
            return None;
        }
        let file = self.files.entry(ino).or_default();
        (file.size, file.last_miss) = (size, now);
        let file_time = self.time_per_mib.saturating_mul(u32::try_from(size.div_ceil(MIB)).ok()?);
        if self.loads == MAX_LOADS
            || file.waited < file_time / THRESHOLD_DIVISOR
            || self.total_size() > capacity
        {
            return None;
        }
        let region = page / REGION_PAGES;
        let first = region * REGION_PAGES;
        let pages = first..(first + REGION_PAGES).min(size.div_ceil(PAGE));
        let is_new = pages.contains(&page) && self.files.get_mut(&ino)?.regions.insert(region);
        self.loads += u32::from(is_new);
        is_new.then_some(pages)
    }

    /// Records the time of a miss. A stalled read says nothing about the reader, so a miss counts for
    /// at most the time of half a MiB.
    pub(crate) fn record_wait(&mut self, ino: InodeNo, took: Duration) {
        if let Some(file) = self.files.get_mut(&ino) {
            file.waited += took.min(self.time_per_mib / 2);
        }
    }

    /// Records the end of the load of `pages`. Time that it shared with an earlier region is not
    /// counted twice, and one stall at most doubles the average.
    pub(crate) fn end_region(&mut self, pages: &Range<u64>, started: Time, now: Time) {
        let took = now.since(started.max(self.last_end));
        (self.loads, self.last_end) = (self.loads.saturating_sub(1), now);
        if pages.end - pages.start == REGION_PAGES {
            let sample = (took / REGION_MIB).clamp(Duration::from_micros(1), 5 * self.time_per_mib);
            self.time_per_mib = (3 * self.time_per_mib + sample) / 4;
        }
    }

    fn total_size(&self) -> u64 {
        self.files.values().fold(0, |total, file| total.saturating_add(file.size))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: u64 = 100 * MIB;
    const FILE: (InodeNo, u64) = (InodeNo(7), 64 * MIB);
    const MISS_TIME: Duration = Duration::from_micros(250);

    /// Misses the first page until its region is loaded, and returns the number of earlier misses.
    fn misses_before_region(reads: &mut RandomReads, took: Duration) -> Option<usize> {
        (0..10_000).position(|_| {
            let region = reads.record_miss(FILE, 0, CAPACITY, Time::ZERO);
            reads.record_wait(FILE.0, took);
            region.is_some()
        })
    }

    fn at(milliseconds: u64) -> Time {
        Time::ZERO + Duration::from_millis(milliseconds)
    }

    #[test]
    fn regions_are_loaded_once_and_two_at_a_time() {
        let reads = &mut RandomReads::default();
        assert_eq!(misses_before_region(reads, MISS_TIME), Some(103));
        assert_eq!(reads.record_miss(FILE, 3000, CAPACITY, at(0)), Some(2048..4096));
        assert_eq!(reads.record_miss(FILE, 5000, CAPACITY, at(0)), None);
        reads.end_region(&(0..2048), at(0), at(16));
        reads.end_region(&(2048..4096), at(0), at(32));
        assert_eq!(reads.record_miss(FILE, 1, CAPACITY, at(32)), None);
        assert_eq!(reads.record_miss(FILE, 5000, CAPACITY, at(32)), Some(4096..6144));
    }

    #[test]
    fn slow_regions_need_more_misses() {
        let reads = &mut RandomReads::default();
        (0..100).for_each(|n| reads.end_region(&(0..2048), at(n * 640), at((n + 1) * 640)));
        assert_eq!(misses_before_region(reads, MISS_TIME), Some(4096));
    }

    #[test]
    fn stalled_miss_counts_for_little() {
        let reads = &mut RandomReads::default();
        assert_eq!(misses_before_region(reads, Duration::from_secs(10)), Some(26));
    }

    #[test]
    fn files_in_use_must_fit_in_the_cache_together() {
        let reads = &mut RandomReads::default();
        reads.record_miss((InodeNo(8), 64 * MIB), 0, CAPACITY, Time::ZERO);
        assert_eq!(misses_before_region(reads, MISS_TIME), None);
        assert_eq!(reads.record_miss(FILE, 0, CAPACITY, Time::ZERO + IDLE_TIMEOUT / 2), None);
        assert_eq!(reads.record_miss(FILE, 0, CAPACITY, Time::ZERO + IDLE_TIMEOUT), Some(0..2048));
    }
}
