//! Looking ahead from file to file. Who looks at one after another that another mount made will want the next one, too:
//! the locks of what lies beside it in its directory are asked for together, so that its maker flushes once and not once
//! a file; and small files are read together.
//!
//! It does not know what is wanted of the files, and nobody depends on it: what it does not bring is asked for alone.

use std::{collections::BTreeSet, time::Duration};

use blockstore::{Offset, PAGE};
use futures_util::{FutureExt, StreamExt, stream};
use lockservice::{Mode, Name, Span};
use world::Time;

use crate::{
    cache::load::{ABREAST, Form, MANY},
    error::Error,
    fs::Fs,
    layout::{geometry::InodeNo, hash::NameHash, inode::FileType},
    state::{Slot, State},
    txn::{Access, Found, Need, PageKind, Stop, Tx},
};

/// Inodes that lie so near to each other are locked together, those between them, too.
const NEAR: u64 = 32;
/// How long all that is asked for ahead is waited for.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long all that lies around in a tree is waited for.
const SOON: Duration = Duration::from_secs(1);
/// The most inodes that are taken along with one.
const MOST: usize = 1024;
/// The most names of a directory that are looked through for them, and the most inodes with those between them.
const NAMES: usize = 4 * MOST;
/// The most pages of a directory that are read for that.
const PAGES: usize = 256;
/// What another mount holds is asked for only if it is so much: who wants names does not wait for a file that is being
/// written.
const FEW: u64 = 5;
/// So many inodes before and behind one are looked at for directories, the first time that there are some to be brought.
const FEW_AROUND: usize = 32;
/// Pages of directories that lie so near to each other are read with one request, and the most in one.
const APART: u64 = 8 * PAGE;
const TOGETHER: usize = 32;
/// For each inode that may be brought, so many names are looked through.
const LOOKS: usize = 4;
/// So many directories above one are looked into for what may be wanted next.
const UPWARDS: usize = 4;
/// Who misses nothing for so long is through.
const PAUSE: Duration = Duration::from_secs(1);
/// The largest file that is read with its neighbours, the most files at once, and how far apart their numbers may be.
const SMALL: u64 = 64 << 10;
const FILES: usize = 128;
const REACH: u64 = 64;

/// The inodes of which something was missing lately, one soon after the other.
#[derive(Default)]
pub(crate) struct Ahead {
    missed: BTreeSet<InodeNo>,
    last: Option<Time>,
}

impl Ahead {
    /// Another mount wants what this one has: several are at work here, and who takes more than he needs takes it from
    /// them.
    pub(crate) fn disturbed(&mut self) {
        self.missed.clear();
    }

    /// As [`Ahead::missed`], for who goes from neighbour to neighbour: only what was missing near `ino` counts. Several may
    /// go through a tree, each in a part of its own.
    fn missed_beside(&mut self, ino: InodeNo, reach: u64, now: Time) -> usize {
        self.begin(now);
        let near = InodeNo(ino.0.saturating_sub(reach))..InodeNo(ino.0 + reach);
        let before = self.missed.range(near).count();
        self.add(ino, before)
    }

    /// Something of `ino` is missing. How many inodes are to be brought with it: twice as many for each one more. Who
    /// misses the same one again and again shares it with another mount and has no business with its neighbours.
    fn missed(&mut self, ino: InodeNo, now: Time) -> usize {
        self.begin(now);
        self.add(ino, self.missed.len())
    }

    fn begin(&mut self, now: Time) {
        let paused = self.last.is_none_or(|last| now.since(last) >= PAUSE);
        if paused || self.missed.len() == MOST {
            self.missed.clear();
        }
        self.last = Some(now);
    }

    fn add(&mut self, ino: InodeNo, before: usize) -> usize {
        if self.missed.insert(ino) { 1 << before.min(MOST.ilog2() as usize) } else { 1 }
    }
}

