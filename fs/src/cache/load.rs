//! Loads inodes, metadata pages and file data into the cache.
//!
//! A disk read runs without the mutex. Its result is kept only if the lock was held throughout and
//! nothing, including this mount's own writes, may have changed the disk meanwhile. A load that
//! drops its result still succeeds: the transaction's next attempt misses again.

mod allocation;
mod path;
mod salvage;
mod small_files;

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use blockstore::{Offset, PAGE};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};
use lockservice::{Mode, Name};

use crate::{
    bug::Bug,
    cache::state::{
        entry::{CachedInode, Content},
        file_pages::address,
    },
    context::Context,
    error::Error,
    layout::{
        Damaged,
        geometry::{INODE_BYTES, InodeNo, SegmentNo, inode_address},
        inode::{Inode, InodeBlock},
        version::Version,
    },
    state::{State, gates::GateSnapshot},
    txn::{Access, PageKind, decode_page},
};

/// The inodes that are read together with a missing one. Files that were created together are
/// usually accessed together.
const INODE_GROUP: u32 = 32;
/// The most inodes in one read.
pub(crate) const MAX_INODES_PER_READ: usize = 512;
/// The most prefetch reads that one task has in flight.
pub(crate) const MAX_CONCURRENT_LOADS: usize = 16;
/// The directory pages in one read, when pages are accessed in order.
const DIRECTORY_READ_AHEAD: u64 = 16;

/// The largest read of file data. Longer ranges are split at multiples of this size, so a reader
/// can use the first part while the others are in flight.
const MAX_READ_BYTES: u64 = 1 << 20;
/// A read of up to this size is copied, because it may be a part of a larger buffer.
const MAX_COPIED_BYTES: usize = 64 << 10;

/// The state at the start of a load, for validating its result.
#[derive(Clone)]
struct Ticket {
    gates: GateSnapshot,
    checkpoints: u64,
    /// The kind of the transaction that needs the data.
    access: Access,
}

/// File pages that are adjacent on the disk and are read with one request.
struct DataRead {
    first: u64,
    count: u64,
    at: Offset,
}

/// Keeps a disk read registered in the cache until it is dropped.
struct Loading<'a> {
    ctx: &'a Context,
    at: Offset,
}

impl Drop for Loading<'_> {
    fn drop(&mut self) {
        self.ctx.state.lock().cache.end_load(self.at);
        self.ctx.signals.state_changed.notify_waiters();
    }
}

/// Loads what the cache lacks from the disk.
pub(crate) struct Loader {
    ctx: Arc<Context>,
}

impl Loader {
    pub(crate) fn new(ctx: &Arc<Context>) -> Arc<Self> {
        Arc::new(Self { ctx: Arc::clone(ctx) })
    }

    fn ticket(state: &State, access: Access) -> Ticket {
        Ticket { gates: state.gates.snapshot(), checkpoints: state.journal.checkpoints(), access }
    }

