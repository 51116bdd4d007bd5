//! Tests of the address map.

use proptest::prelude::*;

use super::*;

#[test]
fn regions_do_not_overlap() {
    assert_eq!(InodeNo::new(SegmentNo::default(), 1), Some(InodeNo::ROOT));
    let last = SegmentNo::new(SEGMENTS - 1).unwrap();
    assert!(
        journal_start(MAX_JOURNAL_SLOTS - 1).0 + JOURNAL_SLOT_BYTES
            <= SegmentNo::default().inode_map().0
    );
    assert!(last.orphan_map().0 + PAGE <= SegmentNo::default().space_head().0);
    let last_inode = InodeNo::new(last, BITMAP_BITS - 1).unwrap();
    assert!(last.extent_bitmap(ExtentKind::Data, MAX_CLASS).0 < InodeNo::ROOT.address().0);
    assert!(last_inode.address().0 < 32 << REGION_BITS);
    assert!(!InodeNo(0).is_valid() && !InodeNo(u64::MAX).is_valid());
}

#[test]
fn largest_file_fits_any_first_class() {
    for first in 0..=MAX_FIRST_CLASS {
        let position = locate(first, MAX_SIZE - 1).unwrap();
        assert!(position.index < EXTENTS_PER_INODE, "first class {first}");
        assert_eq!(locate(first, MAX_SIZE), None);
    }
    assert_eq!((first_class(0), first_class(4096), first_class(4097)), (0, 0, 1));
    assert_eq!(first_class(u64::MAX), MAX_FIRST_CLASS);
}

proptest! {
    #[test]
    fn every_offset_maps_to_one_extent(first in 0..=MAX_FIRST_CLASS, offset in 0..MAX_SIZE) {
        let position = locate(first, offset).unwrap();
        prop_assert_eq!(extent_start(first, position.index) + position.at, offset);
        prop_assert!(position.at < class_bytes(extent_class(first, position.index)));
        let end = extent_start(first, position.index) + class_bytes(extent_class(first, position.index));
        prop_assert_eq!(extent_start(first, position.index + 1), end);
    }

    #[test]
    fn extent_round_trip(
        data: bool, class in 0..=MAX_CLASS, segment in 0..SEGMENTS, slot: u32, page: u64,
    ) {
        let kind = if data { ExtentKind::Data } else { ExtentKind::Metadata };
        let segment = SegmentNo::new(segment).unwrap();
        let extent = Extent::new(kind, class, segment, slot % class_slots(class)).unwrap();
        prop_assert_eq!(Extent::from_number(extent.number()), Some(extent));
        prop_assert_eq!((extent.kind(), extent.class(), extent.segment()), (kind, class, segment));
        let page = page % (extent.bytes() / PAGE);
        let block = Block::at(Offset(extent.address().0 + page * PAGE));
        prop_assert_eq!(block, (!data).then_some(Block::Page(extent, page)));
        prop_assert_eq!(Block::at(extent.map()), Some(Block::RunMap(segment, kind, class)));
    }

    #[test]
    fn inode_number_round_trip(segment in 0..SEGMENTS, index in 1..BITMAP_BITS) {
        let segment = SegmentNo::new(segment).unwrap();
        let no = InodeNo::new(segment, index).unwrap();
        prop_assert!(no.is_valid());
        prop_assert_eq!(InodeNo::of_lock(no.lock()), Some(no));
        prop_assert!(segment.inode_locks().contains(no.lock()));
        prop_assert_eq!(Block::at(no.address()), Some(Block::Inode(no)));
        prop_assert_eq!(Block::at(Offset(no.address().0 + 8)), None);
        prop_assert_eq!(Block::at(segment.inode_map()), Some(Block::InodeMap(segment)));
        prop_assert_eq!(Block::at(segment.orphan_map()), Some(Block::OrphanMap(segment)));
    }

    #[test]
    fn random_numbers_never_panic(number: u64) {
        if let Some(extent) = Extent::from_number(number) {
            prop_assert_eq!(extent.number(), number);
        }
        let _ = Block::at(Offset(number));
        let _ = InodeNo(number).is_valid();
    }
}
