//! One attempt at an operation: a view of the state that asks for locks before every use, says
//! what is missing, and collects changes that are made all together or not at all.

mod cancel;
mod driver;

use blockstore::{Offset, PAGE, SECTOR};
use lockservice::{Mode, Name};
use world::Wall;

use crate::{
    error::Error,
    fs::Fs,
    layout::{
        Damaged,
        bitmap::Bitmap,
        dirpage::DirPage,
        geometry::{InodeNo, LOCK_INODES, Run, Use},
        hash::NameHash,
        inode::{FileType, InodeBlock, Stamp},
        text::TextPage,
    },
    state::{Content, Open, State},
};

/// What an attempt is missing. The driver provides it and tries again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Need {
    /// A lock.
    Lock(Name, Mode),
    /// The lock of an inode that was found in a directory.
    Entry(Found, Mode),
    /// That reads and writes under a lock are not held back at its gate.
    Passage(Name),
    /// An inode in memory.
    Inode(InodeNo),
    /// A metadata page in memory: where, under which lock, of which kind.
    Page(Offset, Name, PageKind),
    /// File pages in memory: the first, how many.
    Data(InodeNo, u64, u64),
    /// No write-back of this inode under way.
    Quiet(InodeNo),
    /// The data of this inode on the disk.
    Clean(InodeNo),
    /// Room in the cache for data.
    Room,
    /// Room in the cache for metadata: what was changed, in its place.
    Placing,
    /// So many bytes of space on the disk.
    Space(u64),
    /// The same for metadata, of which a full disk takes a little more.
    Growth(u64),
    /// A journal, for the first change after a read-only start.
    Journal,
    /// Room for changes: push the log.
    Push,
    /// A segment to take inodes from.
    InodeSegment,
    /// A segment to take runs from.
    SpaceSegment,
}

/// An inode, and where its name is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Found {
    pub dir: InodeNo,
    pub hash: NameHash,
    pub ino: InodeNo,
}

/// What a metadata page holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PageKind {
    Directory,
    /// A directory that is gone through from page to page.
    Listing,
    Map,
    Text,
}

/// Why an attempt did not come to its end.
#[derive(Debug)]
pub(crate) enum Stop {
    Need(Need),
    Fail(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Fail(error)
    }
}

impl From<Need> for Stop {
    fn from(need: Need) -> Self {
        Self::Need(need)
    }
}

impl From<Damaged> for Stop {
    fn from(damaged: Damaged) -> Self {
        Self::Fail(Error::Damaged(damaged.0.to_owned()))
    }
}

/// What happens besides when the attempt succeeds.
#[derive(Clone, Copy)]
pub(crate) enum After {
    /// An inode lost its last name.
    Nameless(InodeNo),
    /// An unnamed file got its first name.
    Named(InodeNo),
    /// An inode was freed: nothing of it stays in memory but the inode itself.
    Freed(InodeNo),
    /// Runs past the end of this file can be given back.
    Trim(InodeNo),
    /// A file got a name before it was written back.
    Renamed(InodeNo),
    /// The kernel got a reference.
    Referenced(InodeNo),
    /// An open handle more.
    Opened(InodeNo),
    /// The bit of a reserved run was set.
    Unreserve(Offset, u32),
    /// A run of metadata was freed: its pages are nobody's any more.
    Unpaged(Run),
    /// All that was to be written of this file goes into the next record.
    Inlined(InodeNo),
}

/// Changed bytes that wait for a push before operations must wait, too: a transaction must fit in
/// one record of the log.
pub(crate) const MAX_CHANGED: u64 = 3 << 20;

/// Who attempts, and which gates he passes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    /// An operation: none.
    Operation,
    /// A read, write or truncation of a file: those that are still open.
    Io,
    /// The plan of a write-back, which a revocation may wait for: those of inodes.
    Plan,
    /// The end of a write-back: all, for the revocation waits for it.
    Finish,
}

