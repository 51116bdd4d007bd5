//! Unit tests of the cache.

use super::*;
use crate::layout::{
    geometry::{EXTENTS_PER_INODE, Extent, ExtentKind, SegmentNo, extent_class},
    inode::{Body, FileType, Inode, Timestamp},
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

const MIB: u64 = 1 << 20;

/// A file with `extents` extents, whose other fields depend on `number`.
fn file(number: u64, extents: u8) -> InodeBlock {
    let mut inode = Inode::new(FileType::Regular.mode_bits() | 0o644, 1000, 1000);
    let time = Timestamp { seconds: 1_800_000_000, nanos: number as u32 + 1 };
    (inode.atime, inode.mtime, inode.ctime, inode.btime) = (time, time, time, time);
    (inode.links, inode.size, inode.generation) = (1, number + 1, 7);
    inode.version = Version { grant: 3, counter: number + 1 };
    let mut all = Box::new([None; EXTENTS_PER_INODE]);
    for index in 0..usize::from(extents) {
        let class = extent_class(0, index);
        all[index] = Extent::new(ExtentKind::Data, class, SegmentNo::default(), 0);
    }
    inode.body = Body::Runs(all);
    inode.into()
}

#[test]
fn packing_keeps_every_field() {
    let mut cache = Cache::default();
    for (ino, extents) in [(InodeNo(1), 0), (InodeNo(2), 1), (InodeNo(3), 20)] {
        let mut inode = file(ino.0, extents);
        inode.set_allocation(5);
        cache.insert_inode(ino, inode.clone(), false);
        cache.pack(ino);
        assert!(!cache.has_inode(ino) && cache.file_type(ino) == Some(FileType::Regular));
        assert!(cache.unpack(ino));
        assert_eq!(cache[ino].inode, inode);
        cache.remove_inode(ino);
    }
    assert_eq!(cache.bytes(), 0);
}

#[test]
fn new_inode_replaces_a_packed_one() {
    let (mut cache, ino) = (Cache::default(), InodeNo(2));
    cache.insert_inode(ino, file(1, 0), false);
    cache.pack(ino);
    cache.store_inode(ino, Inode::freed(Version::ZERO, 7).into(), true);
    cache.pack(ino);
    assert!(!cache.has_inode_in_any_form(ino));
}

#[test]
fn stream_does_not_displace_packed_inodes() {
    // As entries, these inodes would take one and a half times the capacity.
    let (mut cache, capacity, count) = (Cache::default(), 4 * MIB, 5000);
    for number in 0..count {
        cache.insert_inode(InodeNo(number), file(number, 1), false);
        cache.evict(capacity, 0);
    }
    let stream = InodeNo(count);
    cache.insert_inode(stream, file(count, 1), false);
    for page in 0..4096 {
        cache.put_loaded(stream, page, bytes::Bytes::from_static(&crate::disk::ZEROS), PAGE);
        cache.evict(capacity, 0);
    }
    assert!(cache.bytes() <= capacity + capacity / 16);
    assert!((0..count).all(|number| cache.has_inode_in_any_form(InodeNo(number))));
}
