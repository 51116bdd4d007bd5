//! A [`Store`] in memory, for tests of chains and servers. A restart loses exactly the uncommitted
//! changes.

use std::{
    collections::BTreeMap,
    sync::{Arc, Barrier},
};

use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;

use crate::store::{
    CommitFuture, HashRange, ReadResult, Store, StoreError, Usage,
    gather::Gather,
    overlay::{DirtyBlock, Key, Layer, Lookup, PAGE_BYTES, PAGES, apply_sectors, lookup_layers},
};
use crate::{
    disk::{BLOCK, Space},
    ids::{BlockId, BlockVersion, Volume},
    protocol::message::{BlockContent, Change, checksum},
};

#[derive(Clone, Default)]
struct Block {
    version: BlockVersion,
    pages: [Option<(Bytes, u32)>; PAGES],
}

#[derive(Default)]
struct State {
    blocks: BTreeMap<Key, Block>,
    dirty: Layer,
    commits: u64,
    /// The size of the disk in blocks, if that is limited.
    capacity: Option<u64>,
    clean: bool,
    stopped: bool,
    map_stamp: Option<Vec<u8>>,
    read_gate: Option<Arc<Barrier>>,
    disk_work: std::time::Duration,
}

/// A [`Store`] in memory. Clones share the data.
#[derive(Clone)]
pub struct MemStore {
    state: Arc<Mutex<State>>,
    directory: u128,
    was_clean: bool,
}

impl MemStore {
    /// Creates an empty store with the directory id `directory`.
    #[must_use]
    pub fn new(directory: u128) -> Self {
        let state = State { clean: true, ..State::default() };
        Self { state: Arc::new(Mutex::new(state)), directory, was_clean: true }
    }

    /// Stops this store, and returns a new one with only the committed data.
    #[must_use]
    pub fn restart(&self) -> Self {
        let mut old = self.state.lock();
        old.stopped = true;
        let was_clean = old.clean;
        let (blocks, map_stamp) = (std::mem::take(&mut old.blocks), old.map_stamp.take());
        let state = State { blocks, map_stamp, ..State::default() };
        Self { state: Arc::new(Mutex::new(state)), directory: self.directory, was_clean }
    }

    /// Returns a copy of the committed data, like an image of the disk. This store keeps running.
    #[must_use]
    pub fn image(&self) -> Self {
        let own = self.state.lock();
        let (blocks, map_stamp) = (own.blocks.clone(), own.map_stamp.clone());
        let state = Arc::new(Mutex::new(State { blocks, map_stamp, ..State::default() }));
        Self { state, directory: self.directory, was_clean: own.stopped && own.clean }
    }

    /// Reports the space of a disk of this many blocks, until the next restart.
    pub fn set_capacity(&self, blocks: u64) {
        self.state.lock().capacity = Some(blocks);
    }

    /// Flips a bit in the committed page at `offset`. Returns whether the page exists.
    pub fn damage(&self, volume: Volume, offset: u64) -> bool {
        let gather = Gather::new(volume, offset, 512);
        let address = gather.addresses()[0];
        let mut state = self.state.lock();
        let page =
            state.blocks.get_mut(&address.key).and_then(|block| block.pages[address.page].as_mut());
        page.is_some_and(|(bytes, _)| {
            let mut damaged = BytesMut::from(&bytes[..]);
            damaged[7] ^= 1;
            *bytes = damaged.freeze();
            true
        })
    }

    /// Makes the next read or fetch wait at `gate` twice before it looks at the data.
    #[cfg(test)]
    pub(crate) fn pause_next_read(&self, gate: Arc<Barrier>) {
        self.state.lock().read_gate = Some(gate);
    }

    fn pass_read_gate(&self) {
        let gate = self.state.lock().read_gate.take();
        if let Some(gate) = gate {
            gate.wait();
            gate.wait();
        }
    }

    #[cfg(test)]
    pub(crate) fn add_disk_work(&self, time: std::time::Duration) {
        self.state.lock().disk_work += time;
    }

    /// The number of commits so far.
    #[must_use]
    pub fn commits(&self) -> u64 {
        self.state.lock().commits
    }
}

