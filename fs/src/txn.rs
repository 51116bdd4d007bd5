//! Transactions. A [`Tx`] is one attempt at an operation, and runs under the state mutex.
//!
//! The attempt checks the lock before each use of an object, and stages its changes on copies. It
//! either succeeds and applies all changes together, or stops with a [`Need`]. The driver then
//! provides what was missing and starts a new attempt.

pub(crate) mod cancel;
mod copies;
pub(crate) mod driver;
pub(crate) mod guard;
pub(crate) mod loans;
mod need;
pub(crate) mod retry;

use std::sync::atomic::Ordering;

use blockstore::{Offset, PAGE, SECTOR};
use lockservice::{Mode, Name};
use world::Wall;

pub(crate) use self::need::{Found, Need, PageKind, RecalledUsage, Stop};
use crate::{
    barrier::state::BarrierHold,
    cache::state::entry::{CachedPage, Content},
    context::Context,
    error::Error,
    journal::state::MAX_UNCOMMITTED_BYTES,
    layout::{
        Damaged,
        bitmap::Bitmap,
        dirpage::DirPage,
        geometry::{Extent, InodeNo, LOCK_INODES, LOCK_SNAPSHOT_FILES},
        hash::NameHash,
        inode::{FileType, InodeBlock, Timestamp},
        text::TextPage,
    },
    space::state::{BitmapBit, ExtentClass},
    state::State,
};

/// A change of the state that is applied only if the attempt succeeds.
#[derive(Clone, Copy)]
pub(crate) enum Effect {
    /// An inode lost its last name.
    Unlinked(InodeNo),
    /// An unnamed file got its first name.
    Linked(InodeNo),
    /// An inode was freed, so its cached data is dropped.
    Freed(InodeNo),
    /// A file has extents past its end that can be freed.
    Truncated(InodeNo),
    /// A file got a new name while it was dirty.
    Renamed(InodeNo),
    /// A directory got a new name. Any closed file may lie below it.
    RenamedDirectory,
    /// The kernel got a reference.
    Referenced(InodeNo),
    /// A handle was opened.
    Opened(InodeNo),
    /// A file without a name stays open until the kernel forgets it.
    Kept(InodeNo),
    /// The bit of a reserved extent was set.
    Unreserve(Extent),
    /// A metadata extent was freed, so its cached pages are dropped.
    DropPages(Extent),
    /// All dirty data of a file went into the next record.
    Inlined(InodeNo),
}

/// The kind of a transaction, which determines the gates that it passes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    /// An ordinary operation. Passes no gate.
    Operation,
    /// A read, write or truncation of a file. Passes gates that are still open.
    Io,
    /// The planning of a write-back. Passes the gates of inodes, because their revocation may be
    /// waiting for it.
    Plan,
    /// The end of a write-back or reclaim. Passes all gates, because revocations wait for it.
    Finish,
}

/// The depth at which a search has found the leaf for `hash` in the directory `dir`.
#[derive(Clone, Copy)]
pub(crate) struct FoundLeaf {
    pub dir: InodeNo,
    pub hash: NameHash,
    pub depth: u8,
}

/// One attempt at an operation.
pub(crate) struct Tx<'a> {
    pub ctx: &'a Context,
    pub state: &'a mut State,
    /// The locks that the attempt has asked for.
    used_locks: Vec<(Name, Mode)>,
    pub effects: Vec<Effect>,
    /// The result of the last directory lookup.
    pub last_found: Option<Found>,
    /// The depth of the leaf that the last search reached, by directory and hash. Pages never
    /// merge, so the next search for that hash can start there.
    pub last_leaf: Option<FoundLeaf>,
    /// Staged inodes. The flag marks those that are new rather than changed.
    inodes: Vec<(InodeNo, InodeBlock, bool)>,
    /// Staged metadata pages, with their locks and the same flag.
    pages: Vec<(Offset, Name, Content, bool)>,
    /// How many of the new pages replace one that already has space on the disk.
    overwritten: u64,
    now: Option<Wall>,
    access: Access,
    expected: guard::ExpectedFiles,
    /// Set if the attempt changes nothing, and may use loans in place of shared locks.
    borrowing: Option<loans::Borrowing>,
    /// Unset in an attempt that the driver does not run.
    loan_policy: Option<&'a dyn loans::LoanPolicy>,
    /// The throttle has admitted this write, so the write may exceed the dirty limit.
    pub admitted: bool,
    /// The usage of a quota that an earlier attempt asked for.
    pub recalled: Option<Box<RecalledUsage>>,
    /// Extents reserved in this attempt, by bitmap address and bit.
    pub reservations: Vec<BitmapBit>,
    /// Where the next search for a free extent of each class starts.
    pub hints: Vec<(ExtentClass, u32)>,
}

