//! What a mount keeps in memory, under one mutex: inodes, metadata pages, file pages, what of it
//! is changed and not on the disk, and which locks are on their way out.
//!
//! Nothing here waits or does I/O. Who may use what is asked in `tx`; how things get in and out
//! of memory is told in `load` and `writeout`.

pub(crate) mod advisory;
pub(crate) mod cache;
pub(crate) mod gates;
pub(crate) mod journal;
pub(crate) mod throttle;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

use blockstore::{Offset, PAGE};
use bytes::Bytes;
use lockservice::Name;
use world::Time;

use self::{
    advisory::Claims,
    cache::{
        evict::Key,
        file_pages::{Delta, FilePages, on_disk, runs_from},
    },
    gates::Gates,
    journal::{blocks::Homes, inline::InlinePages},
    throttle::Throttle,
};
use crate::{
    cache::prefetch::Ahead,
    error::Error,
    layout::{
        bitmap::Bitmap,
        dirpage::DirPage,
        geometry::{InodeNo, SegmentNo, Use},
        hash::HashKey,
        inode::{FileType, InodeBlock},
        record::Change,
        text::TextPage,
    },
};

/// So many times a mount makes something on a full disk, and then no more.
pub(crate) const LAST_MADE: u32 = 1000;
/// What an inode costs in memory, about.
pub(crate) const INODE_COST: u64 = 1024;
/// What a metadata page costs in memory, about.
pub(crate) const PAGE_COST: u64 = 4096 + 256;
/// What a changed metadata page takes in the log, at most.
pub(crate) const PAGE_CHANGE: u64 = 4096 + 64;

/// An inode in memory.
pub(crate) struct Slot {
    /// As it may be written to the log: runs and size of a file cover only flushed data.
    pub inode: InodeBlock,
    /// The size of a file as everybody sees it.
    pub size: u64,
    /// File pages.
    pub data: FilePages,
    /// Changed since the last push of the log.
    pub changed: bool,
    /// A write-back of its data is under way; runs and size must not shrink meanwhile.
    pub writing: bool,
    /// Bytes past the end may be in its runs on the disk: discard them before the size grows.
    pub ragged: bool,
    /// Pages that are being discarded: whatever the disk still has of them, they are zeros.
    pub clearing: Range<u64>,
    /// It is in the queue of inodes with something to write back, under this number.
    pub dirty: Option<u64>,
    /// Used since the evictor last came by.
    pub touched: bool,
    /// Changes whenever what the disk holds for it may have changed, see `load`.
    pub stamp: u64,
    /// A write-back that failed and was told to nobody yet.
    pub failed: Option<Error>,
    /// The latest write-back found no space, whether that was told or not: another may find some.
    pub starved: bool,
    /// Metadata pages of this inode in memory: they leave before it does.
    pub pages: u32,
}

impl Slot {
    /// Whether it is a regular file.
    pub(crate) fn has_data(&self) -> bool {
        self.inode.file_type() == Some(FileType::Regular)
    }

    /// Whether the disk may have bytes for a page that is not in memory.
    pub(crate) fn on_disk(&self, page: u64) -> bool {
        !self.clearing.contains(&page) && on_disk(&self.inode, page) && self.may_have_data(page)
    }

    /// Whether a page is not in memory, and the disk may have it.
    pub(crate) fn is_missing(&self, page: u64) -> bool {
        !self.data.has(page) && self.on_disk(page)
    }

    /// Whether something must be written back.
    pub(crate) fn needs_write_back(&self) -> bool {
        self.data.dirty() > 0 || (self.has_data() && self.size != self.inode.size)
    }

    /// Where the disk may have bytes behind the end that it knows, over which the file has grown: they must read as
    /// zeros first. Not if all of that is written over anyway, as by who appends.
    pub(crate) fn stale_behind(&self) -> Vec<(Offset, u64)> {
        let grows = self.ragged && self.size > self.inode.size;
        let behind = self.inode.size.next_multiple_of(PAGE);
        let is_written = |page| self.data.get(page).is_some_and(|page| page.dirty.is_some());
        if !grows || (behind / PAGE..self.size.div_ceil(PAGE)).all(is_written) {
            return Vec::new();
        }
        runs_from(&self.inode, behind)
    }
}

