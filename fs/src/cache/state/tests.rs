//! Unit tests of the cache.

use super::*;
use crate::layout::{
    geometry::{EXTENTS_PER_INODE, Extent, ExtentKind, SegmentNo},
    inode::{Body, FileType, Inode},
    version::Version,
};

/// A page that is prefetched while its directory is removed must not stay cached, because another
/// directory may get its address.
#[test]
fn removed_directory_owns_no_pages() {
    let mut cache = Cache::default();
    let ino = InodeNo(9);
    let segment = SegmentNo::default();
    let extent = Extent::new(ExtentKind::Metadata, 0, segment, 7).unwrap();
    let mut extents = Box::new([None; EXTENTS_PER_INODE]);
    extents[0] = Some(extent);
    let mut inode = Inode::new(FileType::Directory.mode_bits(), 0, 0);
    inode.body = Body::Runs(extents);
    cache.insert_inode(ino, inode.clone(), false);
    assert!(cache.is_page_of(extent.address(), ino.lock()));
    assert!(!cache.is_page_of(Offset(extent.address().0 + PAGE), ino.lock()));
    cache.remove_inode(ino);
    assert!(!cache.is_page_of(extent.address(), ino.lock()));
    cache.insert_inode(ino, Inode::freed(Version::ZERO, 0), false);
    assert!(!cache.is_page_of(extent.address(), ino.lock()));
    assert!(cache.is_page_of(segment.inode_map(), segment.inode_map_lock()));
}
