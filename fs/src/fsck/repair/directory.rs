//! Reads the entries of a directory that may be damaged, and rebuilds a directory from entries.
//!
//! A rebuilt directory goes to new extents, so that one inode write switches to it atomically.

use std::collections::BTreeMap;

use blockstore::{Offset, PAGE, SECTOR};

use super::planner::Planner;
use crate::{
    dir::check_name,
    error::Error,
    layout::{
        dirpage::{DirPage, Entry, Full},
        geometry::{EXTENTS_PER_INODE, InodeNo, MAX_CLASS},
        hash::NameHash,
        inode::{Body, FileType, InodeBlock},
        version::{Kind, Version, read_header},
    },
};

/// The entries of a directory, by name.
pub(super) type Entries = BTreeMap<Vec<u8>, (InodeNo, FileType)>;

/// The usable entries of a directory.
#[derive(Default)]
pub(super) struct Listing {
    pub entries: Entries,
    /// A page is lost, or an entry is invalid or misplaced.
    pub is_damaged: bool,
}

/// A page of the directory's trie.
#[derive(Clone, Copy)]
struct Position {
    depth: u8,
    prefix: u64,
}

impl Position {
    const TOP: Self = Self { depth: 0, prefix: 0 };

    fn children(self) -> [Self; 2] {
        [0, 1].map(|bit| Self { depth: self.depth + 1, prefix: 2 * self.prefix + bit })
    }
}

impl Planner {
    pub(super) async fn list(&self, ino: InodeNo) -> Result<Listing, Error> {
        let inode = self.inode(ino).await?;
        let mut listing = Listing { is_damaged: inode.first_class != 0, ..Listing::default() };
        if inode.extents().next().is_none() {
            return Ok(listing);
        }
        let lost = self.list_below(&inode, vec![Position::TOP], &mut listing).await?;
        if lost.is_empty() {
            return Ok(listing);
        }
        listing.is_damaged = true;
        // A lost page may have been a split marker. Otherwise the pages below it are left over from
        // a removed directory, and empty. The entry count guards against any other case.
        let mut below = Listing::default();
        let lost = lost.into_iter();
        let children = lost.filter(|page| page.depth < MAX_CLASS).flat_map(Position::children);
        self.list_below(&inode, children.collect(), &mut below).await?;
        if (listing.entries.len() + below.entries.len()) as u64 <= inode.size {
            below.entries.append(&mut listing.entries);
            listing.entries = below.entries;
        }
        Ok(listing)
    }

    /// Adds the entries at and below the pages `todo`. Returns the pages that are lost.
    async fn list_below(
        &self,
        inode: &InodeBlock,
        mut todo: Vec<Position>,
        listing: &mut Listing,
    ) -> Result<Vec<Position>, Error> {
        let mut lost = Vec::new();
        while let Some(position) = todo.pop() {
            match self.read_page(inode, position).await? {
                Some(page) if !page.is_split() => {
                    let entries = page.entries_from(NameHash(0));
                    entries.for_each(|entry| self.add_entry(listing, entry, position));
                }
                Some(_) if position.depth < MAX_CLASS => todo.extend(position.children()),
                _ => lost.push(position),
            }
        }
        Ok(lost)
    }

    async fn read_page(&self, inode: &InodeBlock, at: Position) -> Result<Option<DirPage>, Error> {
        let Some(extent) = inode.extent(at.depth.into()) else { return Ok(None) };
        let page = self.disk.read(Offset(extent.address().0 + at.prefix * PAGE), PAGE).await?;
        // Every page of the trie has been written, so a blank one is lost too.
        let is_written = matches!(read_header(&page), Ok(Some((Kind::Directory, _))));
        Ok(DirPage::decode(&page).ok().filter(|_| is_written))
    }

    fn add_entry(&self, listing: &mut Listing, entry: Entry<'_>, page: Position) {
        if check_name(entry.name).is_err() {
            listing.is_damaged = true;
            return;
        }
        let is_in_place = entry.hash.same_name_hash(NameHash::of(entry.name, self.key))
            && entry.hash.prefix(page.depth) == page.prefix;
        let is_duplicate = listing.entries.contains_key(entry.name);
        listing.is_damaged |= is_duplicate || !is_in_place;
        if is_in_place || !is_duplicate {
            listing.entries.insert(entry.name.to_vec(), (entry.inode, entry.kind));
        }
    }

    /// Replaces the pages of directory `ino` with new ones that hold `entries`.
    pub(super) async fn rebuild(&mut self, ino: InodeNo, entries: &Entries) -> Result<(), Error> {
        let key = self.key;
        let mut sorted: Vec<Entry<'_>> = (entries.iter())
            .map(|(name, &(inode, kind))| Entry {
                hash: NameHash::of(name, key),
                inode,
                kind,
                name,
            })
            .collect();
        sorted.sort_unstable_by_key(|entry| entry.hash);
        let mut extents = Box::new([None; EXTENTS_PER_INODE]);
        let mut todo = if sorted.is_empty() { vec![] } else { vec![(Position::TOP, &sorted[..])] };
        while let Some((position, entries)) = todo.pop() {
            let page = match leaf(entries) {
                Ok(page) => page,
                Err(Full::Page) if position.depth < MAX_CLASS => {
                    let [low, high] = position.children();
                    let is_low = |entry: &Entry<'_>| entry.hash.prefix(low.depth) == low.prefix;
                    let halves = entries.split_at(entries.partition_point(is_low));
                    todo.extend([(low, halves.0), (high, halves.1)]);
                    DirPage::split_mark(Version::ZERO)
                }
                Err(_) => return Err(Error::NoSpace),
            };
            let extent = match &mut extents[usize::from(position.depth)] {
                Some(extent) => *extent,
                level => *level.insert(self.allocate_extent(ino, position.depth)?),
            };
            self.pages.insert(Offset(extent.address().0 + position.prefix * PAGE), page);
        }
        let now = self.now;
        let inode = self.edit(ino).await?;
        let old: Vec<_> = inode.extents().map(|(_, extent)| extent).collect();
        inode.blocks = extents.iter().flatten().count() as u64 * (PAGE / SECTOR);
        (inode.body, inode.first_class) = (Body::Runs(extents), 0);
        (inode.size, inode.mtime, inode.ctime) = (entries.len() as u64, now, now);
        self.released.extend(old);
        Ok(())
    }
}

fn leaf(entries: &[Entry<'_>]) -> Result<DirPage, Full> {
    let mut page = DirPage::blank();
    for entry in entries {
        page.insert(entry.hash, entry.name, entry.inode, entry.kind)?;
    }
    Ok(page)
}
