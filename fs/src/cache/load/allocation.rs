//! Reads the allocation map of a sparse file into the cache. See `cache::state::allocation`.

use blockstore::{Offset, PAGE};
use bytes::Bytes;

use crate::{
    cache::{
        load::Loader,
        state::{
            allocation::{BLOCKS_PER_PAGE, map_entries},
            allocation_map::{AllocationMap, CachedMap, ENTRY_BYTES},
        },
    },
    error::Error,
    layout::geometry::{ALLOCATION_MAP_BYTES, InodeNo},
    txn::Access,
};

impl Loader {
    /// Loads the allocation map of `ino` if the file has one that is not in memory. The result is
    /// dropped if the file or its lock changed during the read.
    pub(super) async fn load_allocation_map(&self, ino: InodeNo) -> Result<(), Error> {
        let at = ino.allocation_map();
        let (ticket, disk_epoch, length, journaled, loading) = {
            let mut state = self.ctx.state.lock();
            let cached = state.cache.inode(ino).filter(|cached| cached.lacks_allocation_map());
            let Some(cached) = cached else { return Ok(()) };
            let entries = map_entries(&cached.inode).unwrap_or(0);
            let disk_epoch = cached.disk_epoch;
            let length = (entries * ENTRY_BYTES).min(ALLOCATION_MAP_BYTES);
            // Taken before the read, because a checkpoint may remove these pages meanwhile.
            let journaled: Vec<Option<Bytes>> = (0..length.div_ceil(PAGE))
                .map(|page| state.journal.inline().get(Offset(at.0 + page * PAGE)).cloned())
                .collect();
            let ticket = Self::ticket(&state, Access::Io);
            (ticket, disk_epoch, length, journaled, self.begin_load(&mut state, at, length))
        };
        let Some(_loading) = loading else { return self.wait_for_load(at).await };
        let mut bytes = self.ctx.disk.read(at, length.next_multiple_of(PAGE)).await?.to_vec();
        for (page, newer) in bytes.chunks_mut(PAGE as usize).zip(journaled) {
            if let Some(newer) = newer {
                page[..newer.len()].copy_from_slice(&newer);
            }
        }
        bytes.truncate(length as usize);

        let size = self.size_if_unchanged(&self.ctx.state.lock(), ino, &ticket, disk_epoch);
        let Some(size) = size else { return Ok(()) };
        // Decoding a large map takes too long to do under the mutex.
        let map = AllocationMap::decode(&bytes, size.div_ceil(PAGE));
        let mut state = self.ctx.state.lock();
        let is_current = self.size_if_unchanged(&state, ino, &ticket, disk_epoch).is_some();
        let cached = state.cache.inode(ino).filter(|cached| cached.lacks_allocation_map());
        let Some(cached) = cached.filter(|_| is_current) else { return Ok(()) };
        let map = match map.filter(|map| map.pages() * BLOCKS_PER_PAGE == cached.inode.blocks) {
            Some(map) => CachedMap::Loaded(Box::new(map)),
            None => {
                tracing::warn!(%ino, "allocation map is damaged; holes of this file count as data");
                CachedMap::Invalid
            }
        };
        state.cache.set_allocation_map(ino, map);
        Ok(())
    }
}
