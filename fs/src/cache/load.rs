//! From the disk into memory, under locks: what was read is kept only if the lock was held all the
//! time and nobody, this mount's own write-out included, may have changed the disk meanwhile.

mod allocation;

use std::{collections::BTreeSet, ops::Range};

use blockstore::{Offset, PAGE};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};
use lockservice::{Mode, Name};

use crate::{
    bug::{self, Bug},
    error::Error,
    fs::Fs,
    layout::{
        Damaged,
        geometry::{INODE, InodeNo, SegmentNo, inode_address, run_start},
        inode::{FileType, Inode, InodeBlock},
        version::Version,
    },
    state::{
        Slot, State,
        cache::{
            evict::Key,
            file_pages::{address, bytes_of},
        },
        gates::Seen,
    },
    txn::{Access, PageKind, decode_page},
};

/// So many neighbouring inodes are read along with one that is needed: files that were made together are looked at together.
const NEIGHBOURS: u32 = 32;
/// The most inodes that are read with one request.
pub(crate) const MANY: usize = 512;
/// Of what is loaded ahead, so many requests are under way at a time.
pub(crate) const ABREAST: usize = 16;
/// So many pages of a directory are read at once for who goes from one to the next.
const PAGES: u64 = 16;

/// The most bytes of a file that are read at once, and where the pieces of a longer stretch begin: who reads on goes on with
/// the first of them while the others are on their way.
const REQUEST: u64 = 1 << 20;

/// How what is loaded of a file is kept.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// Each page by itself: it can be changed, and is evicted alone.
    Pages,
    /// As it comes, where that can be: to be read once.
    Extents,
}

/// When a load began.
#[derive(Clone)]
struct Ticket {
    gates: Seen,
    homed: u64,
    /// For whom.
    access: Access,
}

/// Pages of a file that lie side by side on the disk, and are read with one request.
struct Stretch {
    first: u64,
    count: u64,
    at: Offset,
}

impl Stretch {
    fn pages(&self) -> Range<u64> {
        self.first..self.first + self.count
    }
}

/// A place of the disk is being read, and what is there brought into memory, until this is dropped.
struct Loading<'a> {
    fs: &'a Fs,
    at: Offset,
}

impl Drop for Loading<'_> {
    fn drop(&mut self) {
        self.fs.state.lock().loading.remove(&self.at);
        self.fs.signals.settled.notify_waiters();
    }
}

impl Fs {
    fn ticket(state: &State, access: Access) -> Ticket {
        Ticket { gates: state.gates.seen(), homed: state.homed, access }
    }

