//! Directory entries: lookup, insertion, removal and listing within a transaction. The pages form a
//! binary tree in sparse space; see `layout::dirpage`. The callers update times and link counts.

use std::collections::BTreeSet;

use blockstore::{Offset, PAGE};
use bytes::Bytes;

use crate::{
    cache::state::entry::Content,
    error::Error,
    layout::{
        dirpage::{DirPage, Full, MAX_NAME},
        geometry::{Extent, InodeNo},
        hash::NameHash,
        inode::{Body, FileType},
        version::Version,
    },
    sharing::state::loans::lent::NewEntry,
    sharing::state::loans::{Want, borrowed::MAX_BATCH},
    txn::{Found, FoundLeaf, Need, PageKind, Stop, Tx},
};

/// The maximum depth of a directory's tree.
const MAX_DEPTH: u8 = 28;
/// Nearly all leaves are on this many of the deepest levels.
const LEAF_LEVELS: usize = 2;

/// An entry as stored in a directory.
pub(crate) struct Listed {
    pub hash: NameHash,
    pub ino: InodeNo,
    pub kind: FileType,
    pub name: Bytes,
}

/// Checks that `name` is valid for a directory entry.
pub(crate) fn check_name(name: &[u8]) -> Result<(), Error> {
    if name.len() > MAX_NAME {
        return Err(Error::NameTooLong);
    }
    if name.is_empty() || name == b"." || name == b".." || name.contains(&b'/') || name.contains(&0)
    {
        return Err(Error::Invalid);
    }
    Ok(())
}

