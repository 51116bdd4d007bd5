//! Checks the metadata pages that belong to one inode: the target of a long symbolic link, the
//! allocation map, and the extended attributes.

use blockstore::PAGE;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::{
    action::Action,
    inodes::forget_holes,
    planner::{MAX_CONCURRENT_REQUESTS, Node, Planner, features_of},
};
use crate::{
    cache::state::{allocation::map_entries, allocation_map::ENTRY_BYTES},
    error::Error,
    fsck::check::xattrs::is_intact,
    layout::{
        features::Features,
        geometry::{ALLOCATION_MAP_BYTES, InodeNo},
        inode::{Body, FileType, InodeBlock},
        text::{TEXT_CAPACITY, TextPage},
    },
};

/// A target has at most 4,095 bytes.
const MAX_TARGET_PAGES: u64 = 2;

impl Planner {
    /// The inodes that `select` accepts and `is_valid` rejects.
    async fn find_invalid(
        &self,
        select: impl Fn(InodeNo, &Node) -> bool,
        is_valid: impl AsyncFn(InodeNo, &InodeBlock) -> Result<bool, Error>,
    ) -> Result<Vec<(InodeNo, InodeBlock)>, Error> {
        let is_valid = &is_valid;
        stream::iter(self.nodes.iter().filter(|(ino, node)| select(**ino, node)))
            .map(|(&ino, _)| async move {
                let inode = self.inode(ino).await?;
                Ok((!is_valid(ino, &inode).await?).then_some((ino, inode)))
            })
            .buffered(MAX_CONCURRENT_REQUESTS)
            .try_filter_map(async |invalid| Ok(invalid))
            .try_collect()
            .await
    }

    /// Frees the symbolic links whose target is lost.
    pub(super) async fn check_symlinks(&mut self) -> Result<(), Error> {
        let select = |ino, node: &Node| {
            node.kind == FileType::Symlink && (node.has_extents || self.edited.contains_key(&ino))
        };
        let invalid = self.find_invalid(select, async |_, inode| self.has_target(inode).await);
        for (ino, inode) in invalid.await? {
            let extents = inode.extents().map(|(_, extent)| extent);
            self.released.extend(extents.chain(inode.xattr_extents()));
            self.free_inode(ino);
            self.actions.push(Action::FreeInode { ino });
        }
        Ok(())
    }

    async fn has_target(&self, inode: &InodeBlock) -> Result<bool, Error> {
        let pages = inode.size.div_ceil(TEXT_CAPACITY as u64);
        let extent = inode.extent(0).filter(|extent| pages * PAGE <= extent.bytes());
        let Some(extent) = extent.filter(|_| (1..=MAX_TARGET_PAGES).contains(&pages)) else {
            return Ok(matches!(inode.body, Body::Target(_)));
        };
        let bytes = self.disk.read(extent.address(), pages * PAGE).await?;
        let length = |page: &[u8; PAGE as usize]| {
            TextPage::decode(page).map(|page| page.text().len() as u64)
        };
        let length: Result<u64, _> =
            bytes.as_chunks::<{ PAGE as usize }>().0.iter().map(length).sum();
        Ok(length == Ok(inode.size))
    }

    /// Drops unreadable allocation maps. A mount itself ignores a map that is readable but invalid.
    pub(super) async fn check_allocation_maps(&mut self) -> Result<(), Error> {
        let is_readable = async |ino: InodeNo, inode: &InodeBlock| {
            let length = map_entries(inode).unwrap_or(0) * ENTRY_BYTES;
            let length = length.clamp(1, ALLOCATION_MAP_BYTES).next_multiple_of(PAGE);
            self.disk.read(ino.allocation_map(), length).await?;
            Ok(!self.tolerant.has_unreadable(ino.allocation_map(), length))
        };
        let invalid = self.find_invalid(|_, node| node.has_allocation_map, is_readable);
        for (ino, mut inode) in invalid.await? {
            forget_holes(&mut inode);
            self.edited.insert(ino, inode);
            self.actions.push(Action::DropAllocationMap { ino });
        }
        Ok(())
    }

    /// Drops the first xattr page, the overflow extent or both, whichever is damaged.
    pub(super) async fn check_xattrs(&mut self) -> Result<(), Error> {
        // The overflow extent of an orphan may be discarded already.
        let select = |ino, node: &Node| node.has_xattrs && !self.orphans.contains(&ino);
        let is_valid = async |_, inode: &InodeBlock| {
            is_intact(&self.disk, inode.xattrs, inode.xattr_overflow).await
        };
        for (ino, mut inode) in self.find_invalid(select, is_valid).await? {
            if !is_intact(&self.disk, inode.xattrs, None).await? {
                self.released.extend(inode.xattrs.take());
            }
            if !is_intact(&self.disk, inode.xattrs, inode.xattr_overflow).await? {
                self.released.extend(inode.xattr_overflow.take());
            }
            self.note_lost_xattrs(ino, &mut inode);
            self.edited.insert(ino, inode);
        }
        Ok(())
    }

    /// The features that the repaired inodes use.
    pub(super) fn used_features(&self) -> Features {
        self.nodes.iter().fold(Features::NONE, |all, (ino, node)| {
            all.union(self.edited.get(ino).map_or(node.features, features_of))
        })
    }
}