/// An attempt.
pub(crate) struct Tx<'a> {
    pub fs: &'a Fs,
    pub state: &'a mut State,
    pub used: Vec<(Name, Mode)>,
    pub after: Vec<After>,
    /// What a directory said last.
    pub found: Option<Found>,
    /// Down to which depth the pages of a directory were last seen to be split on the way to a hash. They stay so.
    pub split: Option<(InodeNo, NameHash, u8)>,
    inodes: Vec<(InodeNo, InodeBlock, bool)>,
    pages: Vec<(Offset, Name, Content, bool)>,
    /// How many of the fresh pages replace one that has space on the disk already.
    overwritten: u64,
    now: Option<Wall>,
    access: Access,
    /// Runs reserved in this attempt, and where to look next.
    pub reserving: Vec<(Offset, u32)>,
    pub hints: Vec<((Use, u8), u32)>,
}

impl<'a> Tx<'a> {
    pub(crate) fn new(fs: &'a Fs, state: &'a mut State, access: Access) -> Self {
        Self {
            fs,
            state,
            used: Vec::new(),
            after: Vec::new(),
            found: None,
            split: None,
            inodes: Vec::new(),
            pages: Vec::new(),
            overwritten: 0,
            now: None,
            access,
            reserving: Vec::new(),
            hints: Vec::new(),
        }
    }

    /// The wall time of this attempt.
    pub(crate) fn now(&mut self) -> Stamp {
        let now = *self.now.get_or_insert_with(|| self.fs.world.clock.wall());
        Stamp { seconds: now.seconds, nanos: now.nanos }
    }

    /// Whether `name` may be used in `mode` right now.
    pub(crate) fn is_held(&self, name: Name, mode: Mode) -> bool {
        let gates = &self.state.gates;
        let shut = match self.access {
            Access::Operation => gates.shut(name, mode, false),
            Access::Io => gates.shut(name, mode, true),
            Access::Plan => name.kind() != LOCK_INODES && gates.shut(name, mode, false),
            Access::Finish => false,
        };
        !shut && self.fs.locks.held(name, mode).is_some()
    }

    /// What comes may give the kernel a page of `ino`: a revocation under way knows, or the attempt stops here.
    pub(crate) fn pass(&mut self, ino: InodeNo) -> Result<(), Stop> {
        if self.state.gates.pass(ino.lock()) {
            Ok(())
        } else {
            Err(Need::Passage(ino.lock()).into())
        }
    }

    /// `name` is held in `mode`, or the attempt stops here.
    pub(crate) fn hold(&mut self, name: Name, mode: Mode) -> Result<(), Stop> {
        if self.used.iter().any(|(used, how)| *used == name && *how >= mode) {
            return Ok(());
        }
        self.used.push((name, mode));
        if self.is_held(name, mode) {
            return Ok(());
        }
        Err(match self.place_of(name) {
            Some(found) => Need::Entry(found, mode).into(),
            None => Need::Lock(name, mode).into(),
        })
    }

    /// The inode that `lock` is of, and where it has a name, if that is known.
    fn place_of(&self, lock: Name) -> Option<Found> {
        if let Some(found) = self.found.filter(|found| found.ino.lock() == lock) {
            return Some(found);
        }
        let ino = InodeNo::of_lock(lock)?;
        let inode = &self.state.inodes.get(&ino)?.inode;
        let is_directory = inode.file_type() == Some(FileType::Directory) && !inode.is_free();
        is_directory.then_some(Found { dir: inode.parent, hash: NameHash(0), ino })
    }

    /// The inode, free or not.
    pub(crate) fn inode(&mut self, ino: InodeNo) -> Result<&InodeBlock, Stop> {
        self.hold(ino.lock(), Mode::Shared)?;
        if let Some(i) = self.inodes.iter().position(|(no, ..)| *no == ino) {
            return Ok(&self.inodes[i].1);
        }
        self.fetch_inode(ino)?;
        Ok(&self.state.inodes[&ino].inode)
    }

