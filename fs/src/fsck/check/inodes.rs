//! The first pass of a check: inode bitmaps, orphan bitmaps and all inodes.

use blockstore::Offset;

use super::{Check, DirectorySummary, Finding, InodeSummary, extent_bit};
use crate::{
    error::Error,
    layout::{
        Damaged,
        bitmap::Bitmap,
        geometry::{BITMAP_BITS, INODE_BYTES, InodeNo, SegmentNo, extent_start},
        inode::{FileType, Inode, InodeBlock},
    },
    space::census::{Maps, Walk},
};

/// How many inodes to read past the last set bit, to find used inodes that are marked free.
const OVERSCAN_INODES: u32 = 256;
/// Inodes per disk read.
const INODES_PER_READ: u32 = 2048;

impl Check<'_> {
    /// Checks inode segments in order, until enough blank ones show that no used segment can
    /// follow.
    pub(super) async fn inodes(&mut self) -> Result<(), Error> {
        let mut walk = Walk::default();
        while let Some(segments) = walk.ahead() {
            self.locks.inodes(segments).await?;
            for Maps { segment, inodes, orphans } in walk.read(&*self.disk).await? {
                let map = self.bitmap(segment.inode_map(), inodes);
                let orphans = self.bitmap(segment.orphan_map(), orphans);
                if map.count() > 0 || orphans.count() > 0 {
                    self.report.counts.inode_segments += 1;
                    self.segment(segment, &map, &orphans).await?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn bitmap(&mut self, at: Offset, read: Result<Bitmap, Damaged>) -> Bitmap {
        read.unwrap_or_else(|damaged| {
            self.report.add(Finding::BadBlock { at, what: damaged.0 });
            Bitmap::blank()
        })
    }

    async fn segment(
        &mut self,
        segment: SegmentNo,
        map: &Bitmap,
        orphans: &Bitmap,
    ) -> Result<(), Error> {
        let last = map.ones().chain(orphans.ones()).max().unwrap_or(0);
        let end =
            (last + OVERSCAN_INODES).min(BITMAP_BITS - 1).next_multiple_of(8).min(BITMAP_BITS);
        let mut at = 0;
        while at < end {
            let count = INODES_PER_READ.min(end - at);
            let first = Offset(start(segment).0 + u64::from(at) * INODE_BYTES);
            let bytes = self.disk.read(first, u64::from(count) * INODE_BYTES).await?;
            for (i, block) in bytes.as_chunks::<{ INODE_BYTES as usize }>().0.iter().enumerate() {
                let index = at + i as u32;
                if let Some(ino) = InodeNo::new(segment, index) {
                    self.inode(ino, block, map.get(index), orphans.get(index));
                }
            }
            at += count;
        }
        Ok(())
    }

    fn inode(&mut self, ino: InodeNo, block: &[u8], marked: bool, orphan: bool) {
        let inode = match InodeBlock::decode(block) {
            Ok(inode) => inode.filter(|inode| !inode.is_free()),
            Err(damaged) => return self.report.add(Finding::BadInode { ino, what: damaged.0 }),
        };
        let Some(inode) = inode else {
            if marked {
                self.report.add(Finding::FreeInMap { ino });
            }
            if orphan {
                self.report.add(Finding::OrphanFree { ino });
            }
            return;
        };
        if !marked {
            self.report.add(Finding::NotInMap { ino });
        }
        let Some(kind) = inode.file_type() else { return };
        self.count(&inode, kind, orphan);
        self.record_extents(ino, &inode, kind);
        self.pending.add(ino, &inode);
        self.charges.add(ino, &inode);
        let node = InodeSummary { kind: Some(kind), links: inode.links, orphan, names: 0 };
        self.nodes.insert((ino.segment(), ino.index()), node);
    }

    fn count(&mut self, inode: &Inode, kind: FileType, orphan: bool) {
        let counts = &mut self.report.counts;
        counts.orphans += u64::from(orphan);
        match kind {
            FileType::Regular => {
                counts.files += 1;
                counts.bytes = counts.bytes.saturating_add(inode.size);
            }
            FileType::Directory => counts.directories += 1,
            FileType::Symlink => counts.symlinks += 1,
            _ => counts.others += 1,
        }
    }

    fn record_extents(&mut self, ino: InodeNo, inode: &InodeBlock, kind: FileType) {
        let mut by_depth = Vec::new();
        for (index, run) in inode.extents() {
            self.report.counts.runs += 1;
            if let Some(one) = self.extents.insert(extent_bit(run), ino) {
                self.report.add(Finding::RunTwice { run, one, other: ino });
            }
            if kind == FileType::Directory {
                by_depth.resize(index, None);
                by_depth.push(Some(run));
            } else if extent_start(inode.first_class, index) >= inode.size.max(1) {
                self.report.add(Finding::RunPastEnd { run, ino });
            }
        }
        for run in inode.xattr_extents() {
            if let Some(one) = self.extents.insert(extent_bit(run), ino) {
                self.report.add(Finding::RunTwice { run, one, other: ino });
            }
        }
        if kind == FileType::Directory {
            let (parent, extents) = (inode.parent, by_depth.into());
            let directory = DirectorySummary { parent, subdirectories: 0, named_in: None, extents };
            self.directories.insert(ino, directory);
        }
    }
}

/// The address of the segment's unused inode 0.
fn start(segment: SegmentNo) -> Offset {
    let first = InodeNo::new(segment, 1).expect("1 is an index");
    Offset(first.address().0 - INODE_BYTES)
}

pub(super) fn segment(number: u32) -> SegmentNo {
    SegmentNo::new(number).expect("segment number is in range")
}
