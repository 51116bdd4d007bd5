//! S1: when the cluster is quiet, all deleted space is free.
//!
//! The checks that repeat read the servers' stores, so that no mount notices them.

use std::collections::BTreeSet;

use blockstore::{
    BLOCK, Offset, PAGE,
    map::{MAIN, MapView},
    store::{HashRange, Store as _},
};
use bytes::Bytes;
use fs::{
    InodeNo,
    check::Report,
    layout::{
        bitmap::Bitmap,
        geometry::{Extent, ExtentKind, INODE_BYTES, MAX_CLASS, SegmentNo},
        inode::InodeBlock,
    },
};

use crate::targets::blocks::{
    cluster::{Cluster, Running},
    net::NodeAddr,
};

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "S1 deleted space is freed";

/// No schedule has enough clients to use more inode segments. The final fsck covers all.
const SEGMENTS: u32 = 48;
/// More blocks than a simulated disk can store.
const MAX_BLOCKS: usize = 1 << 16;

/// What the running servers store.
pub(in crate::targets::cluster) struct Stores {
    view: MapView,
    servers: Vec<(NodeAddr, Running)>,
}

impl Stores {
    pub(in crate::targets::cluster) fn of(cluster: &Cluster) -> Self {
        Self { view: cluster.map_view().expect("the map exists"), servers: cluster.running() }
    }

    /// Describes a deleted file that is not freed.
    pub(in crate::targets::cluster) fn orphan(&self) -> Option<String> {
        (0..SEGMENTS).filter_map(SegmentNo::new).find_map(|segment| {
            let index = self.bitmap(segment.orphan_map())?.ones().next()?;
            Some(format!("inode {index} of segment {} is deleted but not freed", segment.get()))
        })
    }

    /// Describes a truncated file that still has extents past its end.
    pub(in crate::targets::cluster) fn truncated(&self) -> Option<String> {
        (0..SEGMENTS).filter_map(SegmentNo::new).find_map(|segment| {
            let used = self.bitmap(segment.inode_map())?;
            let is_unfinished = |ino: &InodeNo| {
                let image = self.read(ino.address(), INODE_BYTES).unwrap_or_default();
                matches!(InodeBlock::decode(&image), Ok(Some(it)) if it.has_extents_past_eof())
            };
            let ino = used.ones().filter_map(|it| InodeNo::new(segment, it)).find(is_unfinished)?;
            Some(format!("inode {ino} is truncated, but has extents past its end"))
        })
    }

    /// Describes a stored block that nothing needs. There must be no snapshot and no other volume.
    pub(in crate::targets::cluster) fn garbage(&self) -> Option<String> {
        self.servers.iter().find_map(|(id, running)| {
            let (blocks, _) = running.engine.list(HashRange::ALL, None, MAX_BLOCKS).ok()?;
            let mut addresses = BTreeSet::new();
            blocks.into_iter().find_map(|(block, _)| {
                let pages =
                    running.engine.fetch(block).ok().map(|it| it.pages).filter(|it| *it != 0)?;
                let stored = (0..BLOCK / PAGE).filter(|page| pages >> page & 1 == 1);
                let mut extents =
                    stored.filter_map(|page| data_extent(block.start() + page * PAGE));
                let what = if !self.is_member(*id, Offset(block.start())) {
                    "of a chain that it has left".to_owned()
                } else if !addresses.insert(block.start()) {
                    "in two versions".to_owned()
                } else {
                    format!(
                        "with data of the free {:?}",
                        extents.find(|it| !self.is_allocated(*it))?
                    )
                };
                Some(format!("server {id} stores {block:?} {what}"))
            })
        })
    }

    fn is_member(&self, server: NodeAddr, at: Offset) -> bool {
        let chain = self.view.chain(self.view.group_of(MAIN, at.0));
        chain.is_some_and(|chain| chain.serving().any(|member| member.server.0 == server))
    }

    fn is_allocated(&self, extent: Extent) -> bool {
        self.bitmap(extent.map()).is_some_and(|bitmap| bitmap.get(extent.slot()))
    }

    /// Returns `None` for a bitmap that was never written.
    fn bitmap(&self, at: Offset) -> Option<Bitmap> {
        Bitmap::decode(&self.read(at, PAGE)?).ok()
    }

    /// Returns `None` for bytes that were never written.
    fn read(&self, at: Offset, length: u64) -> Option<Bytes> {
        let mut members = self.servers.iter().filter(|(id, _)| self.is_member(*id, at));
        let stored =
            members.find_map(|(_, it)| it.server.read_stored(MAIN, at.0, length as u32).ok())?;
        Some(stored.body).filter(|body| !body.is_empty())
    }
}

/// Returns the extent for file data that contains `address`, if there is one.
fn data_extent(address: u64) -> Option<Extent> {
    let extent =
        |class, segment, slot| Extent::new(ExtentKind::Data, class, SegmentNo::new(segment)?, slot);
    let start = |class, segment| Some(extent(class, segment, 0)?.address().0);
    let class = (0..=MAX_CLASS).rfind(|class| start(*class, 0).is_some_and(|it| it <= address))?;
    let (offset, segment_bytes) = (address - start(class, 0)?, start(class, 1)? - start(class, 0)?);
    let slot = offset % segment_bytes / extent(class, 0, 0)?.bytes();
    extent(class, (offset / segment_bytes).try_into().ok()?, slot.try_into().ok()?)
}

/// Describes the orphans and the lost extents that fsck has found on the unmounted volume.
pub(in crate::targets::cluster) fn leak(report: &Report) -> Option<String> {
    let (orphans, findings) = (report.counts.orphans, &report.findings);
    (orphans > 0 || !findings.is_empty()).then(|| format!("{orphans} orphans, and {findings:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_extent_of_an_address() {
        let segment = SegmentNo::new(5).unwrap();
        let data = Extent::new(ExtentKind::Data, 3, segment, 9).unwrap();
        assert_eq!(data_extent(data.address().0 + PAGE), Some(data));
        let metadata = Extent::new(ExtentKind::Metadata, 0, segment, 9).unwrap();
        assert_eq!(data_extent(metadata.address().0), None);
        assert_eq!(data_extent(segment.orphan_map().0), None);
    }
}