impl<'a> Tx<'a> {
    pub(crate) fn new(ctx: &'a Context, state: &'a mut State, access: Access) -> Self {
        Self {
            ctx,
            state,
            used_locks: Vec::new(),
            effects: Vec::new(),
            last_found: None,
            last_leaf: None,
            inodes: Vec::new(),
            pages: Vec::new(),
            overwritten: 0,
            now: None,
            access,
            expected: [None; 2],
            borrowing: None,
            loan_policy: None,
            admitted: false,
            recalled: None,
            reservations: Vec::new(),
            hints: Vec::new(),
        }
    }

    /// The wall time of this attempt.
    pub(crate) fn now(&mut self) -> Timestamp {
        let now = *self.now.get_or_insert_with(|| self.ctx.world.clock.wall());
        Timestamp { seconds: now.seconds, nanos: now.nanos }
    }

    /// Whether `name` may be used in `mode` right now.
    pub(crate) fn is_held(&self, name: Name, mode: Mode) -> bool {
        let gates = &self.state.gates;
        let is_blocked = match self.access {
            Access::Operation => gates.blocks(name, mode),
            Access::Io => gates.blocks_io(name, mode),
            Access::Plan => name.kind() != LOCK_INODES && gates.blocks(name, mode),
            Access::Finish => false,
        };
        !is_blocked
            && !self.is_blocked_by_loan(name, mode)
            && self.ctx.locks.held(name, mode).is_some()
    }

    /// Registers I/O that may give the kernel a page of `ino` with any revocation in progress.
    /// Stops the attempt while that revocation has paused I/O.
    pub(crate) fn register_io(&mut self, ino: InodeNo) -> Result<(), Stop> {
        if self.state.gates.register_io(ino.lock()) {
            Ok(())
        } else {
            Err(Need::IoResumed(ino.lock()).into())
        }
    }

    /// Stops the attempt unless `name` is held in `mode`, or a loan stands in for the lock.
    pub(crate) fn hold(&mut self, name: Name, mode: Mode) -> Result<(), Stop> {
        if self.used_locks.iter().any(|(used, held_mode)| *used == name && *held_mode >= mode) {
            return Ok(());
        }
        if name == LOCK_SNAPSHOT_FILES {
            return Err(Error::ReadOnly.into());
        }
        self.used_locks.push((name, mode));
        if self.is_held(name, mode) {
            self.state.turns.on_use(name);
            if let Some(ino) = InodeNo::of_lock(name).filter(|_| mode == Mode::Exclusive) {
                self.state.prefetch.upgrades.on_use(ino, || self.ctx.world.clock.now());
            }
            return Ok(());
        }
        if let Some(outcome) = self.hold_by_loan(name, mode) {
            // A retry need not pin this lock, and a repeated use in this attempt must check again.
            self.used_locks.pop();
            return Ok(outcome?);
        }
        if let Some(ino) = InodeNo::of_lock(name).filter(|_| mode == Mode::Exclusive)
            && self.state.cache.inode(ino).is_none_or(|cached| !cached.is_regular())
        {
            self.state.prefetch.taken_directories.on_request(ino, self.ctx.world.clock.now());
        }
        Err(match self.entry_of(name) {
            Some(found) => Need::Entry(found, mode).into(),
            None => Need::Lock(name, mode).into(),
        })
    }

    /// The directory entry of the inode that `lock` protects, if it is known.
    fn entry_of(&self, lock: Name) -> Option<Found> {
        if let Some(found) = self.last_found.filter(|found| found.ino.lock() == lock) {
            return Some(found);
        }
        let ino = InodeNo::of_lock(lock)?;
        let inode = &self.state.cache.inode(ino)?.inode;
        let is_directory = inode.file_type() == Some(FileType::Directory) && !inode.is_free();
        is_directory.then_some(Found { dir: inode.parent, hash: NameHash(0), ino })
    }