/// The content of a metadata page.
#[derive(Clone)]
pub(crate) enum Content {
    /// A page of a directory.
    Directory(DirPage),
    /// A bitmap.
    Map(Bitmap),
    /// A long symlink target, or extended attributes.
    Text(TextPage),
}

impl Content {
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Directory(page) => page.bytes(),
            Self::Map(map) => map.bytes(),
            Self::Text(page) => page.bytes(),
        }
    }

    /// Whether this is a bitmap that was never in the log and has no bit set.
    pub(crate) fn is_blank(&self) -> bool {
        matches!(self, Self::Map(map) if map.is_blank())
    }
}

/// A metadata page in memory.
pub(crate) struct Page {
    pub content: Content,
    /// The lock that protects it.
    pub lock: Name,
    /// What the log knows of it, if it was changed since and the log knows it at all.
    pub base: Option<Content>,
    pub changed: bool,
    /// What it counts for in `changed_bytes`.
    pub weight: u64,
    pub touched: bool,
}

/// Segments that this mount allocates from, and where it looks first.
#[derive(Default)]
pub(crate) struct Segments {
    pub inodes: Option<SegmentNo>,
    pub inode_hint: u32,
    pub space: Option<SegmentNo>,
    pub run_hints: BTreeMap<(Use, u8), u32>,
    /// Runs that a write-back took and whose bits are not set yet, by bitmap page and bit.
    pub reserved: BTreeSet<(Offset, u32)>,
}

/// Counters.
#[derive(Default)]
pub(crate) struct Counters {
    pub operations: u64,
    pub waits: u64,
    pub pushes: u64,
    pub revocations: u64,
}