    /// The inode, which must not be free.
    pub(crate) fn live(&mut self, ino: InodeNo) -> Result<&InodeBlock, Stop> {
        if !ino.is_valid() {
            return Err(Error::Stale.into());
        }
        let inode = self.inode(ino)?;
        if inode.is_free() { Err(Error::Stale.into()) } else { Ok(inode) }
    }

    /// The inode, to be changed.
    pub(crate) fn inode_mut(&mut self, ino: InodeNo) -> Result<&mut InodeBlock, Stop> {
        // What the next record has already takes no more room there.
        if !self.state.inodes.get(&ino).is_some_and(|slot| slot.changed) {
            self.changing()?;
        }
        self.hold(ino.lock(), Mode::Exclusive)?;
        if let Some(i) = self.inodes.iter().position(|(no, ..)| *no == ino) {
            return Ok(&mut self.inodes[i].1);
        }
        self.fetch_inode(ino)?;
        let inode = self.state.inodes[&ino].inode.clone();
        self.inodes.push((ino, inode, false));
        Ok(&mut self.inodes.last_mut().expect("just pushed").1)
    }

    /// Makes `inode` the new inode `ino`, unread.
    pub(crate) fn fresh_inode(&mut self, ino: InodeNo, inode: InodeBlock) -> Result<(), Stop> {
        self.changing()?;
        self.hold(ino.lock(), Mode::Exclusive)?;
        self.inodes.push((ino, inode, true));
        Ok(())
    }

    /// A page of a directory under `lock`.
    pub(crate) fn directory(&mut self, at: Offset, lock: Name) -> Result<&DirPage, Stop> {
        match self.page(at, lock, PageKind::Directory)? {
            Content::Directory(page) => Ok(page),
            _ => Err(Error::Damaged("something else where a directory is".into()).into()),
        }
    }

    /// A page of a directory under `lock`, to be changed.
    pub(crate) fn directory_mut(&mut self, at: Offset, lock: Name) -> Result<&mut DirPage, Stop> {
        match self.page_mut(at, lock, PageKind::Directory)? {
            Content::Directory(page) => Ok(page),
            _ => Err(Error::Damaged("something else where a directory is".into()).into()),
        }
    }

    /// A bitmap under `lock`.
    pub(crate) fn map(&mut self, at: Offset, lock: Name) -> Result<&Bitmap, Stop> {
        match self.page(at, lock, PageKind::Map)? {
            Content::Map(map) => Ok(map),
            _ => Err(Error::Damaged("no bitmap where one is".into()).into()),
        }
    }

    /// A bitmap under `lock`, to be changed.
    pub(crate) fn map_mut(&mut self, at: Offset, lock: Name) -> Result<&mut Bitmap, Stop> {
        match self.page_mut(at, lock, PageKind::Map)? {
            Content::Map(map) => Ok(map),
            _ => Err(Error::Damaged("no bitmap where one is".into()).into()),
        }
    }

    /// A page of text under `lock`.
    pub(crate) fn text(&mut self, at: Offset, lock: Name) -> Result<&TextPage, Stop> {
        match self.page(at, lock, PageKind::Text)? {
            Content::Text(page) => Ok(page),
            _ => Err(Error::Damaged("no text where one is".into()).into()),
        }
    }

    /// A page of text under `lock`, to be changed.
    pub(crate) fn text_mut(&mut self, at: Offset, lock: Name) -> Result<&mut TextPage, Stop> {
        match self.page_mut(at, lock, PageKind::Text)? {
            Content::Text(page) => Ok(page),
            _ => Err(Error::Damaged("no text where one is".into()).into()),
        }
    }

    /// Makes `content` the page at `at`, unread.
    pub(crate) fn fresh(&mut self, at: Offset, lock: Name, content: Content) {
        self.pages.push((at, lock, content, true));
    }

