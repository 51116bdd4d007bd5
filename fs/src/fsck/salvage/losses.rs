//! Names the files that lost parts of the disk affect, also where their names are lost with them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use blockstore::{CHUNK, Offset, PAGE, VirtualDisk};
use parking_lot::Mutex;

use super::walk::{Visit, see_trees};
use crate::{
    error::Error,
    fsck::tolerant_disk::TolerantDisk,
    layout::{
        geometry::{
            BITMAP_BITS, Block, INODE_BYTES, INODE_REGION, InodeNo, SegmentNo, inode_address,
        },
        inode::{FileType, InodeBlock},
    },
    space::census::{Maps, Walk},
};

const INODES_PER_READ: u32 = 2048;

/// Returns the paths of the files that have a part in the ascending ranges `lost`, which may be zeros
/// or unreadable. If no path leads to a file, its own or that of a directory above it starts with `#`
/// and the inode number. A repair gives it that name in `lost+found`.
///
/// # Errors
/// If the volume has no file system, or the disk fails.
#[world::compile_once]
pub async fn find_incomplete_files(
    disk: &Arc<dyn VirtualDisk>,
    lost: &[Range<u64>],
) -> Result<Vec<String>, Error> {
    let is_lost = |range: &Range<u64>| {
        let first = lost.partition_point(|it| it.end <= range.start);
        lost.get(first).is_some_and(|it| it.start < range.end)
    };
    let (reached, mut paths) = (Mutex::new(BTreeSet::new()), BTreeSet::new());
    let mut see = |path: &str, ino: InodeNo, visit: &Visit| {
        reached.lock().insert(ino);
        paths.extend(visit.ranges().any(is_lost).then(|| path.to_owned()));
    };
    see_trees(disk, vec![("/".to_owned(), InodeNo::ROOT)], &mut see).await?;

    let named = std::mem::take(&mut *reached.lock());
    let nameless = find_nameless(&*TolerantDisk::new(Arc::clone(disk)), &named).await?;
    // Directories come before what is below them, so that this keeps its own names.
    let rank =
        |parent: Option<InodeNo>| parent.map_or(2, |it| u8::from(nameless.contains_key(&it)));
    for wanted in 0..=2 {
        let mut tops = Vec::new();
        for (ino, parent) in &nameless {
            if rank(*parent) == wanted && !reached.lock().contains(ino) {
                tops.push((format!("#{ino}"), *ino));
            }
        }
        see_trees(disk, tops, &mut see).await?;
    }
    // Without its name, its inode and its bit, only the lost page tells that a file may have existed.
    let reached = reached.into_inner();
    let is_unknown = |ino: &InodeNo| {
        let map = ino.segment().inode_map().0;
        is_lost(&(map..map + PAGE)) && !reached.contains(ino)
    };
    for range in lost {
        // Of a chunk that is lost whole, not even the pages in use are known.
        let name = |ino: InodeNo| match range.end - range.start < CHUNK {
            true => format!("#{ino}"),
            false => format!("#{}.*", ino.segment().get()),
        };
        paths.extend(inodes_in(range).filter(is_unknown).map(name));
    }
    Ok(paths.into_iter().collect())
}

fn inodes_in(range: &Range<u64>) -> impl Iterator<Item = InodeNo> + use<> {
    let inside = range.start.max(INODE_REGION.start)..range.end.min(INODE_REGION.end);
    let addresses = inside.step_by(INODE_BYTES as usize);
    addresses.filter_map(|at| match Block::at(Offset(at))? {
        Block::Inode(ino) => Some(ino),
        _ => None,
    })
}

/// The inodes that should have a name and are not among the `named`. A directory has its parent.
async fn find_nameless(
    disk: &dyn VirtualDisk,
    named: &BTreeSet<InodeNo>,
) -> Result<BTreeMap<InodeNo, Option<InodeNo>>, Error> {
    // The bitmaps may be lost too, so they only add to what the inodes say.
    let mut segments: BTreeSet<SegmentNo> = named.iter().map(|ino| ino.segment()).collect();
    let (mut walk, mut nameless) = (Walk::default(), BTreeMap::new());
    while walk.ahead().is_some() {
        for Maps { segment, inodes, orphans } in walk.read(disk).await? {
            let Ok(inodes) = inodes else { continue };
            segments.insert(segment);
            let linked = inodes.ones().filter(|it| !orphans.as_ref().is_ok_and(|map| map.get(*it)));
            let unnamed = linked.filter_map(|it| InodeNo::new(segment, it));
            nameless.extend(unnamed.filter(|ino| !named.contains(ino)).map(|ino| (ino, None)));
        }
    }
    for segment in segments {
        for first in (0..BITMAP_BITS).step_by(INODES_PER_READ as usize) {
            let length = u64::from(INODES_PER_READ.min(BITMAP_BITS - first)) * INODE_BYTES;
            let bytes = disk.read(inode_address(segment, first), length).await?;
            for (index, block) in (first..).zip(bytes.as_chunks::<{ INODE_BYTES as usize }>().0) {
                if let Some(ino) = InodeNo::new(segment, index).filter(|ino| !named.contains(ino))
                    && let Ok(Some(inode)) = InodeBlock::decode(block)
                    && !inode.is_free()
                    && inode.links > 0
                {
                    let is_directory = inode.file_type() == Some(FileType::Directory);
                    nameless.insert(ino, is_directory.then_some(inode.parent));
                }
            }
        }
    }
    Ok(nameless)
}