    /// The inode, free or not.
    pub(crate) fn inode(&mut self, ino: InodeNo) -> Result<&InodeBlock, Stop> {
        self.hold(ino.lock(), Mode::Shared)?;
        if let Some(i) = self.inodes.iter().position(|(staged, ..)| *staged == ino) {
            return Ok(&self.inodes[i].1);
        }
        if self.loan(ino).is_none() {
            self.fetch_inode(ino)?;
        }
        Ok(self.loan(ino).map_or_else(|| &self.state.cache[ino].inode, |loan| &loan.inode))
    }

    /// The inode, which must be neither free nor another file than the caller expects.
    pub(crate) fn live(&mut self, ino: InodeNo) -> Result<&InodeBlock, Stop> {
        if !ino.is_valid() && !ino.is_in_snapshots() {
            return Err(Error::Stale.into());
        }
        if let Some(opened) = self.state.borrowed.opened_generation(ino)
            && self.inode(ino)?.generation != opened
        {
            // The lender died before it committed the creation, and the number was used again.
            return Err(Error::Stale.into());
        }
        let expected = self.expected.into_iter().flatten().find(|file| file.ino == ino);
        let inode = self.inode(ino)?;
        let is_other = expected.is_some_and(|file| file.generation != u64::from(inode.generation));
        if inode.is_free() || is_other { Err(Error::Stale.into()) } else { Ok(inode) }
    }

    /// A staged copy of the inode, for changing.
    pub(crate) fn inode_mut(&mut self, ino: InodeNo) -> Result<&mut InodeBlock, Stop> {
        // An inode that is already in the next record takes no more space there.
        let is_changed = self.state.cache.inode(ino).is_some_and(|cached| cached.changed);
        if !is_changed {
            self.prepare_change()?;
        }
        self.hold(ino.lock(), Mode::Exclusive)?;
        if let Some(i) = self.inodes.iter().position(|(staged, ..)| *staged == ino) {
            return Ok(&mut self.inodes[i].1);
        }
        self.fetch_inode(ino)?;
        if !is_changed {
            self.pay_for_copy(ino.address())?;
        }
        let inode = self.state.cache[ino].inode.clone();
        self.inodes.push((ino, inode, false));
        Ok(&mut self.inodes.last_mut().expect("just pushed").1)
    }

    /// Stages `inode` as the new inode `ino`, without reading the old one.
    pub(crate) fn create_inode(&mut self, ino: InodeNo, inode: InodeBlock) -> Result<(), Stop> {
        self.prepare_change()?;
        self.hold(ino.lock(), Mode::Exclusive)?;
        self.pay_for_copy(ino.address())?;
        self.inodes.push((ino, inode, true));
        Ok(())
    }

    /// The directory page at `at`, which `lock` protects.
    pub(crate) fn directory(&mut self, at: Offset, lock: Name) -> Result<&DirPage, Stop> {
        match self.page(at, lock, PageKind::Directory)? {
            Content::Directory(page) => Ok(page),
            _ => Err(Error::Damaged("expected a directory page".into()).into()),
        }
    }

    /// A staged copy of the directory page at `at`.
    pub(crate) fn directory_mut(&mut self, at: Offset, lock: Name) -> Result<&mut DirPage, Stop> {
        match self.page_mut(at, lock, PageKind::Directory)? {
            Content::Directory(page) => Ok(page),
            _ => Err(Error::Damaged("expected a directory page".into()).into()),
        }
    }

    /// The bitmap at `at`, which `lock` protects.
    pub(crate) fn bitmap(&mut self, at: Offset, lock: Name) -> Result<&Bitmap, Stop> {
        match self.page(at, lock, PageKind::Bitmap)? {
            Content::Bitmap(bitmap) => Ok(bitmap),
            _ => Err(Error::Damaged("expected a bitmap page".into()).into()),
        }
    }

    /// A staged copy of the bitmap at `at`.
    pub(crate) fn bitmap_mut(&mut self, at: Offset, lock: Name) -> Result<&mut Bitmap, Stop> {
        match self.page_mut(at, lock, PageKind::Bitmap)? {
            Content::Bitmap(bitmap) => Ok(bitmap),
            _ => Err(Error::Damaged("expected a bitmap page".into()).into()),
        }
    }

    /// The text page at `at`, which `lock` protects.
    pub(crate) fn text(&mut self, at: Offset, lock: Name) -> Result<&TextPage, Stop> {
        match self.page(at, lock, PageKind::Text)? {
            Content::Text(page) => Ok(page),
            _ => Err(Error::Damaged("expected a text page".into()).into()),
        }
    }