impl Fs {
    /// An inode is wanted in `mode`, and its lock is elsewhere: takes it, and with it some that lie beside it. What fails
    /// here fails again for whoever needs it.
    pub(crate) async fn lock_around(&self, found: Found, mode: Mode) {
        let ino = found.ino;
        let window = self.state.lock().ahead.missed(ino, self.world.clock.now());
        if window == 1 {
            return;
        }
        let mut near = self.entries(found).await;
        near = self.lacking(&near, mode);
        near.sort_unstable_by_key(|other| (other.0.abs_diff(ino.0), *other));
        near.dedup();
        near.truncate(window);
        let left = window - near.len();
        if self.bring_stretches(&near, mode, 1).await.is_ok() {
            self.bring_tree(found.dir, mode, left).await;
        }
    }

    /// The lock `name` is missing. If a program goes from one open file to the next, returns the
    /// open files to lock with it: twice as many after each miss.
    pub(crate) fn open_files_to_lock(
        &self,
        name: Name,
        mode: Mode,
        access: Access,
    ) -> Option<Vec<InodeNo>> {
        let is_call = matches!(access, Access::Operation | Access::Io);
        let ino = InodeNo::of_lock(name).filter(|_| is_call)?;
        let mut state = self.state.lock();
        if !state.opens.contains_key(&ino) {
            return None;
        }
        let window = state.relocking.missed(ino, self.world.clock.now());
        if window == 1 {
            return None;
        }
        let after = state.opens.range(ino..).take(window);
        let before = state.opens.range(..ino).rev().take(window);
        let is_missing = |other: &InodeNo| self.locks.held(other.lock(), mode).is_none();
        let mut files: Vec<InodeNo> =
            after.chain(before).map(|(other, _)| *other).filter(is_missing).collect();
        files.sort_unstable_by_key(|other| (other.0.abs_diff(ino.0), *other));
        files.truncate(window);
        Some(files)
    }

    /// Locks and loads `files` with few requests. An error comes again for the file that is used.
    pub(crate) async fn lock_together(&self, files: &[InodeNo], mode: Mode) {
        let _ = self.bring_stretches(files, mode, 1).await;
    }

    /// Names in `dir` were listed of which something was missing: brings more of the tree around it, the more the more
    /// directories this happens to.
    pub(crate) async fn walk_around(&self, dir: InodeNo) {
        let window = self.state.lock().ahead.missed(dir, self.world.clock.now());
        if window > 1 {
            self.bring_tree(dir, Mode::Shared, window).await;
        }
    }

    /// Brings up to `most` inodes with their locks in `mode`: what lies below `dir`, level by level, then below its parent,
    /// and so on. Who goes through a tree would else wait at each of its directories. What does not come soon, because its
    /// holder does not answer, is asked for by whoever needs it.
    async fn bring_tree(&self, dir: InodeNo, mode: Mode, most: usize) {
        let soon = self.world.clock.now() + SOON;
        let _ = self.world.until(soon, self.bring_levels(dir, mode, most)).await;
    }

    async fn bring_levels(&self, dir: InodeNo, mode: Mode, most: usize) -> Result<(), Error> {
        // What is here already is passed over, but not for ever.
        let (mut top, mut left, mut looks) = (dir, most, LOOKS * most);
        for _ in 0..UPWARDS {
            let mut level = vec![top];
            while left > 0 && looks > 0 && !level.is_empty() {
                level = self.below(&level, looks);
                looks -= level.len().min(looks);
                let mut missing = self.lacking(&level, mode);
                missing.truncate(left);
                left -= missing.len();
                self.bring(&missing, mode).await?;
            }
            let parent = self.state.lock().inodes.get(&top).map(|slot| slot.inode.parent);
            match parent {
                Some(parent) if parent != top && left > 0 && looks > 0 => top = parent,
                _ => break,
            }
        }
        Ok(())
    }

    /// What is in those of `dirs` that are directories and in memory, up to about `most`.
    fn below(&self, dirs: &[InodeNo], most: usize) -> Vec<InodeNo> {
        let mut all = Vec::new();
        for ino in dirs {
            let mut state = self.state.lock();
            let is_directory = |slot: &Slot| slot.inode.file_type() == Some(FileType::Directory);
            if !state.inodes.get(ino).is_some_and(is_directory) {
                continue;
            }
            let mut tx = Tx::new(self, &mut state, Access::Operation);
            let left = most.saturating_sub(all.len());
            let names = tx.list(*ino, &mut NameHash(0), left).unwrap_or_default();
            all.extend(names.iter().map(|name| name.ino));
        }
        all
    }

