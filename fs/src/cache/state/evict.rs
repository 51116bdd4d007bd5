//! Evicts clean entries with the CLOCK algorithm. Each call does a bounded amount of work, because
//! it runs under the mutex.

use std::collections::VecDeque;

use blockstore::{Offset, PAGE};

use crate::{
    cache::state::{Cache, INODE_COST},
    layout::geometry::InodeNo,
};

/// The fewest and the most keys that one eviction visits. Each takes about 100 ns.
const MIN_STEPS: u64 = 64;
const MAX_STEPS: u64 = 8192;
/// A sweep starts when the clock has this many keys more than twice what the last sweep left.
const SWEEP_SLACK: usize = 4096;
/// The most keys that one step of a sweep visits.
const SWEEP_STEP: usize = 1024;

/// Identifies an entry of the cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Key {
    Inode(InodeNo),
    Page(Offset),
    /// A file page: the file, the page number, and the sequence number of its insertion.
    Data(InodeNo, u64, u64),
    /// A stream buffer, identified in the same way by its first page.
    Buffer(InodeNo, u64, u64),
}

/// The keys of all entries, in the order in which eviction visits them.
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
        let excess = (self.bytes + other_bytes).saturating_sub(capacity);
        if excess == 0 {
            return;
        }
        // A referenced entry is skipped once, so evicting it takes more than one step.
        let steps = (MIN_STEPS + 3 * excess / 4096).min(MAX_STEPS);
        for _ in 0..steps {
            let Some(key) = self.clock.keys.pop_front() else { break };
            let is_kept = match key {
                Key::Inode(ino) => self.visit_inode(ino),
                Key::Page(at) => self.visit_page(at),
                Key::Data(ino, page, key) => self.visit_file_page(ino, page, key),
                Key::Buffer(ino, first, key) => self.visit_buffer(ino, first, key),
            };
            if is_kept {
                self.clock.push(key);
            }
            if self.bytes + other_bytes <= capacity {
                return;
            }
        }
    }

    /// Drops some keys whose entries were removed without eviction. Returns whether the sweep has
    /// more keys to visit.
    pub(crate) fn sweep_clock(&mut self) -> bool {
        if self.clock.sweep_remaining == 0 {
            if self.clock.keys.len() <= 2 * self.clock.len_after_sweep + SWEEP_SLACK {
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
        self.clock.sweep_remaining > 0
    }

    fn has_entry(&self, key: Key) -> bool {
        match key {
            Key::Inode(ino) => self.has_inode(ino),
            Key::Page(at) => self.has_page(at),
            Key::Data(ino, page, key) => {
                let found = self.inode(ino).and_then(|cached| cached.data.get(page));
                found.is_some_and(|page| page.key == key)
            }
            Key::Buffer(ino, first, key) => {
                self.inode(ino).is_some_and(|cached| cached.data.buffers().has(first * PAGE, key))
            }
        }
    }

    /// Evicts the entry if it is clean and not referenced. Like the other `visit_` functions, this
    /// returns whether the entry is still cached.
    fn visit_inode(&mut self, ino: InodeNo) -> bool {
        let Some(cached) = self.inodes.get_mut(&ino) else { return false };
        if std::mem::take(&mut cached.referenced) {
            return true;
        }
        let is_pinned = cached.changed
            || cached.busy
            || cached.queue_key.is_some()
            || cached.error.is_some()
            || cached.metadata_pages > 0
            || !cached.data.is_empty();
        if is_pinned {
            return true;
        }
        self.bytes -= INODE_COST + cached.data.bytes();
        self.inodes.remove(&ino);
        false
    }

    fn visit_page(&mut self, at: Offset) -> bool {
        let Some(page) = self.pages.get_mut(&at) else { return false };
        if std::mem::take(&mut page.referenced) || page.changed {
            return true;
        }
        self.remove_page(at);
        false
    }

    fn visit_buffer(&mut self, ino: InodeNo, first: u64, key: u64) -> bool {
        let Some(cached) = self.inodes.get_mut(&ino) else { return false };
        let delta = cached.data.evict_buffer(first, key);
        let is_kept = cached.data.buffers().has(first * PAGE, key);
        self.account(delta);
        is_kept
    }

    fn visit_file_page(&mut self, ino: InodeNo, page: u64, key: u64) -> bool {
        let Some(cached) = self.inodes.get_mut(&ino) else { return false };
        let Some(found) = cached.data.get_mut(page).filter(|found| found.key == key) else {
            return false;
        };
        if std::mem::take(&mut found.referenced) {
            return true;
        }
        let Some(delta) = cached.data.evict(page) else { return true };
        self.account(delta);
        false
    }
}
