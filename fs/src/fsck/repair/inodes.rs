//! The first pass of a repair: reads every inode, and decides which extents each one keeps.
//!
//! The bitmaps may be wrong, so used segments are read whole, and a segment with blank bitmaps
//! counts as used if its first inodes were ever written.

use blockstore::{PAGE, SECTOR};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::{
    action::Action,
    planner::{MAX_CONCURRENT_REQUESTS, Planner, is_zero},
};
use crate::{
    cache::state::allocation::MAP_WRITTEN,
    disk::slots,
    error::Error,
    layout::{
        geometry::{
            BITMAP_BITS, Extent, ExtentKind, INODE_BYTES, InodeNo, SEGMENTS, SegmentNo,
            extent_start, inode_address,
        },
        inode::{Body, FileType, InodeBlock},
    },
};

const SEGMENTS_PER_READ: u32 = 128;
const INODES_PER_READ: u32 = 2048;
/// How much of a segment with blank bitmaps is read to see whether it is used.
const PROBE_BYTES: u64 = 4 * PAGE;

impl Planner {
    /// Scans the segments until enough unused ones show that no used segment can follow.
    pub(super) async fn scan_inodes(&mut self) -> Result<(), Error> {
        let gap = slots::count(&*self.disk).await?;
        let mut next = 0;
        let mut end = gap + 1;
        while next < end.min(SEGMENTS) {
            let batch: Vec<SegmentNo> =
                (next..next + SEGMENTS_PER_READ).filter_map(SegmentNo::new).collect();
            let length = batch.len() as u64 * 2 * PAGE;
            let bitmaps = self.disk.read(batch[0].inode_map(), length).await?;
            let probes: Vec<_> = stream::iter(&batch)
                .map(|segment| self.disk.read(inode_address(*segment, 0), PROBE_BYTES))
                .buffered(MAX_CONCURRENT_REQUESTS)
                .try_collect()
                .await?;
            let pairs = bitmaps.as_chunks::<{ 2 * PAGE as usize }>().0.iter();
            for ((segment, pair), probe) in batch.into_iter().zip(pairs).zip(probes) {
                let (inodes, orphans) = pair.split_at(PAGE as usize);
                let has_bitmap = self.add_bitmap(segment.inode_map(), inodes)
                    | self.add_bitmap(segment.orphan_map(), orphans);
                if has_bitmap || !is_zero(&probe) {
                    self.scan_segment(segment).await?;
                    end = segment.get() + gap + 2;
                }
            }
            next += SEGMENTS_PER_READ;
        }
        Ok(())
    }

    async fn scan_segment(&mut self, segment: SegmentNo) -> Result<(), Error> {
        for first in (0..BITMAP_BITS).step_by(INODES_PER_READ as usize) {
            let length = u64::from(INODES_PER_READ.min(BITMAP_BITS - first)) * INODE_BYTES;
            let bytes = self.disk.read(inode_address(segment, first), length).await?;
            if is_zero(&bytes) {
                continue;
            }
            for (index, block) in (first..).zip(bytes.as_chunks::<{ INODE_BYTES as usize }>().0) {
                if let Some(ino) = InodeNo::new(segment, index) {
                    self.scan_inode(ino, block);
                }
            }
        }
        // A freed inode with a new version keeps old journal records from restoring a zeroed one.
        let bitmap = self.bitmaps.get(&segment.inode_map()).cloned().flatten();
        self.may_lack_inodes |= bitmap.is_none();
        for ino in bitmap.iter().flat_map(|map| map.ones()).filter_map(|i| InodeNo::new(segment, i))
        {
            if !self.nodes.contains_key(&ino) {
                self.free_inode(ino);
            }
        }
        Ok(())
    }

    fn scan_inode(&mut self, ino: InodeNo, block: &[u8]) {
        let inode = match InodeBlock::decode(block) {
            Ok(None) => return,
            Ok(Some(inode)) if inode.is_free() => return,
            decoded => decoded.ok().flatten(),
        };
        let kind = inode.as_ref().and_then(|inode| inode.file_type());
        let kind = kind.filter(|kind| ino != InodeNo::ROOT || *kind == FileType::Directory);
        let (Some(stored), Some(kind)) = (inode, kind) else {
            // No field of an undecodable inode is trusted: a wrong pointer would show foreign data.
            let bitmap = self.bitmaps.get(&ino.segment().inode_map());
            self.actions.push(match bitmap {
                Some(Some(bitmap)) if !bitmap.get(ino.index()) => Action::ClearUnusedInode { ino },
                _ => Action::FreeInode { ino },
            });
            return self.free_inode(ino);
        };
        let mut inode = stored.clone();
        self.claim_extents(ino, &mut inode, kind);
        self.add_node(ino, &inode, kind);
        if inode != stored {
            self.edited.insert(ino, inode);
        }
    }