/// Everything under the mutex.
pub(crate) struct State {
    pub hash_key: HashKey,
    /// Why every call fails from now on.
    pub dead: Option<Error>,
    /// Nothing was lost with it but the lease.
    pub spare: bool,
    /// No operation is admitted any more, write-out goes on.
    pub closing: bool,
    pub inodes: BTreeMap<InodeNo, Slot>,
    pub pages: BTreeMap<Offset, Page>,
    /// Blocks in the log, not in place; those being written right now are in `homing`.
    pub home: Homes,
    pub homing: Homes,
    /// Pages of files in the log, not in place.
    pub inline: InlinePages,
    /// Moves on whenever metadata was written in place: a read that began before is not kept.
    pub homed: u64,
    /// Beats since there was something to write in place.
    pub home_beats: u64,
    pub changed_inodes: Vec<InodeNo>,
    pub changed_pages: Vec<Offset>,
    /// Those of them that count more than they may take in the log.
    pub unweighed: Vec<Offset>,
    /// Bytes that the changes will take in the log, at most.
    pub changed_bytes: u64,
    /// Number of the last change.
    pub serial: u64,
    /// The changes up to this one are in the log on the disk.
    pub pushed: u64,
    /// Counter of metadata versions.
    pub versions: u64,
    /// Files with something to write back, oldest first, and since when.
    pub dirty: BTreeMap<u64, (InodeNo, Time)>,
    pub dirty_bytes: u64,
    pub throttle: Throttle,
    /// Files that background write-back skips, and how many operations wait for each.
    pub write_back_pauses: BTreeMap<InodeNo, u32>,
    /// Bytes of inodes, pages and file pages in memory.
    pub cached: u64,
    pub clock: VecDeque<Key>,
    /// Keys of the clock that a sweep has still to look at, and how many were left by the last.
    pub sweep: usize,
    pub swept: usize,
    pub next_number: u64,
    pub gates: Gates,
    pub segments: Segments,
    /// Where the disk is being read, from and to.
    pub loading: BTreeMap<Offset, Offset>,
    /// Inodes whose locks were missing, those that were not in memory, and small files whose data was not.
    pub ahead: Ahead,
    pub walking: Ahead,
    pub reading: Ahead,
    /// Open files whose locks were missing.
    pub relocking: Ahead,
    /// Inodes of which something was not in place when another mount wanted them, since the last beat.
    pub wanted: BTreeSet<InodeNo>,
    /// Write-backs under way.
    pub jobs: u32,
    /// Locks of the bitmaps that are about to be changed by what is being freed: it was begun under them and will be
    /// ended under them, so a revocation of one waits.
    pub freeing: BTreeSet<Name>,
    /// Files that were renamed while something of them was not written back: the next record waits for it, so
    /// that no crash shows the new name with nothing behind it.
    pub renamed: BTreeSet<InodeNo>,
    /// The log waits for those: renaming another such file waits for its write-back, or the log never had its turn.
    pub catching_up: bool,
    /// Inodes without a name that nobody here has open.
    pub orphans: BTreeSet<InodeNo>,
    /// Those that another mount has open, and when to look again.
    pub elsewhere: BTreeMap<InodeNo, Time>,
    /// Files whose runs past the end can be given back.
    pub trims: BTreeSet<InodeNo>,
    /// References that the kernel has.
    pub lookups: BTreeMap<InodeNo, u64>,
    /// What is open on this mount. It outlives a lock, and with it the inode in memory.
    pub opens: BTreeMap<InodeNo, Open>,
    /// Of these, those that may be mapped for writing.
    pub mapped: BTreeMap<InodeNo, u32>,
    /// Advisory locks.
    pub claims: Claims,
    /// Write-backs that failed, of inodes that are open here and whose lock has gone since.
    pub untold: BTreeMap<InodeNo, Error>,
    /// Bytes that may be dirtied before the disk is asked for more space: what it granted, less what is dirty.
    pub credit: u64,
    /// So many times more a full disk lets something be made.
    pub last_made: u32,
    /// Bytes that files have got on the disk since it was asked last.
    pub spent: u64,
    /// The disk granted something that was not given back, and some of it was used lately.
    pub granted: bool,
    pub drawn: bool,
    /// Beats since the grant was last looked at.
    pub grant_beats: u32,
    /// The disk has no room for metadata; write-out tries again until it has.
    pub full: bool,
    /// Open inodes whose last name went on this mount.
    pub nameless: BTreeSet<InodeNo>,
    pub counters: Counters,
}

/// An inode that is open on this mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Open {
    pub handles: u32,
    /// Which of the files that had or will have its number it is.
    pub generation: u32,
}

impl State {
    pub(crate) fn new() -> Self {
        Self {
            hash_key: HashKey([0, 0]),
            dead: None,
            spare: false,
            closing: false,
            inodes: BTreeMap::new(),
            pages: BTreeMap::new(),
            home: Homes::default(),
            homing: Homes::default(),
            inline: InlinePages::default(),
            homed: 0,
            home_beats: 0,
            changed_inodes: Vec::new(),
            changed_pages: Vec::new(),
            unweighed: Vec::new(),
            changed_bytes: 0,
            serial: 0,
            pushed: 0,
            versions: 0,
            dirty: BTreeMap::new(),
            dirty_bytes: 0,
            throttle: Throttle::default(),
            write_back_pauses: BTreeMap::new(),
            cached: 0,
            clock: VecDeque::new(),
            sweep: 0,
            swept: 0,
            next_number: 1,
            gates: Gates::default(),
            segments: Segments::default(),
            loading: BTreeMap::new(),
            ahead: Ahead::default(),
            walking: Ahead::default(),
            reading: Ahead::default(),
            relocking: Ahead::default(),
            wanted: BTreeSet::new(),
            jobs: 0,
            freeing: BTreeSet::new(),
            renamed: BTreeSet::new(),
            catching_up: false,
            orphans: BTreeSet::new(),
            elsewhere: BTreeMap::new(),
            trims: BTreeSet::new(),
            lookups: BTreeMap::new(),
            opens: BTreeMap::new(),
            mapped: BTreeMap::new(),
            claims: Claims::default(),
            untold: BTreeMap::new(),
            credit: 0,
            last_made: LAST_MADE,
            spent: 0,
            granted: false,
            drawn: false,
            grant_beats: 0,
            full: false,
            nameless: BTreeSet::new(),
            counters: Counters::default(),
        }
    }