    /// Registers a read of `length` bytes at `at`. Returns `None` if another read covers `at`.
    fn begin_load(&self, state: &mut State, at: Offset, length: u64) -> Option<Loading<'_>> {
        state.cache.begin_load(at, length).then(|| Loading { ctx: &self.ctx, at })
    }

    /// Waits until no read in flight covers `at`.
    async fn wait_for_load(&self, at: Offset) -> Result<(), Error> {
        self.ctx.wait_until(|state| !state.cache.is_loading(at)).await
    }

    /// Whether metadata under `lock` that was read since `ticket` may be cached.
    fn may_cache_metadata(&self, state: &State, ticket: &Ticket, lock: Name) -> bool {
        state.journal.checkpoints() == ticket.checkpoints && self.is_still_held(state, ticket, lock)
    }

    /// Those of `locks` that are held before the read starts. A lock that arrives during the read
    /// is too late, because its previous holder may have written in between.
    fn held_before(&self, ticket: &Ticket, locks: impl Iterator<Item = Name>) -> BTreeSet<Name> {
        let state = self.ctx.state.lock();
        let ignore_order = Bug::KeepEarlyLoads.is_enabled();
        locks.filter(|lock| ignore_order || self.is_still_held(&state, ticket, *lock)).collect()
    }

    /// Whether `lock` is usable now and was not lost since `ticket`.
    fn is_still_held(&self, state: &State, ticket: &Ticket, lock: Name) -> bool {
        let gates = &state.gates;
        let is_unrevoked = match ticket.access {
            _ if Bug::KeepOldLoads.is_enabled() => true,
            // The revocation waits for this load, so rejecting it would block both.
            Access::Finish => gates.kept_since(&ticket.gates, lock),
            Access::Operation | Access::Io | Access::Plan => {
                gates.untouched_since(&ticket.gates, lock) && !gates.blocks_io(lock, Mode::Shared)
            }
        };
        is_unrevoked && self.ctx.locks.held(lock, Mode::Shared).is_some()
    }

    /// Loads inode `ino`, and the neighbours whose locks are held. `scale` multiplies the size of
    /// the neighbourhood.
    pub(crate) async fn load_inode(
        &self,
        ino: InodeNo,
        scale: u32,
        access: Access,
    ) -> Result<(), Error> {
        let ticket = {
            let mut state = self.ctx.state.lock();
            let ticket = Self::ticket(&state, access);
            if !self.is_still_held(&state, &ticket, ino.lock()) || state.cache.unpack(ino) {
                return Ok(());
            }
            ticket
        };
        let count = INODE_GROUP * scale.clamp(1, MAX_INODES_PER_READ as u32 / INODE_GROUP);
        let first = ino.index() / count * count;
        let is_held = |index: &u32| {
            let other = InodeNo::new(ino.segment(), *index);
            other.is_some_and(|other| self.ctx.locks.held(other.lock(), Mode::Shared).is_some())
        };
        let from = (first..ino.index()).find(is_held).unwrap_or(ino.index());
        let last = (ino.index()..first + count).rfind(is_held).unwrap_or(ino.index());
        self.load_neighbours(ino.segment(), from..last + 1, &ticket, Some(ino)).await
    }

    /// Loads those of `inos` whose locks are held.
    pub(crate) async fn load_inodes(&self, mut inos: Vec<InodeNo>) -> Result<(), Error> {
        let ticket = Self::ticket(&self.ctx.state.lock(), Access::Operation);
        inos.sort_unstable();
        let mut ranges: Vec<(SegmentNo, Range<u32>)> = Vec::new();
        for ino in inos {
            let first = ino.index() / INODE_GROUP * INODE_GROUP;
            let end = first + INODE_GROUP;
            match ranges.last_mut() {
                Some((segment, last)) if *segment == ino.segment() && last.end >= first => {
                    if last.end < end && last.len() < MAX_INODES_PER_READ {
                        last.end = end;
                    } else if last.end < end {
                        ranges.push((ino.segment(), first..end));
                    }
                }
                _ => ranges.push((ino.segment(), first..end)),
            }
        }
        let load = |(segment, indices)| self.load_neighbours(segment, indices, &ticket, None);
        stream::iter(ranges).map(load).buffer_unordered(MAX_CONCURRENT_LOADS).try_collect().await
    }

    /// Reads a range of inodes and caches the valid ones. Only for the `wanted` inode is damage an
    /// error, and a blank block cached as a free inode.
    async fn load_neighbours(
        &self,
        segment: SegmentNo,
        indices: Range<u32>,
        ticket: &Ticket,
        wanted: Option<InodeNo>,
    ) -> Result<(), Error> {
        let at = inode_address(segment, indices.start);
        let length = indices.len() as u64 * INODE_BYTES;
        if let Some(ino) = wanted
            && self.ctx.state.lock().cache.is_loading(ino.address())
        {
            return self.wait_for_load(ino.address()).await;
        }
        let registered = self.begin_load(&mut self.ctx.state.lock(), at, length);
        let Some(_loading) = registered else { return self.wait_for_load(at).await };
        let inos = indices.clone().filter_map(|index| InodeNo::new(segment, index));
        let held = self.held_before(ticket, inos.map(InodeNo::lock));
        let read = self.read_around_damage(at, length).await?;
        let mut state = self.ctx.state.lock();
        for ino in indices.filter_map(|index| InodeNo::new(segment, index)) {
            if state.cache.has_inode_in_any_form(ino)
                || state.journal.image(ino.address()).is_some()
                || !held.contains(&ino.lock())
                || !self.may_cache_metadata(&state, ticket, ino.lock())
            {
                continue;
            }
            let decode =
                |block| InodeBlock::decode(block).map_err(|it| damaged_at(it, ino.address()));
            match read.get(ino.address(), INODE_BYTES).and_then(decode) {
                Ok(Some(inode)) => {
                    if !self.ctx.config.read_only && inode.has_extents_past_eof() {
                        state.reclaim.add_truncated(ino);
                        self.ctx.signals.reclaim.notify_one();
                    }
                    state.cache.insert_inode(ino, inode, false);
                }
                Ok(None) if Some(ino) == wanted => {
                    state.cache.insert_inode(ino, Inode::freed(Version::ZERO, 0), true);
                }
                Err(error) if Some(ino) == wanted => return Err(error),
                Ok(None) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Loads a metadata page. For a directory that is accessed in page order, also loads the pages
    /// that follow.
    pub(crate) async fn load_page(
        &self,
        at: Offset,
        lock: Name,
        kind: PageKind,
        access: Access,
    ) -> Result<(), Error> {
        let count = {
            let state = self.ctx.state.lock();
            let wanted = match kind {
                PageKind::Listing => true,
                // Names are placed by hash, so the next page is no more likely to be needed than a
                // page that it would displace.
                PageKind::Directory => state.cache.bytes() < self.ctx.cache_capacity() / 2,
                PageKind::Bitmap | PageKind::Text => false,
            };
            let is_sequential = wanted && state.cache.has_page(Offset(at.0.saturating_sub(PAGE)));
            if is_sequential {
                state.cache.contiguous_pages(at, lock).clamp(1, DIRECTORY_READ_AHEAD)
            } else {
                1
            }
        };
        let pages = (0..count).map(|page| (Offset(at.0 + page * PAGE), lock));
        self.load_pages(&pages.collect::<Vec<_>>(), kind, access).await
    }

    /// Loads nearby metadata pages, sorted by address, with one read. Only damage of the first page
    /// is an error.
    pub(crate) async fn load_pages(
        &self,
        pages: &[(Offset, Name)],
        kind: PageKind,
        access: Access,
    ) -> Result<(), Error> {
        let (Some((first, _)), Some((last, _))) = (pages.first(), pages.last()) else {
            return Ok(());
        };
        let length = last.0 + PAGE - first.0;
        let registered = {
            let mut state = self.ctx.state.lock();
            let ticket = Self::ticket(&state, access);
            self.begin_load(&mut state, *first, length).map(|loading| (ticket, loading))
        };
        let Some((ticket, _loading)) = registered else { return self.wait_for_load(*first).await };
        let held = self.held_before(&ticket, pages.iter().map(|(_, lock)| *lock));
        let (read, mut result) = (self.read_around_damage(*first, length).await?, Ok(()));
        for (at, lock) in pages {
            let decode = |page| decode_page(page, kind).map_err(|it| damaged_at(it, *at));
            match read.get(*at, PAGE).and_then(decode) {
                Ok(content) if held.contains(lock) => {
                    self.cache_page(&ticket, *at, *lock, content);
                }
                Err(error) if at == first => result = Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        result
    }

    /// Caches a metadata page that was read since `ticket`, if it is the newest version. Returns whether it
    /// is.
    fn cache_page(&self, ticket: &Ticket, at: Offset, lock: Name, content: Content) -> bool {
        let mut state = self.ctx.state.lock();
        !state.cache.has_page(at)
            && state.journal.image(at).is_none()
            && state.cache.is_page_of(at, lock)
            && self.may_cache_metadata(&state, ticket, lock)
            && state.cache.insert_page(at, content, lock)
    }

    /// Loads `pages` of file `ino`, except those that another task is loading. If nothing is left
    /// to read, waits for the load of the first page.
    pub(crate) async fn load_data(&self, ino: InodeNo, pages: Range<u64>) -> Result<(), Error> {
        self.load_allocation_map(ino).await?;
        let first = pages.start;
        let started = self.ctx.world.clock.now();
        let (ticket, disk_epoch, loads, at, was_idle) = {
            let mut state = self.ctx.state.lock();
            // Without the map, holes would be read from the disk. The caller retries.
            if state.cache.inode(ino).is_some_and(CachedInode::lacks_allocation_map) {
                return Ok(());
            }
            self.load_inline(&mut state, ino, pages.clone());
            let was_idle = !state.cache.has_loads();
            let Some(cached) = state.cache.inode(ino) else { return Ok(()) };
            let missing = cached.missing_in(pages);
            let planned = plan_reads(&cached.inode, missing, |at| state.cache.is_loading(at));
            let disk_epoch = cached.disk_epoch;
            let at = address(&cached.inode, first);
            // All reads are registered before the first wait, so that cancellation unregisters all
            // of them.
            let begin = |read: DataRead| {
                let loading = self.begin_load(&mut state, read.at, read.count * PAGE)?;
                Some((read, loading))
            };
            let loads: Vec<(DataRead, Loading<'_>)> =
                planned.into_iter().filter_map(begin).collect();
            (Self::ticket(&state, Access::Io), disk_epoch, loads, at, was_idle)
        };
        if let Some(at) = at.filter(|_| loads.is_empty()) {
            return self.wait_for_load(at).await;
        }
        let reads = loads.into_iter().enumerate().map(|(index, (read, loading))| {
            let ticket = &ticket;
            async move {
                let bytes = self.ctx.disk.read(read.at, read.count * PAGE).await?;
                if was_idle && index == 0 {
                    let took = self.ctx.world.clock.now().since(started);
                    self.ctx.state.lock().cache.read_ahead_limit.record_latency(took);
                }
                self.cache_data(ino, ticket, disk_epoch, read.first, bytes);
                drop(loading);
                Ok::<_, Error>(())
            }
        });
        // Nothing is evicted here: with a small cache, the operation would otherwise load the same
        // pages for ever. It evicts when it completes.
        try_join_all(reads).await.map(drop)
    }

    /// The file's size on disk, if data that was read since the ticket and the disk epoch is still
    /// valid.
    fn size_if_unchanged(
        &self,
        state: &State,
        ino: InodeNo,
        ticket: &Ticket,
        disk_epoch: u64,
    ) -> Option<u64> {
        let cached = state.cache.inode(ino)?;
        (cached.disk_epoch == disk_epoch && self.is_still_held(state, ticket, ino.lock()))
            .then_some(cached.inode.size)
    }

    /// Caches a read from page `first` on, if it is still valid.
    fn cache_data(&self, ino: InodeNo, ticket: &Ticket, disk_epoch: u64, first: u64, bytes: Bytes) {
        let is_small = bytes.len() <= MAX_COPIED_BYTES;
        let bytes = if is_small { Bytes::copy_from_slice(&bytes) } else { bytes };
        let mut state = self.ctx.state.lock();
        let size = self.size_if_unchanged(&state, ino, ticket, disk_epoch);
        // Bytes past the end of the file are stale.
        if let Some(size) = size.filter(|size| *size > first * PAGE) {
            state.cache.put_loaded(ino, first, bytes, size - first * PAGE);
        }
    }

    /// Caches those of `pages` whose newest version is inline in the journal.
    fn load_inline(&self, state: &mut State, ino: InodeNo, pages: Range<u64>) {
        if state.journal.inline().bytes() == 0
            || !self.is_still_held(state, &Self::ticket(state, Access::Io), ino.lock())
        {
            return;
        }
        let Some(cached) = state.cache.inode(ino) else { return };
        let inline_pages = cached.missing_in(pages).filter_map(|page| {
            let bytes = state.journal.inline().get(address(&cached.inode, page)?)?;
            Some((page, bytes.clone(), cached.inode.size - page * PAGE))
        });
        for (page, bytes, length) in inline_pages.collect::<Vec<_>>() {
            state.cache.put_loaded(ino, page, bytes, length);
        }
    }
}

/// Groups `pages` into reads, leaving out pages that are being loaded.
fn plan_reads(
    inode: &Inode,
    pages: impl Iterator<Item = u64>,
    is_loading: impl Fn(Offset) -> bool,
) -> Vec<DataRead> {
    let mut reads: Vec<DataRead> = Vec::new();
    for page in pages {
        let Some(at) = address(inode, page).filter(|at| !is_loading(*at)) else { continue };
        match reads.last_mut() {
            Some(last)
                if last.first + last.count == page
                    && last.at.0 + last.count * PAGE == at.0
                    && at.0 % MAX_READ_BYTES != 0 =>
            {
                last.count += 1;
            }
            _ => reads.push(DataRead { first: page, count: 1, at }),
        }
    }
    reads
}

fn damaged_at(damaged: Damaged, at: Offset) -> Error {
    Error::Damaged(format!("{} at byte {:#x} of the volume", damaged.0, at.0))
}