    /// Those of `inos` that are not in memory, or whose locks are not here in `mode`.
    fn lacking(&self, inos: &[InodeNo], mode: Mode) -> Vec<InodeNo> {
        let state = self.state.lock();
        let is_here = |ino: &InodeNo| {
            state.inodes.contains_key(ino)
                && self.locks.held(ino.lock(), mode).is_some()
                && !state.gates.shut(ino.lock(), mode, false)
        };
        inos.iter().filter(|ino| !is_here(ino)).copied().collect()
    }

    /// `inos`, and for who only looks what is lacking between those that lie near to each other. In a tree that is what is
    /// below them; it comes with the same reads, and could not be kept without its locks.
    fn with_between(&self, inos: &[InodeNo], mode: Mode) -> Vec<InodeNo> {
        if mode != Mode::Shared {
            return inos.to_vec();
        }
        let names = stretches(&locks_of(inos), NEAR)
            .into_iter()
            .flat_map(|span| span.start().0..span.end().0);
        let all: Vec<InodeNo> = names.map(Name).filter_map(InodeNo::of_lock).collect();
        if all.len() > NAMES { inos.to_vec() } else { self.lacking(&all, mode) }
    }

    /// Locks that are missing are asked for in one message that waits for nobody; inodes that are missing in memory are
    /// read together.
    pub(crate) async fn bring(&self, inos: &[InodeNo], mode: Mode) -> Result<(), Error> {
        self.bring_stretches(inos, mode, FEW).await
    }

    /// The same, and of what another mount holds the stretches of at least `least` names. What only lies between is taken if it is
    /// free: nobody is disturbed for it.
    async fn bring_stretches(
        &self,
        wanted: &[InodeNo],
        mode: Mode,
        least: u64,
    ) -> Result<(), Error> {
        let mut inos = self.with_between(wanted, mode);
        self.lock_free(&inos, mode).await?;
        self.lock_held(wanted, mode, least).await;
        {
            let state = self.state.lock();
            let is_held = |ino: &InodeNo| self.locks.held(ino.lock(), Mode::Shared).is_some();
            inos.retain(|ino| !state.inodes.contains_key(ino) && is_held(ino));
        }
        self.load_inodes(inos.clone()).await?;
        self.load_tops(&inos).await;
        Ok(())
    }

    /// Inode `ino` is not in memory, and its lock is here: reads it, with the more around it the more there was missing before.
    pub(crate) async fn load_around(&self, ino: InodeNo, access: Access) -> Result<(), Error> {
        let many = self.walked(ino, access);
        self.load_inode(ino, many as u32, access).await?;
        self.load_tops_around(ino, many).await;
        Ok(())
    }

    /// As [`Fs::load_around`], for a metadata page: who misses one directory after the other gets the first pages of those
    /// around it.
    pub(crate) async fn load_page_around(
        &self,
        at: Offset,
        lock: Name,
        kind: PageKind,
        access: Access,
    ) -> Result<(), Error> {
        let dir = InodeNo::of_lock(lock)
            .filter(|_| matches!(kind, PageKind::Directory | PageKind::Listing));
        let many = dir.map_or(1, |dir| self.walked(dir, access));
        match dir {
            // If it is no first page, it is missed again, and then it is read alone.
            Some(dir) if many > 1 => {
                self.load_tops_around(dir, many).await;
                Ok(())
            }
            _ => self.load_page(at, lock, kind, access).await,
        }
    }

    /// Something of `ino` is not in memory: how many times as much is to be brought.
    fn walked(&self, ino: InodeNo, access: Access) -> usize {
        let now = self.world.clock.now();
        match access {
            Access::Operation => self.state.lock().walking.missed_beside(ino, 2 * MANY as u64, now),
            _ => 1,
        }
    }

    async fn load_tops_around(&self, ino: InodeNo, many: usize) {
        let reach = (FEW_AROUND * many).min(MANY) as u64;
        let around = InodeNo(ino.0.saturating_sub(reach))..InodeNo(ino.0 + reach);
        if many > 1 {
            let near: Vec<InodeNo> =
                self.state.lock().inodes.range(around).map(|(ino, _)| *ino).collect();
            self.load_tops(&near).await;
        }
    }