    /// A number that was not given before.
    pub(crate) fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    /// Puts an inode into memory that was not there.
    pub(crate) fn add_inode(
        &mut self,
        ino: InodeNo,
        inode: impl Into<InodeBlock>,
        fresh: bool,
    ) -> &mut Slot {
        let inode = inode.into();
        let stamp = self.number();
        self.cached += INODE_COST;
        self.clock.push_back(Key::Inode(ino));
        let ragged = !fresh && inode.runs().next().is_some();
        let slot = Slot {
            size: inode.size,
            inode,
            data: FilePages::default(),
            changed: false,
            writing: false,
            ragged,
            clearing: 0..0,
            dirty: None,
            touched: true,
            stamp,
            failed: None,
            starved: false,
            pages: 0,
        };
        self.inodes.entry(ino).or_insert(slot)
    }

    /// Puts a metadata page into memory that was not there. A page of a directory that is not in
    /// memory itself is not kept: `false`.
    pub(crate) fn add_page(&mut self, at: Offset, content: Content, lock: Name) -> bool {
        if let Some(ino) = InodeNo::of_lock(lock) {
            match self.inodes.get_mut(&ino) {
                Some(slot) => slot.pages += 1,
                None => return false,
            }
        }
        self.cached += PAGE_COST;
        self.clock.push_back(Key::Page(at));
        let page = Page { content, lock, base: None, changed: false, weight: 0, touched: true };
        self.pages.insert(at, page);
        true
    }

    /// Takes a metadata page out of memory.
    pub(crate) fn remove_page(&mut self, at: Offset) {
        let Some(page) = self.pages.remove(&at) else { return };
        self.cached -= PAGE_COST;
        if let Some(slot) = InodeNo::of_lock(page.lock).and_then(|ino| self.inodes.get_mut(&ino)) {
            slot.pages -= 1;
        }
    }

    /// The block at `at`, if the log has it and its place has not.
    pub(crate) fn in_log(&self, at: Offset) -> Option<&Bytes> {
        self.home.get(at).or_else(|| self.homing.get(at)).map(|home| &home.image)
    }

    /// Notes that an inode that is in memory was changed.
    pub(crate) fn inode_changed(&mut self, ino: InodeNo) {
        self.serial += 1;
        if let Some(slot) = self.inodes.get_mut(&ino)
            && !slot.changed
        {
            slot.changed = true;
            self.changed_inodes.push(ino);
            self.changed_bytes += 576;
        }
    }

    /// Notes that a page that is in memory was changed; `base` is how it was before.
    pub(crate) fn page_changed(&mut self, at: Offset, base: Option<Content>) {
        self.serial += 1;
        if let Some(page) = self.pages.get_mut(&at)
            && page.weight < PAGE_CHANGE
        {
            if !page.changed {
                page.changed = true;
                page.base = base;
                self.changed_pages.push(at);
            }
            self.changed_bytes += PAGE_CHANGE - page.weight;
            page.weight = PAGE_CHANGE;
            if page.base.is_some() {
                self.unweighed.push(at);
            }
        }
    }

    /// Finds out what changed pages will take in the log. Until then they count whole, though most of them have a name more or
    /// less.
    pub(crate) fn weigh_changes(&mut self) {
        for at in self.unweighed.drain(..) {
            let Some(page) = self.pages.get_mut(&at) else { continue };
            let Some(base) = page.base.as_ref().filter(|_| page.changed) else { continue };
            let weight = Change::size_between(base.bytes(), page.content.bytes()) as u64;
            let weight = weight.min(page.weight);
            self.changed_bytes -= page.weight - weight;
            page.weight = weight;
        }
    }

