//! A [`VirtualDisk`] in memory, for tests of the layers above. It models fencing, power loss and a
//! connection that breaks after a given number of requests.
//!
//! The disk gives only the guarantees of [`VirtualDisk`]. A flush covers only its own session's
//! writes, so code that relies on another session's flush fails here.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng as _, SeedableRng},
};

use crate::{
    disk::{
        BLOCK, CHUNK, Durability, Fence, Offset, PAGE, SECTOR, Space, SpaceRequest, Traffic,
        VirtualDisk, check_range,
    },
    error::Error,
    ids::{BlockVersion, ChainVersion, Order},
};

/// The bytes of a page; `None` reads as zeros.
type Image = Option<Arc<[u8]>>;

/// Limit on the unflushed states of a page that [`MemoryDisk::crash`] chooses from. The oldest are
/// dropped, which bounds the memory of a test that never flushes.
const MAX_UNFLUSHED_STATES: usize = 4;

/// A disk in memory; clones share it. [`MemoryDisk::open`] gives handles for sessions.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    shared: Arc<Mutex<DiskState>>,
}

/// A [`MemoryDisk`] opened for one session.
pub struct MemorySession {
    shared: Arc<Mutex<DiskState>>,
    session: Fence,
    traffic: Mutex<Traffic>,
}

/// The state that all sessions share.
#[derive(Default)]
struct DiskState {
    pages: BTreeMap<u64, Page>,
    fenced: BTreeSet<Fence>,
    /// The unflushed pages of each session.
    dirty: BTreeMap<Fence, BTreeSet<u64>>,
    /// The number of mutating requests left before the connection breaks.
    requests_left: Option<u64>,
    /// The capacity in bytes, if limited.
    capacity: Option<u64>,
    /// Set if space is counted as block servers do.
    slots: Option<Slots>,
    /// The number of changes so far.
    changes: u64,
    /// The last change of each block.
    changed: BTreeMap<u64, u64>,
    /// The space granted to each session.
    grants: BTreeMap<Fence, u64>,
}

/// What takes space besides the blocks that have data.
#[derive(Default)]
struct Slots {
    /// The bytes beyond the capacity that are never granted.
    reserve: u64,
    /// The blocks that a snapshot shares with the disk; `None` without a snapshot.
    shared: Option<BTreeSet<u64>>,
    /// The number of blocks that only a snapshot has.
    old_versions: u64,
}

/// The flushed state of a page, and its later states in order.
#[derive(Clone, Default)]
struct Page {
    flushed: Image,
    since: Vec<Image>,
}

impl Page {
    fn newest(&self) -> &Image {
        self.since.last().unwrap_or(&self.flushed)
    }

    fn push(&mut self, image: Image) {
        if self.since.len() == MAX_UNFLUSHED_STATES {
            self.since.remove(0);
        }
        self.since.push(image);
    }

    fn flush(&mut self) {
        if let Some(newest) = self.since.pop() {
            self.flushed = newest;
            self.since.clear();
        }
    }

    fn is_empty(&self) -> bool {
        self.flushed.is_none() && self.since.is_empty()
    }
}

impl MemoryDisk {
    /// An empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty disk with a capacity of `bytes`. Writes beyond it fail with [`Error::NoSpace`].
    #[must_use]
    pub fn with_capacity(bytes: u64) -> Self {
        let disk = Self::default();
        disk.shared.lock().capacity = Some(bytes);
        disk
    }

    /// Like [`Self::with_capacity`], but as on block servers: each block with data takes its whole
    /// size, and `reserve` more bytes can be written than granted.
    #[must_use]
    pub fn with_slots(bytes: u64, reserve: u64) -> Self {
        let disk = Self::with_capacity(bytes);
        disk.shared.lock().slots = Some(Slots { reserve, ..Slots::default() });
        disk
    }

    /// Makes the current blocks of a disk [with slots](Self::with_slots) keep their space, as a snapshot
    /// does.
    pub fn keep_space_of_snapshot(&self) {
        let mut state = self.shared.lock();
        let blocks = state.blocks_in(0..u64::MAX);
        state.slots.iter_mut().for_each(|slots| slots.shared = Some(blocks.clone()));
    }