    /// A staged copy of the text page at `at`.
    pub(crate) fn text_mut(&mut self, at: Offset, lock: Name) -> Result<&mut TextPage, Stop> {
        match self.page_mut(at, lock, PageKind::Text)? {
            Content::Text(page) => Ok(page),
            _ => Err(Error::Damaged("expected a text page".into()).into()),
        }
    }

    /// Stages `content` as the new page at `at`, without reading the old one.
    pub(crate) fn create_page(&mut self, at: Offset, lock: Name, content: Content) {
        self.pages.push((at, lock, content, true));
    }

    /// As [`Tx::create_page`], for a page that exists: the new content takes no further space.
    pub(crate) fn overwrite(&mut self, at: Offset, lock: Name, content: Content) {
        if let Some(page) =
            self.pages.iter_mut().find(|(staged, .., is_new)| *staged == at && *is_new)
        {
            page.2 = content;
        } else {
            self.create_page(at, lock, content);
            self.overwritten += 1;
        }
    }

    fn page(&mut self, at: Offset, lock: Name, kind: PageKind) -> Result<&Content, Stop> {
        self.hold(lock, Mode::Shared)?;
        if let Some(i) = self.pages.iter().position(|(staged, ..)| *staged == at) {
            return Ok(&self.pages[i].2);
        }
        if let Some(ino) = InodeNo::of_lock(lock).filter(|ino| self.loan(*ino).is_some()) {
            return self.borrowed_page(ino, at);
        }
        self.fetch_page(at, lock, kind)?;
        Ok(&self.cached_page(at).content)
    }

    fn page_mut(&mut self, at: Offset, lock: Name, kind: PageKind) -> Result<&mut Content, Stop> {
        // The commit may be waiting for this write-back, so it must not wait for the commit.
        // Bitmaps are few, so the record stays bounded.
        let is_write_back = matches!(self.access, Access::Plan | Access::Finish);
        if !is_write_back || kind != PageKind::Bitmap {
            self.prepare_change()?;
        }
        self.hold(lock, Mode::Exclusive)?;
        if let Some(i) = self.pages.iter().position(|(staged, ..)| *staged == at) {
            return Ok(&mut self.pages[i].2);
        }
        self.fetch_page(at, lock, kind)?;
        if kind != PageKind::Bitmap {
            self.pay_for_copy(at)?;
        }
        let content = self.cached_page(at).content.clone();
        self.pages.push((at, lock, content, false));
        Ok(&mut self.pages.last_mut().expect("just pushed").2)
    }

    /// Stops an operation while a snapshot is taken. Write-back passes, because the snapshot waits
    /// for it.
    pub(crate) fn need_barrier(&self) -> Result<(), Stop> {
        let may_change = self.state.barrier.hold == BarrierHold::Held
            || matches!(self.access, Access::Plan | Access::Finish);
        if may_change { Ok(()) } else { Err(Need::Barrier.into()) }
    }

    /// Stops the attempt unless the mount is writable and the next record and the cache have space
    /// for a change.
    pub(crate) fn prepare_change(&mut self) -> Result<(), Stop> {
        if self.ctx.config.read_only {
            self.check_upgraded()?;
        }
        self.need_barrier()?;
        let can_wait = matches!(self.access, Access::Operation | Access::Io);
        if self.state.journal.uncommitted_bytes() > MAX_UNCOMMITTED_BYTES {
            return Err(Need::Commit.into());
        }
        if can_wait && self.state.exceeds_metadata_limit(self.ctx.config.cache_bytes) {
            return Err(Need::MetadataMemory.into());
        }
        Ok(())
    }

    /// Stops the attempt unless a file system that was started read-only can take a change now.
    fn check_upgraded(&self) -> Result<(), Stop> {
        if self.ctx.has_journal() {
            Ok(())
        } else if self.ctx.may_upgrade.load(Ordering::Relaxed) {
            Err(Need::Journal.into())
        } else {
            Err(Error::ReadOnly.into())
        }
    }

    /// The page at `at`, after [`Tx::fetch_page`] has succeeded.
    fn cached_page(&self, at: Offset) -> &CachedPage {
        self.state.cache.page(at).expect("the page was just fetched")
    }

    fn fetch_inode(&mut self, ino: InodeNo) -> Result<(), Stop> {
        if let Some(cached) = self.state.cache.inode_mut(ino) {
            cached.referenced = true;
            return Ok(());
        }
        if self.state.cache.unpack(ino) {
            return Ok(());
        }
        let Some(image) = self.state.journal.image(ino.address()) else {
            return Err(Need::Inode(ino).into());
        };
        let inode = InodeBlock::decode(image)?.ok_or(Damaged("a journaled inode is blank"))?;
        self.state.cache.insert_inode(ino, inode, false);
        Ok(())
    }