    /// Brings the queue of files with something to write back up to date for `ino`.
    pub(crate) fn note_dirty(&mut self, ino: InodeNo, now: Time) {
        let number = self.next_number + 1;
        let Some(slot) = self.inodes.get_mut(&ino) else { return };
        match (slot.needs_write_back(), slot.dirty) {
            (true, None) => {
                self.next_number = number;
                slot.dirty = Some(number);
                self.dirty.insert(number, (ino, now));
            }
            (false, Some(number)) => {
                slot.dirty = None;
                self.dirty.remove(&number);
            }
            _ => {}
        }
    }

    /// Accounts for a change of file pages.
    pub(crate) fn account(&mut self, delta: Delta) {
        self.cached = self.cached.saturating_add_signed(delta.bytes);
        self.dirty_bytes = self.dirty_bytes.saturating_add_signed(delta.dirty);
    }

    /// The metadata pages of `inode` as ranges of addresses.
    pub(crate) fn page_ranges(inode: &InodeBlock) -> Vec<(Offset, Offset)> {
        inode
            .runs()
            .map(|(_, run)| run)
            .chain(inode.xattr_runs())
            .filter(|run| run.use_() == Use::Metadata)
            .map(|run| (run.address(), Offset(run.address().0 + run.bytes())))
            .collect()
    }

    /// Whether the page at `at` belongs to what `lock` protects. While it was read its directory may have been removed: then
    /// whoever gets the place next would find old bytes here, kept under a lock that says nothing of them.
    pub(crate) fn is_page_of(&self, at: Offset, lock: Name) -> bool {
        let Some(ino) = InodeNo::of_lock(lock) else { return true };
        let has = |slot: &Slot| {
            let ranges = Self::page_ranges(&slot.inode);
            ranges.iter().any(|(from, to)| (*from..*to).contains(&at))
        };
        self.inodes.get(&ino).is_some_and(has)
    }

    /// How many pages that `lock` protects lie side by side from `at` on.
    pub(crate) fn pages_from(&self, at: Offset, lock: Name) -> u64 {
        let slot = InodeNo::of_lock(lock).and_then(|ino| self.inodes.get(&ino));
        let ranges = slot.map(|slot| Self::page_ranges(&slot.inode)).unwrap_or_default();
        let around = ranges.iter().find(|(from, to)| (*from..*to).contains(&at));
        around.map_or(0, |(_, to)| (to.0 - at.0) / PAGE)
    }

    /// Whether somebody reads this place of the disk: what is there will be in memory soon.
    pub(crate) fn is_loading(&self, at: Offset) -> bool {
        self.loading.range(..=at).next_back().is_some_and(|(_, end)| at < *end)
    }

    /// Forgets the metadata pages between two addresses, changed or not.
    pub(crate) fn drop_pages(&mut self, from: Offset, to: Offset) {
        let gone: Vec<Offset> = self.pages.range(from..to).map(|(at, _)| *at).collect();
        for at in gone {
            self.remove_page(at);
        }
    }

    /// Forgets an inode and its pages, whatever state they are in.
    pub(crate) fn drop_inode(&mut self, ino: InodeNo) {
        let Some(slot) = self.inodes.get(&ino) else { return };
        for (from, to) in Self::page_ranges(&slot.inode) {
            self.drop_pages(from, to);
        }
        let Some(slot) = self.inodes.remove(&ino) else { return };
        self.cached -= INODE_COST + slot.data.bytes();
        self.dirty_bytes -= slot.data.dirty();
        if let Some(number) = slot.dirty {
            self.dirty.remove(&number);
        }
        if let Some(error) = slot.failed
            && self.opens.contains_key(&ino)
        {
            self.untold.insert(ino, error);
        }
    }
}

#[cfg(test)]
mod tests;