    /// An independent disk with the current content, which can stand in for a snapshot.
    #[must_use]
    pub fn copy(&self) -> Self {
        let copy = Self::default();
        copy.shared.lock().pages.clone_from(&self.shared.lock().pages);
        copy
    }

    /// A handle for `session`. Several handles of one session share their unflushed writes.
    #[must_use]
    pub fn open(&self, session: Fence) -> Arc<MemorySession> {
        Arc::new(MemorySession {
            shared: Arc::clone(&self.shared),
            session,
            traffic: Mutex::default(),
        })
    }

    /// Simulates a power loss of all servers. Each page independently reverts to its flushed state
    /// or a later one, chosen by `seed`; pages are never torn. Fences survive, and a broken
    /// connection ([`MemoryDisk::break_after`]) is restored.
    pub fn crash(&self, seed: u64) {
        let mut state = self.shared.lock();
        let mut rng = SplitMix64::seed_from_u64(seed);
        state.bump_unflushed();
        for page in state.pages.values_mut() {
            let keep = (rng.next_u64() % (page.since.len() as u64 + 1)) as usize;
            page.since.truncate(keep);
            page.flush();
        }
        state.recovered();
    }

    /// Simulates a power loss that keeps only flushed data.
    pub fn crash_to_flushed(&self) {
        let mut state = self.shared.lock();
        state.bump_unflushed();
        for page in state.pages.values_mut() {
            page.since.clear();
        }
        state.recovered();
    }

    /// Allows `requests` more writes, discards and flushes. Later ones have no effect and return
    /// [`Error::Stalled`], until [`MemoryDisk::reconnect`] or a crash. Use this to interrupt a
    /// workload at every step.
    pub fn break_after(&self, requests: u64) {
        self.shared.lock().requests_left = Some(requests);
    }

    /// Ends [`MemoryDisk::break_after`].
    pub fn reconnect(&self) {
        self.shared.lock().requests_left = None;
    }

    /// Fences `session` immediately, as if another session had requested it.
    pub fn fence(&self, session: Fence) {
        self.shared.lock().fenced.insert(session);
    }

    /// The offsets of the pages that may hold data, ascending.
    #[must_use]
    pub fn stored_pages(&self) -> Vec<Offset> {
        self.shared.lock().pages.keys().map(|page| Offset(page * PAGE)).collect()
    }

    /// The used space in bytes, counted in whole pages.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.shared.lock().used()
    }
}

impl DiskState {
    /// The pages of a block.
    fn pages_of(block: u64) -> Range<u64> {
        block * (BLOCK / PAGE)..(block + 1) * (BLOCK / PAGE)
    }

    /// Gives the blocks a new version.
    fn change(&mut self, blocks: impl IntoIterator<Item = u64>) {
        self.changes += 1;
        let changes = self.changes;
        for block in blocks {
            self.changed.insert(block, changes);
            if let Some(Slots { shared: Some(shared), old_versions, .. }) = &mut self.slots {
                *old_versions += u64::from(shared.remove(&block));
            }
        }
    }

    /// Gives unflushed blocks a new version, because a crash may change their content.
    fn bump_unflushed(&mut self) {
        let unflushed = self.pages.iter().filter(|(_, page)| !page.since.is_empty());
        let blocks: Vec<u64> = unflushed.map(|(number, _)| number * PAGE / BLOCK).collect();
        self.change(blocks);
    }

    fn version(&self, block: u64) -> BlockVersion {
        let present =
            self.pages.range(Self::pages_of(block)).any(|(_, page)| page.newest().is_some());
        let order = self.changed.get(&block).filter(|_| present);
        let version = |order: &u64| BlockVersion { chain: ChainVersion(1), order: Order(*order) };
        order.map(version).unwrap_or_default()
    }

    fn recovered(&mut self) {
        self.pages.retain(|_, page| !page.is_empty());
        self.dirty.clear();
        self.requests_left = None;
    }

    fn space(&self) -> Space {
        let total = self.capacity.unwrap_or(1 << 40);
        Space { total, free: total.saturating_sub(self.used()) }
    }

    fn used(&self) -> u64 {
        match &self.slots {
            Some(slots) => (self.blocks_in(0..u64::MAX).len() as u64 + slots.old_versions) * BLOCK,
            None => self.pages_in(0..u64::MAX).count() as u64 * PAGE,
        }
    }

