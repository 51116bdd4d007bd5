//! Prefetches the data of small files whose neighbours were read.

use crate::{
    cache::state::{entry::CachedInode, file_pages::address},
    layout::{geometry::InodeNo, inode::FileType},
    prefetch::Prefetcher,
    state::State,
};

/// The largest file whose data is prefetched.
const MAX_FILE_BYTES: u64 = 64 << 10;
/// A miss prefetches an aligned group of inode numbers, which is four times as large as that of the
/// last miss nearby. Groups around each miss would leave many short gaps, and each costs a read.
const FIRST_GROUP: u64 = 8;
const LARGEST_GROUP: u64 = 128;
/// One prefetch fills at most the cache's capacity divided by this value.
const CAPACITY_DIVISOR: u64 = 4;

impl Prefetcher {
    /// The data of `ino` is being loaded. If that has happened for one small file after another,
    /// loads the data of its small neighbours in the background.
    pub(super) fn prefetch_small_files(&self, ino: InodeNo) {
        let files = self.select_neighbours(&mut self.ctx.state.lock(), ino);
        if let Some(this) = self.weak_self.upgrade().filter(|_| !files.is_empty()) {
            self.ctx.world.spawn("prefetch small files", async move {
                this.loader.load_small_files(&files).await;
            });
        }
    }

    fn select_neighbours(&self, state: &mut State, ino: InodeNo) -> Vec<InodeNo> {
        let is_small =
            |it: &CachedInode| it.is_regular() && (1..=MAX_FILE_BYTES).contains(&it.size);
        let (capacity, now) = (self.ctx.cache_capacity(), self.ctx.world.clock.now());
        let Some(cached) = state.cache.inode(ino).filter(|it| is_small(it)) else {
            return Vec::new();
        };
        // The read waits for an earlier prefetch, or for another read.
        if address(&cached.inode, 0).is_some_and(|at| state.cache.is_loading(at)) {
            return Vec::new();
        }
        let allowance = state.prefetch.small_file_debt.on_miss(cached.size, capacity, now);
        let batch_size = state.prefetch.small_files.record_nearby(ino, LARGEST_GROUP, now) as u64;
        if batch_size == 1 || allowance < cached.size {
            return Vec::new();
        }
        let group = (FIRST_GROUP * (batch_size / 2).pow(2)).min(LARGEST_GROUP);
        let first = ino.0 / group * group;
        let range = InodeNo(first)..InodeNo(first + group);
        state.cache.unpack_in(range.clone(), FileType::Regular);
        let is_unread = |(other, cached): &(InodeNo, &CachedInode)| {
            let is_loading = address(&cached.inode, 0).is_none_or(|at| state.cache.is_loading(at));
            *other != ino && is_small(cached) && cached.data.is_empty() && !is_loading
        };
        let mut unread: Vec<(InodeNo, u64)> = state
            .cache
            .inodes_in(range)
            .filter(is_unread)
            .map(|(ino, it)| (ino, it.size))
            .collect();
        unread.sort_unstable_by_key(|(other, _)| (other.0.abs_diff(ino.0), *other));
        let (mut left, mut files) = (allowance.min(capacity / CAPACITY_DIVISOR), Vec::new());
        for (other, size) in unread {
            let Some(rest) = left.checked_sub(size) else { break };
            left = rest;
            state.prefetch.small_file_debt.on_prefetch(size);
            state.cache.inode_mut(other).into_iter().for_each(|it| it.data.is_prefetched = true);
            files.push(other);
        }
        files
    }
}
