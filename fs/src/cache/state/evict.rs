//! Evicts clean entries with the CLOCK algorithm. Each call does a bounded amount of work, because
//! it runs under the mutex.
//!
//! Metadata pages and the buffers of file data share one clock. Inodes have their own, in the order of their numbers,
//! which [packs](super::packed) them once their entries take an eighth of the cache. Packed inodes
//! are evicted only while they take more than a quarter, or most of what dirty data leaves, so a
//! stream does not displace them.

use std::collections::VecDeque;

use blockstore::Offset;

use crate::{
    cache::state::{
        Cache, INODE_COST,
        runs::{self, BufferKey},
    },
    layout::geometry::InodeNo,
};

/// The fewest and the most keys that one eviction visits. Each takes about 100 ns.
const MIN_STEPS: u64 = 64;
const MAX_STEPS: u64 = 8192;
/// A sweep starts when the clock has this many keys more than twice what the last sweep left, or
/// than the cache can have entries.
const SWEEP_SLACK: usize = 4096;
/// The most keys that one step of a sweep visits.
const SWEEP_STEP: usize = 1024;
/// The inodes that are visited for each new entry, and in each step of an eviction. An inode is
/// packed at its second visit, so this keeps up even if half of the entries are pinned.
const INODE_VISITS: u64 = 4;
/// This many entries of inodes are packed only if they take half of the cache, or it is full.
const MIN_UNPACKED_INODES: u64 = 4096;

/// Identifies an entry of the cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Key {
    /// A metadata page, and the sequence number of its insertion.
    Page(Offset, u64),
    /// A buffer of file data.
    Data(InodeNo, BufferKey),
}

/// The keys of all pages and buffers, in the order in which eviction visits them.
#[derive(Default)]
pub(super) struct Clock {
    keys: VecDeque<Key>,
    /// The keys that the current sweep has yet to visit.
    sweep_remaining: usize,
    /// The number of keys after the last step of a sweep.
    len_after_sweep: usize,
}

impl Clock {
    pub(super) fn push(&mut self, key: Key) {
        self.keys.push_back(key);
    }
}

impl Cache {
    /// Evicts entries until the cache and `other_bytes` fit `capacity`, or the work limit is hit.
    pub(crate) fn evict(&mut self, capacity: u64, other_bytes: u64) {
        let added = std::mem::take(&mut self.added_inodes);
        let entry_limit = (MIN_UNPACKED_INODES * INODE_COST).clamp(capacity / 8, capacity / 2);
        if added > 0 && self.entry_bytes() > entry_limit {
            self.visit_inodes((INODE_VISITS * added).min(MAX_STEPS));
        }
        let excess = (self.bytes() + other_bytes).saturating_sub(capacity);
        let clean_capacity = capacity.saturating_sub(other_bytes + self.dirty_bytes);
        // A referenced entry is skipped once, so evicting it takes more than one step.
        for _ in 0..(MIN_STEPS + 3 * excess / 4096).min(MAX_STEPS) {
            if self.bytes() + other_bytes <= capacity {
                return;
            }
            if self.entry_bytes() > clean_capacity / 8 {
                self.visit_inodes(INODE_VISITS);
            }
            if self.packed.memory() > (capacity / 4).min(clean_capacity / 4 * 3) {
                self.evict_packed();
            }
            self.visit_next_key();
        }
    }

    /// One step of a pass that packs the inodes that were not used since the previous pass. Returns
    /// whether the pass has more inodes to visit.
    pub(crate) fn pack_unused_inodes(&mut self) -> bool {
        self.inodes.len() as u64 > MIN_UNPACKED_INODES && self.visit_inodes(SWEEP_STEP as u64)
    }

    /// The memory of the inodes' entries, without their pages.
    fn entry_bytes(&self) -> u64 {
        self.inodes.len() as u64 * INODE_COST
    }

    /// Packs those of the next `count` inodes that are neither referenced nor pinned. Returns `false`
    /// if it has reached the last inode.
    fn visit_inodes(&mut self, count: u64) -> bool {
        let mut entries = self.inodes.range_mut(self.inode_hand..);
        let mut unused = Vec::new();
        for (ino, cached) in entries.by_ref().take(count as usize) {
            if !std::mem::take(&mut cached.referenced) && !cached.is_pinned() {
                unused.push(*ino);
            }
        }
        let next = entries.next().map(|(ino, _)| *ino);
        self.inode_hand = next.unwrap_or(InodeNo(0));
        unused.into_iter().for_each(|ino| self.pack(ino));
        next.is_some()
    }

    fn visit_next_key(&mut self) {
        let Some(key) = self.clock.keys.pop_front() else { return };
        let is_kept = match key {
            Key::Page(at, key) => self.visit_page(at, key),
            Key::Data(ino, buffer) => {
                self.update_pages(ino, |pages| pages.runs.visit_for_eviction(buffer));
                self.has_entry(key)
            }
        };
        if is_kept {
            self.clock.push(key);
        }
    }

    /// Drops some keys whose entries were removed without eviction. Returns whether the sweep has
    /// more keys to visit.
    pub(crate) fn sweep_clock(&mut self) -> bool {
        if self.clock.sweep_remaining == 0 {
            let most_entries = (self.bytes / runs::OVERHEAD) as usize;
            let expected = most_entries.min(2 * self.clock.len_after_sweep);
            if self.clock.keys.len() <= expected + SWEEP_SLACK {
                return false;
            }
            self.clock.sweep_remaining = self.clock.keys.len();
        }
        for _ in 0..self.clock.sweep_remaining.min(SWEEP_STEP) {
            self.clock.sweep_remaining -= 1;
            let Some(key) = self.clock.keys.pop_front() else { break };
            if self.has_entry(key) {
                self.clock.push(key);
            }
        }
        self.clock.len_after_sweep = self.clock.keys.len();
        if self.clock.sweep_remaining == 0 {
            self.clock.keys.shrink_to(2 * self.clock.len_after_sweep);
        }
        self.clock.sweep_remaining > 0
    }

    fn has_entry(&self, key: Key) -> bool {
        match key {
            Key::Page(at, key) => self.page(at).is_some_and(|page| page.key == key),
            Key::Data(ino, key) => self.inode(ino).is_some_and(|it| it.data.runs.has_buffer(key)),
        }
    }

    /// Evicts the page if it is clean and not referenced. Returns whether it is still cached.
    fn visit_page(&mut self, at: Offset, key: u64) -> bool {
        let Some(page) = self.pages.get_mut(&at).filter(|page| page.key == key) else {
            return false;
        };
        if std::mem::take(&mut page.referenced) || page.changed {
            return true;
        }
        self.remove_page(at);
        false
    }
}