    /// Records the extents of `inode`, and removes those that it cannot have.
    fn claim_extents(&mut self, ino: InodeNo, inode: &mut InodeBlock, kind: FileType) {
        let expected = match kind {
            FileType::Regular => Some(ExtentKind::Data),
            FileType::Directory | FileType::Symlink => Some(ExtentKind::Metadata),
            _ => None,
        };
        let mut is_truncated = false;
        for (index, extent) in inode.extents().collect::<Vec<_>>() {
            if Some(extent.kind()) != expected {
                self.drop_extent(ino, inode, index);
                continue;
            }
            self.claim(ino, extent);
            let start = extent_start(inode.first_class, index);
            if kind != FileType::Directory && start >= inode.size.max(1) {
                clear_pointer(inode, index);
                self.released.insert(extent);
                is_truncated = true;
            }
        }
        if is_truncated {
            self.actions.push(Action::FinishTruncation { ino });
        }
        if inode.xattrs.take_if(|extent| extent.kind() != ExtentKind::Metadata).is_some() {
            self.note_lost_xattrs(ino, inode);
        }
        inode.xattr_extents().for_each(|extent| self.claim(ino, extent));
    }

    fn claim(&mut self, ino: InodeNo, extent: Extent) {
        if let Some(other) = self.claimed.insert(extent, ino) {
            self.contested.entry(extent).or_default().extend([other, ino]);
        }
    }

    /// Removes each contested extent from all inodes that claim it. Nothing on the disk says whose
    /// data the extent holds.
    pub(super) async fn drop_contested_extents(&mut self) -> Result<(), Error> {
        for (extent, claimants) in self.contested.clone() {
            self.released.insert(extent);
            for ino in claimants {
                let mut inode = self.inode(ino).await?;
                let indexes = inode.extents().filter(|(_, other)| *other == extent);
                for (index, _) in indexes.collect::<Vec<_>>() {
                    self.drop_extent(ino, &mut inode, index);
                }
                let first = inode.xattrs.take_if(|other| *other == extent);
                if first.or(inode.xattr_overflow.take_if(|other| *other == extent)).is_some() {
                    self.note_lost_xattrs(ino, &mut inode);
                }
                self.edited.insert(ino, inode);
            }
        }
        Ok(())
    }

    /// Removes extent `index`. In a file that leaves a hole. Later passes see what a directory or a
    /// symbolic link lacks.
    fn drop_extent(&mut self, ino: InodeNo, inode: &mut InodeBlock, index: usize) {
        let used = |inode: &InodeBlock, index: usize| {
            let rest = inode.size.saturating_sub(extent_start(inode.first_class, index));
            inode.extent(index).map_or(0, |extent| rest.min(extent.bytes()))
        };
        let offset = extent_start(inode.first_class, index);
        let length = used(inode, index);
        clear_pointer(inode, index);
        if inode.file_type() != Some(FileType::Regular) {
            return self.actions.push(Action::CorrectInode { ino, what: "extent list" });
        }
        self.actions.push(Action::DiscardData { ino, offset, length });
        let kept = inode.extents().map(|(index, _)| used(inode, index).next_multiple_of(PAGE));
        inode.blocks = inode.blocks.min(kept.sum::<u64>() / SECTOR);
        forget_holes(inode);
    }

    /// Reports lost attributes. One of them may have been an ACL that denied access.
    pub(super) fn note_lost_xattrs(&mut self, ino: InodeNo, inode: &mut InodeBlock) {
        inode.mode &= !0o077;
        self.actions.push(Action::DropXattrs { ino });
    }
}

/// Makes every page of the file's extents count as data.
pub(super) fn forget_holes(inode: &mut InodeBlock) {
    inode.set_allocation(inode.allocation() & MAP_WRITTEN);
}

fn clear_pointer(inode: &mut InodeBlock, index: usize) {
    if let Body::Runs(extents) = &mut inode.body {
        extents[index] = None;
    }
}