fn damaged(key: Key, page: usize) -> StoreError {
    StoreError::Damaged { offset: key.id.start() + (page * PAGE_BYTES) as u64 }
}

impl State {
    fn check_open(&self) -> Result<(), StoreError> {
        if self.stopped {
            Err(StoreError::Stopped("the store was closed".to_owned()))
        } else {
            Ok(())
        }
    }

    fn page(&self, key: Key, page: usize) -> Result<Option<(Bytes, u32)>, StoreError> {
        let parts = match lookup_layers(&[&self.dirty], key, page) {
            Lookup::Whole(bytes, sum) => return Ok(Some((bytes, sum))),
            Lookup::Zero => return Ok(None),
            Lookup::Lost => return Err(damaged(key, page)),
            Lookup::Below(parts) => parts,
        };
        let base = self.blocks.get(&key).and_then(|block| block.pages[page].clone());
        if let Some((bytes, sum)) = &base
            && checksum(bytes) != *sum
        {
            return Err(damaged(key, page));
        }
        if parts.is_empty() {
            return Ok(base);
        }
        let mut bytes = base
            .map_or_else(|| BytesMut::zeroed(PAGE_BYTES), |(bytes, _)| BytesMut::from(&bytes[..]));
        apply_sectors(&mut bytes, &parts);
        let sum = checksum(&bytes);
        Ok(Some((bytes.freeze(), sum)))
    }

    fn commit(&mut self, scope: &[HashRange]) -> Result<(), StoreError> {
        self.check_open()?;
        self.commits += 1;
        let frozen = self.dirty.freeze(scope);
        let mut changed: Vec<Key> = frozen.blocks.keys().copied().collect();
        for discard in &frozen.range_discards {
            let rows = self.blocks.range(Key::span(discard.group));
            changed.extend(rows.map(|(key, _)| *key).filter(|key| discard.covers(*key) != 0));
        }
        let under =
            Self { blocks: std::mem::take(&mut self.blocks), dirty: frozen, ..Self::default() };
        let mut blocks = Vec::new();
        for key in changed {
            let mut block = Block { version: under.version(key), ..Block::default() };
            for (page, slot) in block.pages.iter_mut().enumerate() {
                // A damaged page must keep failing its checksum.
                *slot = match under.page(key, page) {
                    Ok(page) => page,
                    Err(_) => Some((Bytes::from_static(&[0; PAGE_BYTES]), 0)),
                };
            }
            blocks.push((key, block));
        }
        self.blocks = under.blocks;
        for (key, block) in blocks {
            let is_whiteout = under.dirty.blocks.get(&key).is_some_and(|dirty| dirty.whiteout);
            if is_whiteout || block.pages.iter().any(Option::is_some) {
                self.blocks.insert(key, block);
            } else {
                self.blocks.remove(&key);
            }
        }
        Ok(())
    }

    fn version(&self, key: Key) -> BlockVersion {
        let dirty = self.dirty.blocks.get(&key);
        if let Some(dirty) = dirty.filter(|dirty| dirty.replaced) {
            return dirty.version;
        }
        let dirty = dirty.map(|dirty| dirty.version);
        let base = self.blocks.get(&key).map(|block| block.version);
        let range_discards =
            self.dirty.range_discards.iter().filter(|discard| discard.covers(key) != 0);
        let discarded = base.and_then(|_| range_discards.map(|discard| discard.version).max());
        dirty.max(base).max(discarded).unwrap_or_default()
    }
}