    /// Says that `length` bytes are being read from `at` on; `None` if somebody does so already.
    fn loading(&self, state: &mut State, at: Offset, length: u64) -> Option<Loading<'_>> {
        if state.is_loading(at) {
            return None;
        }
        state.loading.insert(at, Offset(at.0 + length));
        Some(Loading { fs: self, at })
    }

    /// Waits until nobody reads this place of the disk.
    async fn loaded(&self, at: Offset) -> Result<(), Error> {
        self.settled(|state| !state.is_loading(at)).await
    }

    /// Whether what was read since `ticket` may be kept under `lock`.
    fn keeps(&self, state: &State, ticket: &Ticket, lock: Name) -> bool {
        state.homed == ticket.homed && self.still(state, ticket, lock)
    }

    /// Which of these locks are here before the disk is asked. One that comes while its answer is on the way is too late: the
    /// last holder may have written in between.
    fn held_before(&self, ticket: &Ticket, locks: impl Iterator<Item = Name>) -> BTreeSet<Name> {
        let state = self.state.lock();
        let any = bug::is_enabled(Bug::KeepEarlyLoads);
        locks.filter(|lock| any || self.still(&state, ticket, *lock)).collect()
    }

    fn still(&self, state: &State, ticket: &Ticket, lock: Name) -> bool {
        let gates = &state.gates;
        let free = match ticket.access {
            _ if bug::is_enabled(Bug::KeepOldLoads) => true,
            // The revocation waits for this very load: refusing it would stop both.
            Access::Finish => gates.kept_since(&ticket.gates, lock),
            Access::Operation | Access::Io | Access::Plan => {
                gates.clear_since(&ticket.gates, lock) && !gates.shut(lock, Mode::Shared, true)
            }
        };
        free && self.locks.held(lock, Mode::Shared).is_some()
    }

    /// Brings inode `ino` into memory, and its neighbours if they may be used anyway: `many` times as many as always.
    pub(crate) async fn load_inode(
        &self,
        ino: InodeNo,
        many: u32,
        access: Access,
    ) -> Result<(), Error> {
        let ticket = {
            let state = self.state.lock();
            let ticket = Self::ticket(&state, access);
            if !self.still(&state, &ticket, ino.lock()) {
                return Ok(());
            }
            ticket
        };
        let count = NEIGHBOURS * many.clamp(1, MANY as u32 / NEIGHBOURS);
        let first = ino.index() / count * count;
        let is_held = |index: &u32| {
            let other = InodeNo::new(ino.segment(), *index);
            other.is_some_and(|other| self.locks.held(other.lock(), Mode::Shared).is_some())
        };
        let from = (first..ino.index()).find(is_held).unwrap_or(ino.index());
        let last = (ino.index()..first + count).rfind(is_held).unwrap_or(ino.index());
        self.load_neighbours((ino.segment(), from..last + 1), &ticket, Some(ino)).await
    }

    /// Brings many inodes into memory, those that may be used without waiting for a lock.
    pub(crate) async fn load_inodes(&self, mut inos: Vec<InodeNo>) -> Result<(), Error> {
        let ticket = Self::ticket(&self.state.lock(), Access::Operation);
        inos.sort_unstable();
        let mut stretches: Vec<(SegmentNo, Range<u32>)> = Vec::new();
        for ino in inos {
            let first = ino.index() / NEIGHBOURS * NEIGHBOURS;
            let end = first + NEIGHBOURS;
            match stretches.last_mut() {
                Some((segment, last)) if *segment == ino.segment() && last.end >= first => {
                    if last.end < end && last.len() < MANY {
                        last.end = end;
                    } else if last.end < end {
                        stretches.push((ino.segment(), first..end));
                    }
                }
                _ => stretches.push((ino.segment(), first..end)),
            }
        }
        let load = |stretch| self.load_neighbours(stretch, &ticket, None);
        stream::iter(stretches).map(load).buffer_unordered(ABREAST).try_collect().await
    }

    /// Reads neighbouring inodes, and keeps those that may be kept. Only of the one that is `wanted` it is said if it is
    /// damaged, and remembered if there is none.
    async fn load_neighbours(
        &self,
        (segment, indices): (SegmentNo, Range<u32>),
        ticket: &Ticket,
        wanted: Option<InodeNo>,
    ) -> Result<(), Error> {
        let (at, length) = (inode_address(segment, indices.start), indices.len() as u64 * INODE);
        if let Some(ino) = wanted
            && self.state.lock().is_loading(ino.address())
        {
            return self.loaded(ino.address()).await;
        }
        let begun = self.loading(&mut self.state.lock(), at, length);
        let Some(_loading) = begun else { return self.loaded(at).await };
        let inos = indices.clone().filter_map(|index| InodeNo::new(segment, index));
        let held = self.held_before(ticket, inos.map(InodeNo::lock));
        let bytes = self.disk.read(at, length).await?;
        let mut state = self.state.lock();
        for (index, block) in indices.zip(bytes.chunks_exact(INODE as usize)) {
            let Some(no) = InodeNo::new(segment, index) else { continue };
            if state.inodes.contains_key(&no)
                || state.in_log(no.address()).is_some()
                || !held.contains(&no.lock())
                || !self.keeps(&state, ticket, no.lock())
            {
                continue;
            }
            match InodeBlock::decode(block) {
                Ok(Some(inode)) => {
                    if !self.config.read_only && is_ragged(&inode) {
                        state.trims.insert(no);
                        self.signals.reap.notify_one();
                    }
                    state.add_inode(no, inode, false);
                }
                Ok(None) if Some(no) == wanted => {
                    state.add_inode(no, Inode::freed(Version::ZERO, 0), true);
                }
                Err(damaged) if Some(no) == wanted => {
                    return Err(damaged_at(damaged, no.address()));
                }
                Ok(None) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Brings a metadata page into memory; of a directory that is gone through from page to page, some that follow, too.
    pub(crate) async fn load_page(
        &self,
        at: Offset,
        lock: Name,
        kind: PageKind,
        access: Access,
    ) -> Result<(), Error> {
        let count = {
            let state = self.state.lock();
            let wanted = match kind {
                PageKind::Listing => true,
                // Names lie by their hashes: the next page is as likely to be needed as any that it would push out.
                PageKind::Directory => state.cached < self.config.cache_bytes / 2,
                PageKind::Map | PageKind::Text => false,
            };
            let goes_on = wanted && state.pages.contains_key(&Offset(at.0.saturating_sub(PAGE)));
            if goes_on { state.pages_from(at, lock).clamp(1, PAGES) } else { 1 }
        };
        let pages = (0..count).map(|page| (Offset(at.0 + page * PAGE), lock));
        self.load_pages(&pages.collect::<Vec<_>>(), kind, access).await
    }

    /// Brings metadata pages into memory that lie near to each other, in their order, with one request. Only of the first it
    /// is said if it is damaged.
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
        let begun = {
            let mut state = self.state.lock();
            let ticket = Self::ticket(&state, access);
            self.loading(&mut state, *first, length).map(|loading| (ticket, loading))
        };
        let Some((ticket, _loading)) = begun else { return self.loaded(*first).await };
        let held = self.held_before(&ticket, pages.iter().map(|(_, lock)| *lock));
        let bytes = self.disk.read(*first, length).await?;
        for (at, lock) in pages {
            let from = (at.0 - first.0) as usize;
            let content = match decode_page(&bytes[from..from + PAGE as usize], kind) {
                Ok(content) => content,
                Err(damaged) if at == first => return Err(damaged_at(damaged, *at)),
                Err(_) => continue,
            };
            let mut state = self.state.lock();
            if !state.pages.contains_key(at)
                && state.in_log(*at).is_none()
                && state.is_page_of(*at, *lock)
                && held.contains(lock)
                && self.keeps(&state, &ticket, *lock)
            {
                state.add_page(*at, content, *lock);
            }
        }
        Ok(())
    }

    /// Brings these `pages` of file `ino` into memory. What somebody else is bringing is not read a second
    /// time: if that is all of it, this waits for the first page.
    pub(crate) async fn load_data(
        &self,
        ino: InodeNo,
        pages: Range<u64>,
        form: Form,
    ) -> Result<(), Error> {
        self.load_allocation_map(ino).await?;
        let first = pages.start;
        let (ticket, stamp, loads, at) = {
            let mut state = self.state.lock();
            // Without the map, holes would be read from the disk. The caller retries.
            if state.inodes.get(&ino).is_some_and(Slot::lacks_allocation_map) {
                return Ok(());
            }
            self.load_logged(&mut state, ino, pages.clone());
            if form == Form::Pages {
                state.single_out(ino, first);
            }
            let Some(slot) = state.inodes.get(&ino) else { return Ok(()) };
            let missing = pages.filter(|page| slot.is_missing(*page));
            let stretches = stretches(&slot.inode, missing, |at| state.is_loading(at));
            let (stamp, at) = (slot.stamp, address(&slot.inode, first));
            // All are begun before one is waited for: whoever gives up gives all up.
            let begin = |stretch: Stretch| {
                let loading = self.loading(&mut state, stretch.at, stretch.count * PAGE)?;
                Some((stretch, loading))
            };
            let loads: Vec<(Stretch, Loading<'_>)> =
                stretches.into_iter().filter_map(begin).collect();
            (Self::ticket(&state, Access::Io), stamp, loads, at)
        };
        if let Some(at) = at.filter(|_| loads.is_empty()) {
            return self.loaded(at).await;
        }
        let reads = loads.into_iter().map(|(stretch, loading)| {
            let ticket = &ticket;
            async move {
                let bytes = self.disk.read(stretch.at, stretch.count * PAGE).await?;
                if form == Form::Pages || !self.keep_extent(ino, (ticket, stamp), &stretch, &bytes)
                {
                    self.keep_pages(ino, (ticket, stamp), &stretch, &bytes);
                }
                drop(loading);
                Ok::<_, Error>(())
            }
        });
        // Nothing is evicted here: whoever loaded this must get to use it first, or with a small cache
        // it would load for ever. The operation makes room when it is done.
        try_join_all(reads).await.map(drop)
    }

    /// The size that the disk has of a file, if it still has what was read since then.
    fn unchanged(
        &self,
        state: &State,
        ino: InodeNo,
        (ticket, stamp): (&Ticket, u64),
    ) -> Option<u64> {
        let slot = state.inodes.get(&ino)?;
        (slot.stamp == stamp && self.still(state, ticket, ino.lock())).then_some(slot.inode.size)
    }

    /// Keeps what was read of a file in one piece, if all of it is still the file's. Says whether it did.
    fn keep_extent(
        &self,
        ino: InodeNo,
        since: (&Ticket, u64),
        stretch: &Stretch,
        bytes: &Bytes,
    ) -> bool {
        let mut state = self.state.lock();
        self.unchanged(&state, ino, since).is_some_and(|size| bytes_of(stretch.pages()).end <= size)
            && state.put_extent(ino, stretch.first, bytes.clone())
    }

    /// Puts what was read of a file in its place, if it is still what the disk has.
    fn keep_pages(&self, ino: InodeNo, since: (&Ticket, u64), stretch: &Stretch, bytes: &Bytes) {
        // Each page has memory of its own, since each is evicted alone; copied before the state is held up.
        let pages = bytes.chunks(PAGE as usize).map(Bytes::copy_from_slice);
        let pages: Vec<(u64, Bytes)> = stretch.pages().zip(pages).collect();
        let mut state = self.state.lock();
        let Some(size) = self.unchanged(&state, ino, since) else { return };
        for (page, mut bytes) in pages {
            // What lies behind the end on the disk is not the file's.
            let left = size.saturating_sub(page * PAGE);
            if left < PAGE {
                bytes = Bytes::copy_from_slice(&bytes[..left as usize]);
            }
            state.put_loaded(ino, page, bytes);
        }
    }

    /// Brings those of `pages` into memory that the log has and their places have not.
    fn load_logged(&self, state: &mut State, ino: InodeNo, pages: Range<u64>) {
        if state.inline.bytes() == 0
            || !self.still(state, &Self::ticket(state, Access::Io), ino.lock())
        {
            return;
        }
        let Some(slot) = state.inodes.get(&ino) else { return };
        let logged = pages.filter(|page| slot.on_disk(*page)).filter_map(|page| {
            let bytes = state.inline.get(address(&slot.inode, page)?)?;
            let end = slot.inode.size - page * PAGE;
            Some((page, bytes.slice(..bytes.len().min(end as usize))))
        });
        for (page, bytes) in logged.collect::<Vec<_>>() {
            state.put_loaded(ino, page, bytes);
        }
    }
}

impl State {
    /// Puts a file page that the disk gave into memory.
    fn put_loaded(&mut self, ino: InodeNo, page: u64, bytes: Bytes) {
        let key = self.number();
        let Some(slot) = self.inodes.get_mut(&ino) else { return };
        if let Some(delta) = slot.data.put_loaded(page, bytes, key) {
            self.clock.push_back(Key::Data(ino, page, key));
            self.account(delta);
        }
    }

    /// The same for an extent; says whether it is kept.
    fn put_extent(&mut self, ino: InodeNo, first: u64, bytes: Bytes) -> bool {
        let key = self.number();
        let Some(slot) = self.inodes.get_mut(&ino) else { return false };
        let Some(delta) = slot.data.put_extent(first, bytes, key) else { return false };
        self.clock.push_back(Key::Extent(ino, first, key));
        self.account(delta);
        true
    }

    /// Gives a page that an extent has memory of its own, for who will change a part of it.
    fn single_out(&mut self, ino: InodeNo, page: u64) {
        let extents = self.inodes.get(&ino).map(|slot| slot.data.extents());
        if let Some(bytes) = extents.and_then(|extents| extents.get(bytes_of(page..page + 1))) {
            self.put_loaded(ino, page, Bytes::copy_from_slice(&bytes));
        }
    }
}

/// Whether a file has runs past its end: somebody died between cutting it off and freeing them.
fn is_ragged(inode: &Inode) -> bool {
    let past = |index| run_start(inode.first_class, index) >= inode.size;
    inode.file_type() == Some(FileType::Regular) && inode.runs().any(|(index, _)| past(index))
}

/// Where these pages lie, without those that are being read.
fn stretches(
    inode: &Inode,
    pages: impl Iterator<Item = u64>,
    is_loading: impl Fn(Offset) -> bool,
) -> Vec<Stretch> {
    let mut all: Vec<Stretch> = Vec::new();
    for page in pages {
        let Some(at) = address(inode, page).filter(|at| !is_loading(*at)) else { continue };
        match all.last_mut() {
            Some(last)
                if last.first + last.count == page
                    && last.at.0 + last.count * PAGE == at.0
                    && at.0 % REQUEST != 0 =>
            {
                last.count += 1;
            }
            _ => all.push(Stretch { first: page, count: 1, at }),
        }
    }
    all
}

fn damaged_at(damaged: Damaged, at: Offset) -> Error {
    Error::Damaged(format!("{} at byte {:#x} of the volume", damaged.0, at.0))
}