    /// As [`Tx::fresh`], for a page that exists: the new content takes no further space.
    pub(crate) fn overwrite(&mut self, at: Offset, lock: Name, content: Content) {
        if let Some(page) = self.pages.iter_mut().find(|(no, .., fresh)| *no == at && *fresh) {
            page.2 = content;
        } else {
            self.fresh(at, lock, content);
            self.overwritten += 1;
        }
    }

    fn page(&mut self, at: Offset, lock: Name, kind: PageKind) -> Result<&Content, Stop> {
        self.hold(lock, Mode::Shared)?;
        if let Some(i) = self.pages.iter().position(|(no, ..)| *no == at) {
            return Ok(&self.pages[i].2);
        }
        self.fetch_page(at, lock, kind)?;
        Ok(&self.state.pages[&at].content)
    }

    fn page_mut(&mut self, at: Offset, lock: Name, kind: PageKind) -> Result<&mut Content, Stop> {
        // The log may wait for this write-back; and there are few bitmaps.
        let is_awaited = matches!(self.access, Access::Plan | Access::Finish);
        if !is_awaited || kind != PageKind::Map {
            self.changing()?;
        }
        self.hold(lock, Mode::Exclusive)?;
        if let Some(i) = self.pages.iter().position(|(no, ..)| *no == at) {
            return Ok(&mut self.pages[i].2);
        }
        self.fetch_page(at, lock, kind)?;
        let content = self.state.pages[&at].content.clone();
        self.pages.push((at, lock, content, false));
        Ok(&mut self.pages.last_mut().expect("just pushed").2)
    }

    /// Changes are possible at all and have room, or the attempt stops here.
    pub(crate) fn changing(&self) -> Result<(), Stop> {
        if self.fs.config.read_only {
            self.fs.check_upgraded()?;
        }
        if self.state.changed_bytes > MAX_CHANGED {
            return Err(Need::Push.into());
        }
        let can_wait = matches!(self.access, Access::Operation | Access::Io);
        if can_wait && self.state.metadata_overflows(self.fs.config.cache_bytes) {
            return Err(Need::Placing.into());
        }
        Ok(())
    }

    fn fetch_inode(&mut self, ino: InodeNo) -> Result<(), Stop> {
        if let Some(slot) = self.state.inodes.get_mut(&ino) {
            slot.touched = true;
            return Ok(());
        }
        let Some(image) = self.state.in_log(ino.address()) else {
            return Err(Need::Inode(ino).into());
        };
        let inode = InodeBlock::decode(image)?.ok_or(Damaged("an inode in the log is blank"))?;
        self.state.add_inode(ino, inode, false);
        Ok(())
    }

    fn fetch_page(&mut self, at: Offset, lock: Name, kind: PageKind) -> Result<(), Stop> {
        if let Some(page) = self.state.pages.get_mut(&at) {
            page.touched = true;
            return Ok(());
        }
        let Some(image) = self.state.in_log(at) else {
            return Err(Need::Page(at, lock, kind).into());
        };
        let content = decode_page(image, kind)?;
        if let Some(ino) = InodeNo::of_lock(lock) {
            self.inode(ino)?;
        }
        if self.state.add_page(at, content, lock) {
            Ok(())
        } else {
            Err(Need::Page(at, lock, kind).into())
        }
    }

    /// What is made takes space on the disk as data does: it was granted, or the attempt stops here.
    pub(crate) fn draw(&mut self) -> Result<(), Stop> {
        let inodes = self.inodes.iter().filter(|(.., fresh)| *fresh).count() as u64;
        let pages = self.pages.iter().filter(|(.., fresh)| *fresh).count() as u64;
        let takes = inodes * SECTOR + (pages - self.overwritten) * PAGE;
        if takes > self.state.credit {
            return Err(Need::Growth(takes).into());
        }
        self.state.credit -= takes;
        self.state.drawn |= takes > 0;
        Ok(())
    }