    /// Brings the first pages of those of `inos` that are directories into memory: who goes through a tree looks there
    /// next. Directories that were made together lie together.
    pub(crate) async fn load_tops(&self, inos: &[InodeNo]) {
        let mut tops: Vec<(Offset, Name)> = {
            let state = self.state.lock();
            let top = |ino: &InodeNo| {
                let inode = &state.inodes.get(ino)?.inode;
                let run = inode.run(0).filter(|_| inode.file_type() == Some(FileType::Directory));
                let at = run?.address();
                (!state.pages.contains_key(&at)).then_some((at, ino.lock()))
            };
            inos.iter().filter_map(top).collect()
        };
        tops.sort_unstable();
        let load = |near: &[(Offset, Name)]| {
            let near = near.to_vec();
            async move {
                let loaded = self.load_pages(&near, PageKind::Directory, Access::Operation).await;
                // Whoever looks there will be told.
                loaded.unwrap_or_default();
            }
        };
        let together = tops.chunk_by(|(one, _), (next, _)| next.0 - one.0 <= APART);
        let loads: Vec<_> = together.flat_map(|near| near.chunks(TOGETHER)).map(load).collect();
        stream::iter(loads).for_each_concurrent(ABREAST, |load| load).await;
    }

    /// The data of `ino` is being read from the disk: if that goes on from file to file, its small neighbours are read, too.
    pub(crate) fn read_around(&self, ino: InodeNo) {
        let near: Vec<(InodeNo, u64)> = {
            let mut state = self.state.lock();
            let small = |slot: &Slot| slot.has_data() && (1..=SMALL).contains(&slot.size);
            if !state.inodes.get(&ino).is_some_and(small) {
                return;
            }
            let window = state.reading.missed_beside(ino, REACH, self.world.clock.now()).min(FILES);
            if window == 1 {
                return;
            }
            let range = InodeNo(ino.0.saturating_sub(REACH))..InodeNo(ino.0 + REACH);
            let unread = |(other, slot): &(&InodeNo, &Slot)| {
                **other != ino && small(slot) && slot.data.bytes() == 0
            };
            let unread = state.inodes.range(range).filter(unread);
            unread.take(window).map(|(ino, slot)| (*ino, slot.size.div_ceil(PAGE))).collect()
        };
        let Some(fs) = self.me.upgrade() else { return };
        self.world.spawn("read ahead", async move {
            let read = |(ino, pages)| {
                let fs = &fs;
                // Failing to load ahead is no failure: the read that needs it will say so.
                async move { fs.load_data(ino, 0..pages, Form::Pages).await.unwrap_or_default() }
            };
            stream::iter(near).for_each_concurrent(ABREAST, read).await;
        });
    }

    /// Inodes whose names follow that of `found` in its directory, and then those from the start, as many as are looked
    /// through and no lock must be waited for.
    async fn entries(&self, found: Found) -> Vec<InodeNo> {
        for _ in 0..PAGES {
            let (at, lock, kind) = {
                let mut state = self.state.lock();
                let mut tx = Tx::new(self, &mut state, Access::Operation);
                let (mut here, mut start) = (found.hash, NameHash(0));
                let all = tx.list(found.dir, &mut here, NAMES).and_then(|mut all| {
                    let left = NAMES - all.len();
                    all.extend(tx.list(found.dir, &mut start, left)?);
                    Ok(all)
                });
                match all {
                    Ok(all) => return all.into_iter().map(|entry| entry.ino).collect(),
                    Err(Stop::Need(Need::Page(at, lock, kind))) => (at, lock, kind),
                    Err(_) => break,
                }
            };
            if self.load_page(at, lock, kind, Access::Operation).await.is_err() {
                break;
            }
        }
        Vec::new()
    }

