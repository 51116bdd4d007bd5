//! The state that the passes of a repair share: a summary of the volume, and the planned changes.
//! Only inodes that change are kept whole.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};

use blockstore::{Offset, VirtualDisk};

use super::action::Action;
use crate::{
    cache::state::allocation::map_entries,
    error::Error,
    fsck::tolerant_disk::TolerantDisk,
    layout::{
        Damaged,
        bitmap::Bitmap,
        dirpage::DirPage,
        features::Features,
        geometry::{Extent, INODE_BYTES, InodeNo, MAX_CLASS},
        hash::HashKey,
        inode::{FileType, Inode, InodeBlock, Timestamp},
        version::Version,
    },
};

/// Maximum number of disk requests in flight.
pub(super) const MAX_CONCURRENT_REQUESTS: usize = 16;

/// The summary of an inode that is in use.
pub(super) struct Node {
    pub kind: FileType,
    pub links: u32,
    pub parent: InodeNo,
    pub size: u64,
    pub quota: u32,
    pub has_xattrs: bool,
    pub has_allocation_map: bool,
    pub has_extents: bool,
    pub features: Features,
}

/// The place at which a search for a free extent starts.
#[derive(Clone, Copy, Default)]
pub(super) struct AllocationHint {
    pub segment: u32,
    pub slot: u32,
}

pub(super) struct Planner {
    pub tolerant: Arc<TolerantDisk>,
    /// The same disk as `tolerant`.
    pub disk: Arc<dyn VirtualDisk>,
    pub key: HashKey,
    pub now: Timestamp,
    pub actions: Vec<Action>,
    /// The inodes that are in use after the repair.
    pub nodes: BTreeMap<InodeNo, Node>,
    /// Those of `nodes` that have no name after the repair.
    pub orphans: BTreeSet<InodeNo>,
    /// An inode may be lost, and with it the knowledge of its extents.
    pub may_lack_inodes: bool,
    /// The new contents of the inodes that change.
    pub edited: BTreeMap<InodeNo, InodeBlock>,
    /// The pages of rebuilt directories.
    pub pages: BTreeMap<Offset, DirPage>,
    /// The stored bitmaps that are not blank; `None` if damaged.
    pub bitmaps: BTreeMap<Offset, Option<Bitmap>>,
    /// Space segments from this number on are unused.
    pub space_segments: u32,
    /// For each size class, where the next allocation starts.
    pub allocation_hints: [AllocationHint; MAX_CLASS as usize + 1],
    /// Every extent that an inode has before or after the repair, with one such inode.
    pub claimed: BTreeMap<Extent, InodeNo>,
    /// Those of `claimed` that are free after the repair.
    pub released: BTreeSet<Extent>,
    /// Extents whose contents may belong to another file, with all inodes that claim them.
    pub contested: BTreeMap<Extent, BTreeSet<InodeNo>>,
}

impl Planner {
    pub(super) fn new(tolerant: Arc<TolerantDisk>, key: HashKey, now: Timestamp) -> Self {
        Self {
            disk: Arc::clone(&tolerant) as _,
            tolerant,
            key,
            now,
            actions: Vec::new(),
            nodes: BTreeMap::new(),
            orphans: BTreeSet::new(),
            may_lack_inodes: false,
            edited: BTreeMap::new(),
            pages: BTreeMap::new(),
            bitmaps: BTreeMap::new(),
            space_segments: 0,
            allocation_hints: Default::default(),
            claimed: BTreeMap::new(),
            released: BTreeSet::new(),
            contested: BTreeMap::new(),
        }
    }

    /// The inode `ino` of `nodes`, with the changes that are planned so far.
    pub(super) async fn inode(&self, ino: InodeNo) -> Result<InodeBlock, Error> {
        match self.edited.get(&ino) {
            Some(inode) => Ok(inode.clone()),
            None => read_inode(&self.disk, ino).await,
        }
    }

    /// Plans a change to the inode `ino` of `nodes`.
    pub(super) async fn edit(&mut self, ino: InodeNo) -> Result<&mut InodeBlock, Error> {
        Ok(match self.edited.entry(ino) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(read_inode(&self.disk, ino).await?),
        })
    }

    /// Adds `inode` to `nodes`.
    pub(super) fn add_node(&mut self, ino: InodeNo, inode: &InodeBlock, kind: FileType) {
        let node = Node {
            kind,
            links: inode.links,
            parent: inode.parent,
            size: inode.size,
            quota: inode.quota,
            has_xattrs: inode.has_xattrs(),
            has_allocation_map: kind == FileType::Regular && map_entries(inode).is_some(),
            has_extents: inode.extents().next().is_some(),
            features: features_of(inode),
        };
        self.nodes.insert(ino, node);
    }

    /// Plans an empty directory in the unused inode `ino`.
    pub(super) fn create_directory(&mut self, ino: InodeNo, mode: u32, uid: u32, gid: u32) {
        let mut inode = Inode::new(FileType::Directory.mode_bits() | mode & 0o7777, uid, gid);
        (inode.links, inode.parent) = (2, InodeNo::ROOT);
        inode.generation = self.now.seconds as u32;
        let now = self.now;
        (inode.atime, inode.mtime, inode.ctime, inode.btime) = (now, now, now, now);
        let inode = InodeBlock::from(inode);
        self.add_node(ino, &inode, FileType::Directory);
        self.edited.insert(ino, inode);
    }

    /// Plans to overwrite `ino` with a freed inode. The caller releases its extents, if known.
    pub(super) fn free_inode(&mut self, ino: InodeNo) {
        self.nodes.remove(&ino);
        self.may_lack_inodes = true;
        self.edited.insert(ino, Inode::freed(Version::ZERO, 0).into());
    }

    /// Whether `bit` is set in the stored bitmap at `at`.
    pub(super) fn is_marked(&self, at: Offset, bit: u32) -> bool {
        matches!(self.bitmaps.get(&at), Some(Some(bitmap)) if bitmap.get(bit))
    }

    /// Records the stored bitmap `page`. Returns whether it was ever written.
    pub(super) fn add_bitmap(&mut self, at: Offset, page: &[u8]) -> bool {
        if is_zero(page) {
            return false;
        }
        self.bitmaps.insert(at, Bitmap::decode(page).ok());
        true
    }
}

/// The features that `inode` uses.
pub(super) fn features_of(inode: &InodeBlock) -> Features {
    let used = |is_used: bool, feature| if is_used { feature } else { Features::NONE };
    used(!inode.flags().is_empty(), Features::INODE_FLAGS)
        .union(used(inode.xattr_overflow.is_some(), Features::LARGE_XATTRS))
}

/// Whether `bytes` are all zero.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: &[u8] = &[0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| chunk == &ZEROS[..chunk.len()])
}

async fn read_inode(disk: &Arc<dyn VirtualDisk>, ino: InodeNo) -> Result<InodeBlock, Error> {
    let inode = InodeBlock::decode(&disk.read(ino.address(), INODE_BYTES).await?)?;
    Ok(inode.ok_or(Damaged("inode: lost during the repair"))?)
}