impl Tx<'_> {
    fn hash(&self, name: &[u8]) -> NameHash {
        NameHash::of(name, self.state.hash_key)
    }

    /// The depth and address of the leaf page for `hash`. `None` in a directory without pages.
    fn leaf(&mut self, dir: InodeNo, hash: NameHash) -> Result<Option<(u8, Offset)>, Stop> {
        let last_leaf = self.last_leaf.filter(|leaf| leaf.dir == dir && leaf.hash == hash);
        for depth in last_leaf.map_or(0, |leaf| leaf.depth)..=MAX_DEPTH {
            let Some(extent) = self.inode(dir)?.extent(depth as usize) else {
                if depth == 0 {
                    return Ok(None);
                }
                break;
            };
            let at = page_at(extent, hash.prefix(depth));
            if !self.directory(at, dir.lock())?.is_split() {
                self.last_leaf = Some(FoundLeaf { dir, hash, depth });
                return Ok(Some((depth, at)));
            }
        }
        Err(Error::Damaged(format!("directory {dir}: split page has no child")).into())
    }

    /// Adds to a missing page on the way to `hash` the pages that may follow it.
    fn with_deeper_levels(&self, dir: InodeNo, hash: NameHash, stop: Stop) -> Stop {
        let (Stop::Need(Need::Page(at, lock, _)), Some(cached)) =
            (&stop, self.state.cache.inode(dir))
        else {
            return stop;
        };
        let on_path =
            |depth| Some(page_at(cached.inode.extent(usize::from(depth))?, hash.prefix(depth)));
        let path: Vec<Offset> =
            (0..=MAX_DEPTH).map_while(on_path).skip_while(|page| page != at).collect();
        if path.len() > LEAF_LEVELS { Need::Path(path, *lock).into() } else { stop }
    }

    /// Looks up `name` in `dir`.
    pub(crate) fn find(
        &mut self,
        dir: InodeNo,
        name: &[u8],
    ) -> Result<Option<(InodeNo, FileType)>, Stop> {
        let hash = self.hash(name);
        self.will_read(dir, Want::Entries { from: hash, count: 1, inodes: 1 });
        if self.live(dir)?.file_type() != Some(FileType::Directory) {
            return Err(Error::NotDirectory.into());
        }
        let leaf = self.leaf(dir, hash).map_err(|stop| self.with_deeper_levels(dir, hash, stop))?;
        let Some((_, at)) = leaf else { return Ok(None) };
        let found = self.directory(at, dir.lock())?.find(hash, name);
        let found = found.map(|entry| (entry.inode, entry.kind));
        self.last_found = found.map(|(ino, _)| Found { dir, hash, ino });
        Ok(found)
    }

    /// Adds `name`, which must not exist, to `dir`.
    pub(crate) fn insert(
        &mut self,
        dir: InodeNo,
        name: &[u8],
        ino: InodeNo,
        kind: FileType,
    ) -> Result<(), Stop> {
        let hash = self.hash(name);
        let (mut depth, mut at) = match self.leaf(dir, hash)? {
            Some(leaf) => leaf,
            None => {
                let extent = self.level_extent(dir, 0)?;
                self.create_directory_page(extent.address(), dir, DirPage::blank());
                (0, extent.address())
            }
        };
        loop {
            let page = self.directory_mut(at, dir.lock())?;
            match page.insert(hash, name, ino, kind) {
                Ok(_) => break,
                Err(Full::Ties) => return Err(Error::NoSpace.into()),
                Err(Full::Page) if depth == MAX_DEPTH => return Err(Error::NoSpace.into()),
                Err(Full::Page) => {}
            }
            let (low, high) = page.split(depth);
            *page = DirPage::split_mark(Version::ZERO);
            depth += 1;
            let extent = self.level_extent(dir, depth)?;
            let prefix = hash.prefix(depth);
            self.create_directory_page(page_at(extent, prefix & !1), dir, low);
            self.create_directory_page(page_at(extent, prefix | 1), dir, high);
            at = page_at(extent, prefix);
        }
        self.inode_mut(dir)?.size += 1;
        self.state.changed_directories.add(dir, self.ctx.world.clock.now());
        self.state.lent.newest_entry = Some(NewEntry { dir, hash });
        Ok(())
    }

    fn create_directory_page(&mut self, at: Offset, dir: InodeNo, page: DirPage) {
        self.create_page(at, dir.lock(), Content::Directory(page));
    }

    /// The extent for the pages at `depth`. Allocates it if necessary.
    fn level_extent(&mut self, dir: InodeNo, depth: u8) -> Result<Extent, Stop> {
        if let Some(extent) = self.inode(dir)?.extent(depth as usize) {
            return Ok(extent);
        }
        let extent = self.allocate_extent(depth)?;
        let inode = self.inode_mut(dir)?;
        if let Body::Runs(extents) = &mut inode.body {
            extents[depth as usize] = Some(extent);
        }
        inode.blocks += PAGE / 512;
        Ok(extent)
    }

    /// Removes `name` from `dir`.
    pub(crate) fn remove(&mut self, dir: InodeNo, name: &[u8]) -> Result<(), Stop> {
        let hash = self.hash(name);
        let (_, at) = self.leaf(dir, hash)?.ok_or(Error::NotFound)?;
        if !self.directory_mut(at, dir.lock())?.remove(hash, name) {
            return Err(Error::NotFound.into());
        }
        let now = self.now();
        let inode = self.inode_mut(dir)?;
        inode.size = inode.size.saturating_sub(1);
        inode.note_removal(now);
        self.state.changed_directories.add(dir, self.ctx.world.clock.now());
        Ok(())
    }

    /// Makes the existing entry `name` refer to another inode.
    pub(crate) fn replace_entry(
        &mut self,
        dir: InodeNo,
        name: &[u8],
        ino: InodeNo,
        kind: FileType,
    ) -> Result<(), Stop> {
        let hash = self.hash(name);
        let (_, at) = self.leaf(dir, hash)?.ok_or(Error::NotFound)?;
        if self.directory_mut(at, dir.lock())?.replace(hash, name, ino, kind) {
            let now = self.now();
            self.inode_mut(dir)?.note_removal(now);
            self.state.changed_directories.add(dir, self.ctx.world.clock.now());
            self.state.lent.newest_entry = Some(NewEntry { dir, hash });
            Ok(())
        } else {
            Err(Error::NotFound.into())
        }
    }

    /// Up to `max` entries of `dir` whose hash is at least `first`. Advances `first` past empty
    /// pages, so that the next attempt skips them. A directory that was once large may have many.
    pub(crate) fn list(
        &mut self,
        dir: InodeNo,
        first: &mut NameHash,
        max: usize,
    ) -> Result<Vec<Listed>, Stop> {
        let mut entries = Vec::new();
        let mut from = *first;
        while entries.len() < max {
            self.will_read(dir, Want::Entries { from, count: MAX_BATCH, inodes: 0 });
            let Some((depth, at)) = self.leaf(dir, from).map_err(as_listing)? else { break };
            let page = self.directory(at, dir.lock())?;
            entries.extend(page.entries_from(from).take(max - entries.len()).map(|entry| Listed {
                hash: entry.hash,
                ino: entry.inode,
                kind: entry.kind,
                name: Bytes::copy_from_slice(entry.name),
            }));
            let last = NameHash::last_of(depth, from.prefix(depth));
            if last == NameHash::LAST {
                break;
            }
            from = NameHash(last.0 + 1);
            if entries.is_empty() {
                *first = from;
            }
        }
        Ok(entries)
    }

    /// The addresses of the pages that lead to `count` entries of `dir` from the hash `from` on, and
    /// the inodes of those entries. Stops at a page that is not in memory, and after about
    /// `max_pages`. A single entry must have exactly that hash.
    pub(crate) fn pages_of_entries(
        &mut self,
        dir: InodeNo,
        mut from: NameHash,
        count: usize,
        max_pages: usize,
    ) -> (BTreeSet<Offset>, Vec<InodeNo>) {
        let mut pages = BTreeSet::new();
        let mut inodes = Vec::new();
        while let Ok(Some((depth, at))) = self.leaf(dir, from) {
            let Ok(inode) = self.inode(dir) else { break };
            let on_path =
                |level| Some(page_at(inode.extent(usize::from(level))?, from.prefix(level)));
            pages.extend((0..=depth).filter_map(on_path));
            let Ok(page) = self.directory(at, dir.lock()) else { break };
            let entries = page.entries_from(from).take(count - inodes.len());
            inodes.extend(entries.filter(|it| count > 1 || it.hash == from).map(|it| it.inode));
            let last = NameHash::last_of(depth, from.prefix(depth));
            if count == 1
                || inodes.len() == count
                || pages.len() >= max_pages
                || last == NameHash::LAST
            {
                break;
            }
            from = NameHash(last.0 + 1);
        }
        (pages, inodes)
    }
}

/// Marks a missing page as part of a listing, so that the following pages are loaded with it.
fn as_listing(stop: Stop) -> Stop {
    match stop {
        Stop::Need(Need::Page(at, lock, _)) => Need::Page(at, lock, PageKind::Listing).into(),
        other => other,
    }
}

fn page_at(extent: Extent, page: u64) -> Offset {
    Offset(extent.address().0 + page * PAGE)
}
