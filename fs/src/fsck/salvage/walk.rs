//! Walks the directory tree on the disk, without locks, and yields where each file is stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use blockstore::{CHUNK, Offset, PAGE, VirtualDisk};
use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};

use super::journals::describe_damage;
use crate::{
    cache::state::allocation::MAP_WRITTEN,
    error::Error,
    fsck::{
        check::tree::{FoundEntry, scan_directory},
        tolerant_disk::TolerantDisk,
    },
    layout::{
        geometry::{
            ALLOCATION_MAP_BYTES, EXTENTS_PER_INODE, INODE_BYTES, InodeNo, SUPERBLOCK, extent_start,
        },
        hash::HashKey,
        inode::{FileType, InodeBlock},
        superblock::Superblock,
    },
    mkfs::superblock,
};

/// The most inodes that are examined concurrently.
const MAX_CONCURRENT_INODES: usize = 16;

/// What the walk learns from one inode. Each range of the disk lies within one chunk.
#[derive(Default)]
pub(super) struct Visit {
    /// The inode and the directory pages, which the walk has read.
    metadata: Vec<Range<u64>>,
    /// The extended attributes and the allocation map.
    pub(super) attached: Vec<Range<u64>>,
    /// The data, including holes.
    pub(super) data: Vec<Range<u64>>,
    /// The file has several names.
    pub(super) is_linked: bool,
    /// The metadata is invalid or unreadable. On a mounted volume, a concurrent change looks so too.
    pub(super) is_damaged: bool,
    /// No replica has the metadata intact.
    pub(super) is_unreadable: bool,
    entries: Vec<FoundEntry>,
}

impl Visit {
    /// All ranges that hold a part of the file.
    pub(super) fn ranges(&self) -> impl Iterator<Item = &Range<u64>> {
        self.metadata.iter().chain(&self.attached).chain(&self.data)
    }
}

/// Calls `label` for every path, several at a time, and returns the paths that got a label.
pub(super) async fn label_paths<L>(
    disk: &Arc<dyn VirtualDisk>,
    label: impl AsyncFn(InodeNo, &Visit) -> Result<Option<L>, Error>,
) -> Result<BTreeMap<String, L>, Error> {
    let key = superblock(disk).await?.hash_key;
    let label = &label;
    let mut labelled = BTreeMap::new();
    let mut levels = Levels::new(vec![("/".to_owned(), InodeNo::ROOT)]);
    while let Some(level) = levels.take() {
        let mut visits = stream::iter(level)
            .map(|(path, ino)| async move {
                let visit = visit(disk, key, ino).await?;
                let label = label(ino, &visit).await?;
                Ok::<_, Error>((path, ino, visit.entries, label))
            })
            .buffered(MAX_CONCURRENT_INODES);
        while let Some((path, ino, entries, label)) = visits.try_next().await? {
            levels.add(&path, ino, entries);
            labelled.extend(label.map(|label| (path, label)));
        }
    }
    Ok(labelled)
}

/// Passes the `tops` and all below them to `see`. Each has the path with which it begins.
pub(super) async fn see_trees(
    disk: &Arc<dyn VirtualDisk>,
    tops: Vec<(String, InodeNo)>,
    mut see: impl FnMut(&str, InodeNo, &Visit),
) -> Result<(), Error> {
    // The volume may be half restored, which `superblock` refuses.
    let found = Superblock::decode(&disk.read(SUPERBLOCK, PAGE).await?)?;
    let key = found.ok_or_else(|| Error::Damaged("a volume without a superblock".into()))?.hash_key;
    let mut levels = Levels::new(tops);
    while let Some(level) = levels.take() {
        for some in level.chunks(MAX_CONCURRENT_INODES) {
            let visits: Vec<_> = some.iter().map(|(_, ino)| visit(disk, key, *ino)).collect();
            for ((path, ino), visit) in some.iter().zip(try_join_all(visits).await?) {
                see(path, *ino, &visit);
                levels.add(path, *ino, visit.entries);
            }
        }
    }
    Ok(())
}

/// The paths that a walk visits next.
struct Levels {
    next: Vec<(String, InodeNo)>,
    /// A damaged tree may have cycles.
    listed: BTreeSet<InodeNo>,
}

impl Levels {
    const fn new(tops: Vec<(String, InodeNo)>) -> Self {
        Self { next: tops, listed: BTreeSet::new() }
    }

    fn take(&mut self) -> Option<Vec<(String, InodeNo)>> {
        Some(std::mem::take(&mut self.next)).filter(|level| !level.is_empty())
    }

    fn add(&mut self, path: &str, ino: InodeNo, entries: Vec<FoundEntry>) {
        if !entries.is_empty() && self.listed.insert(ino) {
            let parent = path.trim_end_matches('/');
            let child = |entry: FoundEntry| (format!("{parent}/{}", entry.name), entry.ino);
            self.next.extend(entries.into_iter().map(child));
        }
    }
}

async fn visit(disk: &Arc<dyn VirtualDisk>, key: HashKey, ino: InodeNo) -> Result<Visit, Error> {
    let mut visit = Visit::default();
    // The other pages of a directory are listed although one is unreadable.
    let tolerant = TolerantDisk::new(Arc::clone(disk));
    let reader: Arc<dyn VirtualDisk> = Arc::clone(&tolerant) as _;
    if let Err(error) = read_inode(&reader, key, ino, &mut visit).await {
        describe_damage(error)?;
        visit.is_damaged = true;
    }
    visit.is_unreadable = !tolerant.unreadable_pages().is_empty();
    Ok(visit)
}

fn range(Offset(start): Offset, length: u64) -> Range<u64> {
    start..start + length
}

async fn read_inode(
    disk: &Arc<dyn VirtualDisk>,
    key: HashKey,
    ino: InodeNo,
    visit: &mut Visit,
) -> Result<(), Error> {
    let missing = || Error::Damaged("a directory entry without an inode".to_owned());
    if !ino.is_valid() {
        return Err(missing());
    }
    visit.metadata.push(range(ino.address(), INODE_BYTES));
    let inode = InodeBlock::decode(&disk.read(ino.address(), INODE_BYTES).await?)?;
    let inode = inode.filter(|inode| !inode.is_free()).ok_or_else(missing)?;
    let xattrs = inode.xattr_extents();
    visit.attached.extend(xattrs.map(|extent| range(extent.address(), extent.bytes().min(CHUNK))));
    if inode.file_type() == Some(FileType::Directory) {
        let extents = (0..EXTENTS_PER_INODE).map(|depth| inode.extent(depth)).collect();
        let scan = scan_directory(disk, key, ino, extents).await?;
        visit.metadata.extend(scan.pages.into_iter().map(|page| range(page, PAGE)));
        (visit.entries, visit.is_damaged) = (scan.names, !scan.findings.is_empty());
        return Ok(());
    }
    visit.is_linked = inode.links > 1;
    if inode.allocation() & MAP_WRITTEN != 0 {
        visit.attached.push(range(ino.allocation_map(), ALLOCATION_MAP_BYTES));
    }
    for (index, extent) in inode.extents() {
        // An extent is aligned to its size, so it starts a chunk or lies within one.
        let used = inode.size.saturating_sub(extent_start(inode.first_class, index));
        let start = extent.address().0;
        let used = used.min(extent.bytes());
        let piece = |offset| range(Offset(start + offset), CHUNK.min(used - offset));
        visit.data.extend((0..used).step_by(CHUNK as usize).map(piece));
    }
    Ok(())
}
