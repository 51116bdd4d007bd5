//! Finds the paths of the files that are stored in given parts of the virtual disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use blockstore::{CHUNK, Offset, VirtualDisk};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::journals::describe_damage;
use crate::{
    check::{
        Finding,
        tree::{FoundEntry, scan_directory},
    },
    error::Error,
    layout::{
        geometry::{EXTENTS_PER_INODE, INODE_BYTES, InodeNo, extent_start},
        hash::HashKey,
        inode::{FileType, InodeBlock},
    },
    mkfs::superblock,
    state::cache::allocation::MAP_WRITTEN,
};

/// The most inodes that are examined concurrently.
const MAX_CONCURRENT_INODES: usize = 16;

/// The inodes that a finding of damage concerns.
#[must_use]
pub fn damaged_inodes(finding: &Finding) -> Vec<InodeNo> {
    match finding {
        Finding::BadInode { ino, .. }
        | Finding::NotInMap { ino }
        | Finding::OrphanNamed { ino, .. }
        | Finding::Links { ino, .. }
        | Finding::Parent { ino, .. }
        | Finding::SecondName { ino, .. }
        | Finding::Dangling { ino, .. }
        | Finding::WrongType { ino, .. }
        | Finding::BadEntry { directory: ino, .. }
        | Finding::BadDirectory { ino, .. }
        | Finding::RunNotInMap { ino, .. } => vec![*ino],
        Finding::RunTwice { one, other, .. } => vec![*one, *other],
        Finding::BadRoot { .. } => vec![InodeNo::ROOT],
        _ => Vec::new(),
    }
}

/// What the walk learns from one inode.
#[derive(Default)]
struct Visit {
    /// An address in each chunk that holds a part of the file.
    addresses: Vec<Offset>,
    entries: Vec<FoundEntry>,
    is_damaged: bool,
}

/// Walks the directory tree and returns every path with its worst label: the highest of `of_inode`
/// for its inode, `of_address` for the chunks that store it, and `unreadable` if its metadata cannot
/// be read. Paths without a label are omitted. `progress` is called for each path.
///
/// # Errors
/// If the volume has no file system, or the disk fails.
pub async fn find_files<L: Ord + Copy>(
    disk: &Arc<dyn VirtualDisk>,
    of_inode: &BTreeMap<InodeNo, L>,
    of_address: impl Fn(Offset) -> Option<L>,
    unreadable: L,
    progress: impl Fn(),
) -> Result<BTreeMap<String, L>, Error> {
    let key = superblock(disk).await?.hash_key;
    let mut labelled = BTreeMap::new();
    // A damaged tree may have cycles.
    let mut listed = BTreeSet::new();
    let mut level = vec![("/".to_owned(), InodeNo::ROOT)];
    while !level.is_empty() {
        let mut visits =
            stream::iter(std::mem::take(&mut level))
                .map(|(path, ino)| async move {
                    Ok::<_, Error>((path, ino, visit(disk, key, ino).await?))
                })
                .buffered(MAX_CONCURRENT_INODES);
        while let Some((path, ino, visit)) = visits.try_next().await? {
            progress();
            if !visit.entries.is_empty() && listed.insert(ino) {
                let parent = path.trim_end_matches('/');
                let child = |entry: FoundEntry| (format!("{parent}/{}", entry.name), entry.ino);
                level.extend(visit.entries.into_iter().map(child));
            }
            let labels = visit.addresses.into_iter().filter_map(&of_address);
            let labels = labels.chain(of_inode.get(&ino).copied());
            if let Some(worst) = labels.chain(visit.is_damaged.then_some(unreadable)).max() {
                labelled.insert(path, worst);
            }
        }
    }
    Ok(labelled)
}

async fn visit(disk: &Arc<dyn VirtualDisk>, key: HashKey, ino: InodeNo) -> Result<Visit, Error> {
    let mut visit = Visit::default();
    if let Err(error) = read_inode(disk, key, ino, &mut visit).await {
        describe_damage(error)?;
        visit.is_damaged = true;
    }
    Ok(visit)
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
    visit.addresses.push(ino.address());
    let inode = InodeBlock::decode(&disk.read(ino.address(), INODE_BYTES).await?)?;
    let inode = inode.filter(|inode| !inode.is_free()).ok_or_else(missing)?;
    visit.addresses.extend(inode.xattr_extents().map(|extent| extent.address()));
    if inode.file_type() == Some(FileType::Directory) {
        let extents = (0..EXTENTS_PER_INODE).map(|depth| inode.extent(depth)).collect();
        let scan = scan_directory(disk, key, ino, extents).await?;
        visit.addresses.extend(scan.pages);
        (visit.entries, visit.is_damaged) = (scan.names, !scan.findings.is_empty());
        return Ok(());
    }
    if inode.allocation() & MAP_WRITTEN != 0 {
        visit.addresses.push(ino.allocation_map());
    }
    for (index, extent) in inode.extents() {
        // An extent is aligned to its size, so it starts a chunk or lies within one.
        let used = inode.size.saturating_sub(extent_start(inode.first_class, index));
        let offsets = (0..used.min(extent.bytes())).step_by(CHUNK as usize);
        visit.addresses.extend(offsets.map(|offset| Offset(extent.address().0 + offset)));
    }
    Ok(())
}