    /// Those of the pages with these numbers that have data.
    fn pages_in(&self, numbers: Range<u64>) -> impl Iterator<Item = u64> {
        self.pages
            .range(numbers)
            .filter(|(_, page)| page.newest().is_some())
            .map(|(number, _)| *number)
    }

    fn blocks_in(&self, pages: Range<u64>) -> BTreeSet<u64> {
        self.pages_in(pages).map(|number| number / (BLOCK / PAGE)).collect()
    }

    /// Whether the disk can take a write to the pages with these numbers.
    fn has_room(&self, pages: Range<u64>) -> bool {
        match (self.capacity, &self.slots) {
            (None, _) => true,
            (Some(capacity), Some(slots)) => self.used() <= capacity + slots.reserve,
            (Some(capacity), None) => {
                let new = pages.end - pages.start - self.pages_in(pages).count() as u64;
                self.used() + new * PAGE <= capacity
            }
        }
    }

    /// Checks that `session` may change the disk, and counts the request.
    fn admit(&mut self, session: Fence) -> Result<(), Error> {
        if self.fenced.contains(&session) {
            return Err(Error::Fenced(session.0));
        }
        match &mut self.requests_left {
            Some(0) => Err(Error::Stalled { server: "memory".to_owned() }),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn write(&mut self, session: Fence, at: u64, data: &[u8]) {
        if !data.is_empty() {
            self.change(at / BLOCK..=(at + (data.len() as u64 - 1)) / BLOCK);
        }
        let mut done = 0;
        while done < data.len() {
            let place = at + done as u64;
            let (number, from) = (place / PAGE, (place % PAGE) as usize);
            let length = (PAGE as usize - from).min(data.len() - done);
            let page = self.pages.entry(number).or_default();
            let mut image = match page.newest() {
                Some(bytes) => bytes.to_vec(),
                None => vec![0; PAGE as usize],
            };
            image[from..from + length].copy_from_slice(&data[done..done + length]);
            page.push(Some(image.into()));
            self.dirty.entry(session).or_default().insert(number);
            done += length;
        }
    }

    /// Flushes the session's writes to the pages `from..to`.
    fn flush(&mut self, session: Fence, from: u64, to: u64) {
        let Some(dirty) = self.dirty.get_mut(&session) else { return };
        let covered: Vec<u64> = dirty.range(from..to).copied().collect();
        for number in covered {
            dirty.remove(&number);
            if let Some(page) = self.pages.get_mut(&number) {
                page.flush();
                if page.is_empty() {
                    self.pages.remove(&number);
                }
            }
        }
    }
}

impl MemorySession {
    /// The session that this handle writes for.
    #[must_use]
    pub fn session(&self) -> Fence {
        self.session
    }

    /// Writes, if the block has the expected version or none is given.
    fn put(
        &self,
        at: Offset,
        data: &[Bytes],
        (when, expected): (Durability, Option<BlockVersion>),
    ) -> Result<(), Error> {
        let length = data.iter().map(|piece| piece.len() as u64).sum();
        check_range(at, length, SECTOR)?;
        let mut state = self.shared.lock();
        state.admit(self.session)?;
        if let Some(expected) = expected {
            if length == 0 || at.0 / BLOCK != (at.0 + (length - 1)) / BLOCK {
                return Err(Error::Invalid("a conditional write must stay within one block"));
            }
            let now = state.version(at.0 / BLOCK);
            if now != expected {
                return Err(Error::Changed(now));
            }
        }
        if !state.has_room(at.0 / PAGE..(at.0 + length).div_ceil(PAGE)) {
            return Err(Error::NoSpace);
        }
        // Concatenate first, so that unaligned pieces change each page only once.
        let whole = data.concat();
        state.write(self.session, at.0, &whole);
        if when == Durability::Now && length > 0 {
            let per_chunk = CHUNK / PAGE;
            let first = at.0 / CHUNK;
            let last = (at.0 + length - 1) / CHUNK;
            state.flush(self.session, first * per_chunk, (last + 1) * per_chunk);
        }
        let mut traffic = self.traffic.lock();
        traffic.writes += 1;
        traffic.written_bytes += length;
        Ok(())
    }
}

#[async_trait]
impl VirtualDisk for MemorySession {
    async fn read(&self, at: Offset, length: u64) -> Result<Bytes, Error> {
        check_range(at, length, SECTOR)?;
        {
            let mut traffic = self.traffic.lock();
            traffic.reads += 1;
            traffic.read_bytes += length;
        }
        let mut bytes = BytesMut::zeroed(length as usize);
        let state = self.shared.lock();
        let first = at.0 / PAGE;
        let last = (at.0 + length).div_ceil(PAGE);
        for (number, page) in state.pages.range(first..last) {
            let Some(image) = page.newest() else { continue };
            let start = (number * PAGE).max(at.0);
            let end = (number * PAGE + PAGE).min(at.0 + length);
            let from = (start - number * PAGE) as usize;
            let into = (start - at.0) as usize;
            let length = (end - start) as usize;
            bytes[into..into + length].copy_from_slice(&image[from..from + length]);
        }
        Ok(bytes.freeze())
    }

    async fn write(&self, at: Offset, data: Vec<Bytes>, when: Durability) -> Result<(), Error> {
        self.put(at, &data, (when, None))
    }

    async fn version(&self, at: Offset) -> Result<BlockVersion, Error> {
        Ok(self.shared.lock().version(at.0 / BLOCK))
    }

    async fn write_if(
        &self,
        at: Offset,
        data: Vec<Bytes>,
        expected: BlockVersion,
    ) -> Result<(), Error> {
        self.put(at, &data, (Durability::Now, Some(expected)))
    }

    async fn discard(&self, at: Offset, length: u64) -> Result<(), Error> {
        check_range(at, length, PAGE)?;
        let mut state = self.shared.lock();
        state.admit(self.session)?;
        let (first, last) = (at.0 / PAGE, (at.0 + length) / PAGE);
        let present: BTreeSet<u64> =
            state.pages.range(first..last).map(|(number, _)| number * PAGE / BLOCK).collect();
        state.change(present);
        let DiskState { pages, dirty, .. } = &mut *state;
        let dirty = dirty.entry(self.session).or_default();
        for (number, page) in pages.range_mut(first..last) {
            if page.newest().is_some() {
                page.push(None);
                dirty.insert(*number);
            }
        }
        self.traffic.lock().discards += 1;
        Ok(())
    }

    async fn flush(&self) -> Result<(), Error> {
        let mut state = self.shared.lock();
        state.admit(self.session)?;
        state.flush(self.session, 0, u64::MAX);
        self.traffic.lock().flushes += 1;
        Ok(())
    }

    async fn fence(&self, dead: Fence) -> Result<(), Error> {
        let mut state = self.shared.lock();
        state.flush(dead, 0, u64::MAX);
        state.fenced.insert(dead);
        state.grants.remove(&dead);
        Ok(())
    }

    async fn space(&self) -> Result<Space, Error> {
        Ok(self.shared.lock().space())
    }

    async fn has_snapshots(&self) -> Result<bool, Error> {
        Ok(self.shared.lock().slots.as_ref().is_some_and(|slots| slots.shared.is_some()))
    }

    async fn own_blocks_near(&self, at: Offset) -> Vec<Offset> {
        let state = self.shared.lock();
        let start = at.0 / CHUNK * CHUNK;
        let shared = state.slots.as_ref().and_then(|slots| slots.shared.as_ref());
        let blocks = state.blocks_in(start / PAGE..(start + CHUNK) / PAGE).into_iter();
        let own = blocks.filter(|block| shared.is_none_or(|shared| !shared.contains(block)));
        own.map(|block| Offset(block * BLOCK)).collect()
    }

    async fn reserve(&self, request: SpaceRequest) -> Result<u64, Error> {
        let mut state = self.shared.lock();
        state.admit(self.session)?;
        let had = state.grants.remove(&self.session).unwrap_or(0);
        let others: u64 = state.grants.values().sum();
        let share = request.share(had, state.space().grantable().saturating_sub(others));
        state.grants.insert(self.session, share);
        Ok(share)
    }

    fn traffic(&self) -> Traffic {
        *self.traffic.lock()
    }
}