    /// Of these locks, in their order, keeps those that cannot be used in `mode`. One that was given back once and is here
    /// again stands behind the gate of that time, which is opened under a pin only: that takes no wait.
    fn keep_missing(&self, names: &mut Vec<Name>, mode: Mode) {
        let is_held = |name: &Name| self.locks.held(*name, mode).is_some();
        let is_shut = |state: &State, name: &Name| state.gates.shut(*name, mode, false);
        let shut: Vec<Name> = {
            let state = self.state.lock();
            names.iter().filter(|name| is_held(name) && is_shut(&state, name)).copied().collect()
        };
        for span in stretches(&shut, 1) {
            let _ = self.acquire(span, mode).now_or_never();
        }
        let state = self.state.lock();
        names.retain(|name| !is_held(name) || is_shut(&state, name));
    }

    /// Asks in one message for those locks of `inos` that nobody else holds.
    async fn lock_free(&self, inos: &[InodeNo], mode: Mode) -> Result<(), Error> {
        let mut missing = locks_of(inos);
        self.keep_missing(&mut missing, mode);
        if !missing.is_empty() {
            self.locks.hint(&missing, mode).await?;
        }
        Ok(())
    }

    /// Asks for those that another mount holds, because it made these files: in one request for each stretch of at least `least`
    /// names, all at once, so that it flushes once and not once a file. There may be some that are not got.
    async fn lock_held(&self, inos: &[InodeNo], mode: Mode, least: u64) {
        let mut missing = locks_of(inos);
        self.keep_missing(&mut missing, mode);
        let deadline = self.world.clock.now() + PATIENCE;
        let ask = |span: Span| async move {
            // No pin is kept: whoever waits for others holds nothing that they may wait for.
            let _ = self.world.until(deadline, self.acquire(span, mode)).await;
        };
        let missing = stretches(&missing, NEAR).into_iter();
        let missing = missing.filter(|span| span.end().0 - span.start().0 >= least);
        stream::iter(missing).for_each_concurrent(None, ask).await;
    }
}

/// In their order.
fn locks_of(inos: &[InodeNo]) -> Vec<Name> {
    let mut names: Vec<Name> = inos.iter().map(|ino| ino.lock()).collect();
    names.sort_unstable();
    names
}

/// Names of which each is at most `near` from the next one, as spans.
pub(crate) fn stretches(sorted: &[Name], near: u64) -> Vec<Span> {
    let together = sorted.chunk_by(|one, next| next.0 - one.0 <= near);
    together.filter_map(|names| Span::new(*names.first()?, Name(names.last()?.0 + 1))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_misses_lock_after_lock_is_given_more_and_more_and_who_misses_the_same_one_only_that() {
        let mut ahead = Ahead::default();
        let at = |ms| Time::ZERO + Duration::from_millis(ms);
        let windows: Vec<usize> = (0..13).map(|i| ahead.missed(InodeNo(i), at(i * 900))).collect();
        assert_eq!(windows[..5], [1, 2, 4, 8, 16]);
        assert_eq!(windows[10..], [MOST; 3]);
        assert_eq!(ahead.missed(InodeNo(7), at(12 * 900)), 1);
        assert_eq!(ahead.missed(InodeNo(13), at(12 * 900)), MOST);
        assert_eq!(ahead.missed(InodeNo(14), at(12 * 900 + 1000)), 1);
    }

    #[test]
    fn only_what_is_near_counts_and_who_is_disturbed_begins_anew() {
        let mut ahead = Ahead::default();
        let mut reads = |ino| ahead.missed_beside(InodeNo(ino), REACH, Time::ZERO);
        assert_eq!([reads(1000), reads(1050), reads(1030)], [1, 2, 4]);
        assert_eq!([reads(9000), reads(1001), reads(9001)], [1, 8, 2], "two at once");
        ahead.disturbed();
        assert_eq!(ahead.missed_beside(InodeNo(1002), REACH, Time::ZERO), 1);
    }

    #[test]
    fn names_near_to_each_other_are_one_stretch() {
        let names = [1, 2, 9, 100, 101, 200, 232, 265].map(Name);
        let span = |first, last: u64| Span::new(Name(first), Name(last + 1)).unwrap();
        let all = [span(1, 9), span(100, 101), span(200, 232), span(265, 265)];
        assert_eq!(stretches(&names, NEAR), all);
        assert_eq!(stretches(&names[..3], 1), [span(1, 2), span(9, 9)]);
    }
}