    /// Makes all changes.
    pub(crate) fn commit(self) {
        let state = self.state;
        for (ino, inode, fresh) in self.inodes {
            match state.inodes.get_mut(&ino) {
                Some(slot) => {
                    slot.inode = inode;
                    if fresh {
                        slot.ragged = false;
                        slot.size = slot.inode.size;
                    } else if !slot.has_data() {
                        slot.size = slot.inode.size;
                    }
                    slot.touched = true;
                }
                None => {
                    state.add_inode(ino, inode, fresh);
                }
            }
            state.inode_changed(ino);
        }
        for (at, lock, content, fresh) in self.pages {
            let base = match state.pages.get_mut(&at) {
                Some(page) => {
                    let old = std::mem::replace(&mut page.content, content);
                    if fresh {
                        page.base = None;
                    }
                    (!fresh).then_some(old)
                }
                None => {
                    state.add_page(at, content, lock);
                    None
                }
            };
            state.page_changed(at, base);
        }
        state.segments.reserved.extend(self.reserving);
        state.segments.run_hints.extend(self.hints);
        for after in self.after {
            Self::finish(self.fs, state, after);
        }
    }

    fn finish(fs: &Fs, state: &mut State, after: After) {
        match after {
            After::Nameless(ino) => {
                if state.opens.contains_key(&ino) {
                    state.nameless.insert(ino);
                } else {
                    state.orphans.insert(ino);
                    if fs.is_sole(ino) {
                        state.drop_data(ino);
                    }
                }
            }
            After::Named(ino) => {
                state.nameless.remove(&ino);
                state.orphans.remove(&ino);
                state.elsewhere.remove(&ino);
            }
            After::Freed(ino) => {
                state.orphans.remove(&ino);
                state.trims.remove(&ino);
                state.drop_data(ino);
            }
            After::Trim(ino) => {
                state.trims.insert(ino);
            }
            After::Renamed(ino) => {
                state.renamed.insert(ino);
            }
            After::Referenced(ino) => *state.lookups.entry(ino).or_default() += 1,
            After::Opened(ino) => {
                let generation = state.inodes.get(&ino).map_or(0, |slot| slot.inode.generation);
                let open = state.opens.entry(ino).or_default();
                *open = Open { handles: open.handles + 1, generation };
            }
            After::Unpaged(run) => {
                state.drop_pages(run.address(), Offset(run.address().0 + run.bytes()));
            }
            After::Inlined(ino) => {
                let stamp = state.number();
                if let Some(slot) = state.inodes.get_mut(&ino) {
                    slot.stamp = stamp;
                }
                state.note_dirty(ino, fs.world.clock.now());
            }
            After::Unreserve(at, bit) => {
                state.segments.reserved.remove(&(at, bit));
            }
        }
    }
}

impl State {
    /// Forgets the data of a file that nobody will read again, written back or not.
    pub(crate) fn drop_data(&mut self, ino: InodeNo) {
        // An unnamed file may have been linked since this mount listed it as an orphan.
        let slot = self.inodes.get_mut(&ino).filter(|slot| slot.inode.links == 0);
        let Some(slot) = slot else { return };
        let delta = slot.data.clear();
        slot.size = slot.inode.size;
        slot.failed = None;
        if let Some(number) = slot.dirty.take() {
            self.dirty.remove(&number);
        }
        self.account(delta);
    }
}

/// The content of a page that the disk or the log gave.
pub(crate) fn decode_page(bytes: &[u8], kind: PageKind) -> Result<Content, Damaged> {
    Ok(match kind {
        PageKind::Directory | PageKind::Listing => Content::Directory(DirPage::decode(bytes)?),
        PageKind::Map => Content::Map(Bitmap::decode(bytes)?),
        PageKind::Text => Content::Text(TextPage::decode(bytes)?),
    })
}