    fn fetch_page(&mut self, at: Offset, lock: Name, kind: PageKind) -> Result<(), Stop> {
        if let Some(page) = self.state.cache.page_mut(at) {
            page.referenced = true;
            return Ok(());
        }
        let Some(image) = self.state.journal.image(at) else {
            return Err(Need::Page(at, lock, kind).into());
        };
        let content = decode_page(image, kind)?;
        if let Some(ino) = InodeNo::of_lock(lock) {
            self.inode(ino)?;
        }
        if self.state.cache.insert_page(at, content, lock) {
            Ok(())
        } else {
            Err(Need::Page(at, lock, kind).into())
        }
    }

    /// Charges the space of new inodes and pages to the credit, or stops the attempt.
    fn charge_space(&mut self) -> Result<(), Stop> {
        let inodes = self.inodes.iter().filter(|(.., is_new)| *is_new).count() as u64;
        let pages: Vec<Offset> =
            self.pages.iter().filter(|(.., is_new)| *is_new).map(|(at, ..)| *at).collect();
        pages.iter().try_for_each(|at| self.pay_for_copy(*at))?;
        self.charge_metadata(inodes * SECTOR + (pages.len() as u64 - self.overwritten) * PAGE)
    }

    /// Charges `bytes` to the credit, or stops the attempt. A full disk allows some overdrafts.
    pub(crate) fn charge_metadata(&mut self, bytes: u64) -> Result<(), Stop> {
        if self.state.credit.try_charge(bytes) {
            Ok(())
        } else {
            Err(Need::MetadataCredit(bytes).into())
        }
    }

    /// Applies all staged changes and effects to the state.
    fn apply(self) {
        let state = self.state;
        for (ino, inode, is_new) in self.inodes {
            state.cache.store_inode(ino, inode, is_new);
            state.inode_changed(ino);
        }
        for (at, lock, content, is_new) in self.pages {
            let base = state.cache.store_page(at, lock, content, is_new);
            state.journal.page_changed(&mut state.cache, at, base);
        }
        state.allocator.apply(self.reservations, self.hints);
        for effect in self.effects {
            effect.apply(self.ctx, state);
        }
    }
}

impl Effect {
    fn apply(self, ctx: &Context, state: &mut State) {
        match self {
            Self::Unlinked(ino) => {
                let is_open = state.open_files.is_open(ino);
                state.reclaim.add_unlinked(ino, is_open);
                if !is_open && ctx.is_sole_user(ino) {
                    state.drop_data(ino);
                }
            }
            Self::Linked(ino) => state.reclaim.on_linked(ino),
            Self::Freed(ino) => {
                state.reclaim.dequeue(ino);
                state.drop_data(ino);
            }
            Self::Truncated(ino) => state.reclaim.add_truncated(ino),
            Self::Renamed(ino) => state.journal.add_renamed(ino),
            Self::RenamedDirectory => state.commit_after_closed_files(),
            Self::Referenced(ino) => state.open_files.add_lookup(ino),
            Self::Opened(ino) => {
                let cached = state.cache.inode(ino).map(|cached| cached.inode.generation);
                state.open_files.open(ino, state.borrowed.on_open(ino).or(cached).unwrap_or(0));
            }
            Self::Kept(ino) => state.open_files.keep(ino, state.cache[ino].inode.generation),
            Self::DropPages(extent) => {
                state
                    .cache
                    .remove_pages(extent.address()..Offset(extent.address().0 + extent.bytes()));
            }
            Self::Inlined(ino) => {
                state.cache.advance_disk_epoch(ino);
                state.update_writeback_queue(ino, ctx.world.clock.now());
            }
            Self::Unreserve(extent) => {
                state.unreserve(extent);
                state.intents.on_unreserved(extent, state.journal.last_change());
            }
        }
    }
}

/// Decodes a page that was read from the disk or the journal.
pub(crate) fn decode_page(bytes: &[u8], kind: PageKind) -> Result<Content, Damaged> {
    Ok(match kind {
        PageKind::Directory | PageKind::Listing => Content::Directory(DirPage::decode(bytes)?),
        PageKind::Bitmap => Content::Bitmap(Bitmap::decode(bytes)?),
        PageKind::Text => Content::Text(TextPage::decode(bytes)?),
    })
}