impl Store for MemStore {
    fn apply(
        &self,
        group: HashRange,
        change: &Change,
        version: BlockVersion,
    ) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        state.check_open()?;
        state.clean = false;
        state.dirty.apply(group, change, version);
        Ok(())
    }

    fn try_read(&self, volume: Volume, offset: u64, length: u32) -> Option<ReadResult> {
        let would_block = self.state.lock().read_gate.is_some();
        if would_block { None } else { self.read(volume, offset, length).ok() }
    }

    fn read(&self, volume: Volume, offset: u64, length: u32) -> Result<ReadResult, StoreError> {
        self.pass_read_gate();
        let state = self.state.lock();
        state.check_open()?;
        let mut gather = Gather::new(volume, offset, length);
        for address in gather.addresses() {
            if let Some((bytes, sum)) = state.page(address.key, address.page)? {
                gather.put(address.index, &bytes, sum);
            }
        }
        Ok(gather.finish())
    }

    fn commit(&self, scope: Vec<HashRange>) -> CommitFuture {
        let done = self.state.lock().commit(&scope);
        futures_util::future::ready(done).boxed()
    }

    fn room(&self) -> BoxFuture<'static, ()> {
        futures_util::future::ready(()).boxed()
    }

    fn list(
        &self,
        group: HashRange,
        after: Option<BlockId>,
        limit: usize,
    ) -> Result<(Vec<(BlockId, BlockVersion)>, bool), StoreError> {
        let state = self.state.lock();
        state.check_open()?;
        let after = after.map(Key::of);
        let mut keys: Vec<Key> = state
            .blocks
            .range(Key::span(group))
            .map(|(key, _)| *key)
            .chain(state.dirty.blocks.range(Key::span(group)).map(|(key, _)| *key))
            .filter(|key| after.is_none_or(|after| *key > after))
            .collect();
        keys.sort_unstable();
        keys.dedup();
        let more = keys.len() > limit;
        keys.truncate(limit);
        Ok((keys.into_iter().map(|key| (key.id, state.version(key))).collect(), more))
    }

    fn version(&self, block: BlockId) -> Result<BlockVersion, StoreError> {
        let state = self.state.lock();
        state.check_open()?;
        Ok(state.version(Key::of(block)))
    }

    fn fetch(&self, block: BlockId) -> Result<BlockContent, StoreError> {
        self.pass_read_gate();
        let state = self.state.lock();
        state.check_open()?;
        let key = Key::of(block);
        let mut content = BlockContent { version: state.version(key), ..BlockContent::default() };
        let mut body = BytesMut::new();
        for page in 0..PAGES {
            match state.page(key, page) {
                Ok(None) => {}
                Ok(Some((bytes, sum))) => {
                    content.pages |= 1 << page;
                    content.sums.push(sum);
                    body.extend_from_slice(&bytes);
                }
                Err(StoreError::Damaged { .. }) => content.lost |= 1 << page,
                Err(error) => return Err(error),
            }
        }
        content.body = body.freeze();
        Ok(content)
    }

    fn install(&self, block: BlockId, content: &BlockContent) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        state.check_open()?;
        state.clean = false;
        state.dirty.install(Key::of(block), content);
        Ok(())
    }

    fn usage(&self) -> Usage {
        let state = self.state.lock();
        // As in the engine, a whiteout takes no slot.
        let has_slot = |block: &Block| block.pages.iter().any(Option::is_some);
        let slots = state.blocks.values().filter(|block| has_slot(block)).count() as u64;
        let limited = |all: u64| {
            let is_new = |(key, dirty): &(&Key, &DirtyBlock)| {
                dirty.mask() != 0 && !state.blocks.get(key).is_some_and(has_slot)
            };
            // As in the engine, the dirty bytes are reported apart.
            let new = state.dirty.blocks.iter().filter(is_new);
            let pending: u64 = new.map(|(_, dirty)| BLOCK - dirty.bytes()).sum();
            Space {
                total: all * BLOCK,
                free: (all.saturating_sub(slots) * BLOCK).saturating_sub(pending),
            }
        };
        let space = state.capacity.map_or(Space { total: 1 << 40, free: 1 << 40 }, limited);
        Usage { space, slots, dirty: state.dirty.bytes }
    }

    fn disk_work(&self) -> std::time::Duration {
        self.state.lock().disk_work
    }

    fn was_clean(&self) -> bool {
        self.was_clean
    }

    fn map_stamp(&self) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.state.lock().map_stamp.clone())
    }

    fn set_map_stamp(&self, stamp: &[u8]) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        if state.stopped {
            return Err(StoreError::Unusable("the store has stopped".to_owned()));
        }
        state.map_stamp = Some(stamp.to_vec());
        Ok(())
    }

    fn directory(&self) -> u128 {
        self.directory
    }

    fn close(&self, clean: bool) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        state.commit(&[HashRange::ALL])?;
        state.clean = clean;
        state.stopped = true;
        Ok(())
    }

    fn failure(&self) -> Option<String> {
        None
    }
}
