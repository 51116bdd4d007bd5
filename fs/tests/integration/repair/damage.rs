//! One test for each kind of damage.

use blockstore::{Offset, PAGE};
use fs::{
    InodeFlags, InodeNo,
    check::Finding,
    layout::{
        bitmap::Bitmap,
        geometry::{Extent, ExtentKind, SegmentNo, journal_start},
        inode::FileType,
    },
};
use lockservice::Locks as _;
use world::testing::virtual_time;

use super::fixture::{Files, Fixture};
use crate::common::ROOT;

const NOISE: [u8; PAGE as usize] = [0xaa; PAGE as usize];
const ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];
const SEGMENT: SegmentNo = ROOT.segment();

/// Repairs the volume, and asserts that the check had found each of the patterns.
macro_rules! repair {
    ($fixture:expr $(, $pattern:pat)*) => {{
        let (_found, after) = $fixture.repair().await;
        $(assert!(_found.iter().any(|finding| matches!(finding, $pattern)), "{_found:#?}");)*
        $fixture.assert_no_foreign_data(&after).await;
        after
    }};
}

fn paths_in<'a>(files: &'a Files, directory: &str) -> Vec<&'a str> {
    let is_in = |path: &&str| path.rsplit_once('/').is_some_and(|split| split.0 == directory);
    files.keys().map(String::as_str).filter(is_in).collect()
}

#[virtual_time]
#[test]
async fn healthy_volume_is_not_written() {
    let fixture = Fixture::new().await;
    let (found, actions) = fixture.try_repair(Some(0)).await.unwrap();
    assert_eq!((found.findings, actions), (vec![], vec![]));
}

#[virtual_time]
#[test]
async fn wrong_bits() {
    let fixture = Fixture::new().await;
    let (data, index) = (fixture.extent("/a").await, fixture.ino("/a").index());
    fixture.set_bit(SEGMENT.inode_map(), index, false).await;
    fixture.set_bit(SEGMENT.inode_map(), 500, true).await;
    fixture.set_bit(SEGMENT.orphan_map(), 501, true).await;
    fixture.set_bit(SEGMENT.orphan_map(), fixture.ino("/linked").index(), true).await;
    fixture.set_bit(data.map(), data.slot(), false).await;
    let leaked = Extent::new(ExtentKind::Data, data.class(), SEGMENT, 30).unwrap();
    fixture.set_bit(leaked.map(), leaked.slot(), true).await;
    fixture.put(leaked.address(), &NOISE).await;
    fixture.set_bit(SEGMENT.extent_bitmap(ExtentKind::Data, 28), 9, true).await;
    let after = repair!(
        fixture,
        Finding::NotInMap { .. },
        Finding::FreeInMap { .. },
        Finding::OrphanFree { .. },
        Finding::OrphanNamed { .. },
        Finding::RunNotInMap { .. },
        Finding::RunLost { .. },
        Finding::NoSuchRun { .. }
    );
    assert_eq!(after, fixture.before);
}

#[virtual_time]
#[test]
async fn lost_bitmaps() {
    for image in [Some(NOISE), Some(ZEROS), None] {
        let fixture = Fixture::new().await;
        let data = fixture.extent("/a").await.map();
        for at in [SEGMENT.inode_map(), SEGMENT.orphan_map(), SEGMENT.space_head(), data] {
            match image {
                Some(image) => fixture.put(at, &image).await,
                None => fixture.make_unreadable(at).await,
            }
        }
        assert_eq!(repair!(fixture, Finding::BadRoot { .. }), fixture.before);
    }
}

#[virtual_time]
#[test]
async fn wrong_counts_parents_and_types() {
    let fixture = Fixture::new().await;
    fixture.edit_inode("/linked", |inode| inode.links = 0).await;
    fixture.edit_inode("/dir", |inode| (inode.links, inode.size) = (9, 0)).await;
    fixture.edit_inode("/dir/sub", |inode| inode.parent = ROOT).await;
    fixture.remove_entry("/a").await;
    fixture.add_entry("/a", fixture.ino("/a"), FileType::Fifo).await;
    // The file has all its names, so this entry is meant for another inode.
    fixture.add_entry("/stale", fixture.ino("/dir/b"), FileType::Symlink).await;
    let after =
        repair!(fixture, Finding::Links { .. }, Finding::Parent { .. }, Finding::WrongType { .. });
    assert_eq!(after, fixture.before);
    assert_eq!(fixture.inode("/dir").await.size, 3);
}

#[virtual_time]
#[test]
async fn surplus_entries() {
    let fixture = Fixture::new().await;
    fixture.add_entry("/gone", InodeNo(900), FileType::Regular).await;
    fixture.add_entry("/again", fixture.ino("/dir/sub"), FileType::Directory).await;
    fixture.add_entry("/dir/root", ROOT, FileType::Directory).await;
    let after = repair!(
        fixture,
        Finding::Dangling { .. },
        Finding::SecondName { .. },
        Finding::BadRoot { .. }
    );
    assert_eq!(after, fixture.before);
}

#[virtual_time]
#[test]
async fn misplaced_and_invalid_entries() {
    let fixture = Fixture::new().await;
    for (path, name) in [("/a", "a"), ("/tagged", "x/y")] {
        fixture.remove_entry(path).await;
        let (hash, ino) = (fixture.hash(path), fixture.ino(path));
        let kind = FileType::Regular;
        fixture.edit_page("", |it| _ = it.insert(hash, name.as_bytes(), ino, kind).unwrap()).await;
    }
    let after = repair!(fixture, Finding::BadEntry { .. });
    assert_eq!(after, fixture.expected(&after, &[], &["/tagged"]));
}

#[virtual_time]
#[test]
async fn unnamed_inodes_and_cycles() {
    let fixture = Fixture::new().await;
    fixture.remove_entry("/a").await;
    fixture.remove_entry("/dir").await;
    fixture.add_entry("/dir/sub/up", fixture.ino("/dir"), FileType::Directory).await;
    let after = repair!(fixture, Finding::Unnamed { .. }, Finding::Unreachable { .. });
    assert_eq!(after, fixture.expected(&after, &[], &["/a", "/dir"]));

    // A later repair uses the same directory.
    fixture.remove_entry("/short").await;
    let after = repair!(fixture, Finding::Unnamed { .. });
    assert_eq!(after, fixture.expected(&after, &[], &["/a", "/dir", "/short"]));
}

#[virtual_time]
#[test]
async fn another_users_directory_is_not_lost_and_found() {
    let fixture = Fixture::new().await;
    let mount = fixture.volume.mount().await;
    mount.dir(ROOT, "lost+found").await;
    mount.fs.close().await.unwrap();
    fixture.remove_entry("/a").await;
    let after = repair!(fixture, Finding::Unnamed { .. });
    assert_eq!(paths_in(&after, "/lost+found"), [""; 0]);
    assert_eq!(after[&format!("/lost+found-1/#{}", fixture.ino("/a"))], fixture.before["/a"]);
}

#[virtual_time]
#[test]
async fn deleted_file_stays_an_orphan() {
    let fixture = Fixture::new().await;
    fixture.remove_entry("/a").await;
    fixture.edit_inode("/a", |inode| inode.links = 0).await;
    fixture.set_bit(SEGMENT.orphan_map(), fixture.ino("/a").index(), true).await;
    let after = repair!(fixture);
    assert_eq!(after, fixture.expected(&after, &["/a"], &[]));
}

#[virtual_time]
#[test]
async fn undecodable_inodes() {
    let fixture = Fixture::new().await;
    fixture.put(fixture.ino("/a").address(), &NOISE[..512]).await;
    fixture.put(fixture.ino("/dir").address(), &ZEROS[..512]).await;
    let after = repair!(fixture, Finding::BadInode { .. }, Finding::FreeInMap { .. });
    let lost = ["/a", "/dir", "/dir/hard"];
    assert_eq!(after, fixture.expected(&after, &lost, &["/dir/sub", "/dir/b"]));
}

#[virtual_time]
#[test]
async fn data_is_discarded_when_its_inode_and_its_bitmap_are_lost() {
    let fixture = Fixture::new().await;
    fixture.put(fixture.extent("/a").await.map(), &ZEROS).await;
    for path in ["/a", "/dir/b", "/sparse"] {
        fixture.put(fixture.ino(path).address(), &ZEROS[..512]).await;
    }
    let after = repair!(fixture, Finding::Dangling { .. });
    assert_eq!(after, fixture.expected(&after, &["/a", "/dir/b", "/sparse"], &[]));
}

#[virtual_time]
#[test]
async fn lost_root() {
    let fixture = Fixture::new().await;
    fixture.put(ROOT.address(), &NOISE[..512]).await;
    let after = repair!(fixture, Finding::BadRoot { .. });
    let mut found = paths_in(&fixture.before, "");
    found.retain(|path| *path != "/linked");
    assert_eq!(after, fixture.expected(&after, &["/linked"], &found));
}

#[virtual_time]
#[test]
async fn unreadable_pages() {
    let fixture = Fixture::new().await;
    let page = |path: &str| fixture.ino(path).address().0 / PAGE;
    let files = paths_in(&fixture.before, "/big");
    let lost: Vec<&str> = files.iter().copied().filter(|it| page(it) == page(files[20])).collect();
    fixture.make_unreadable(fixture.ino(lost[0]).address()).await;
    fixture.make_unreadable(fixture.extent("/dir/sub").await.address()).await;
    let map =
        Offset((32 << 57) + (1 << 40) + u64::from(fixture.ino("/sparse").index()) * (2 << 20));
    // The other pages belong to no structure.
    let unused_bitmap = Offset(SEGMENT.space_head().0 + 30 * PAGE);
    for at in [map, unused_bitmap, InodeNo(100).address(), journal_start(7)] {
        fixture.make_unreadable(at).await;
    }
    let (clerk, disk) = fixture.session().await;
    let report = fs::check::check(disk.clone(), Some(&*clerk)).await.unwrap();
    let named = fs::salvage::find_damaged_paths(&disk, &report).await.unwrap();
    clerk.close().await.unwrap();
    let is_named = |path: &&str| named.iter().any(|it| it == path);
    assert!(lost.iter().all(is_named) && is_named(&"/dir/sub") && !is_named(&"/a"), "{named:?}");

    let after = repair!(fixture, Finding::BadBlock { .. });
    assert_eq!(after, fixture.expected(&after, &lost, &["/dir/sub/deep"]));
    assert!(fixture.unreadable.lock().is_empty());
}

#[virtual_time]
#[test]
async fn names_below_a_lost_split_marker_are_kept() {
    for image in [NOISE, ZEROS] {
        let fixture = Fixture::new().await;
        fixture.put(fixture.extent("/big").await.address(), &image).await;
        assert_eq!(repair!(fixture, Finding::Unnamed { .. }), fixture.before);
    }
}

#[virtual_time]
#[test]
async fn lost_level_of_a_directory() {
    let fixture = Fixture::new().await;
    let (deepest, _) = fixture.inode("/big").await.extents().last().unwrap();
    fixture.set_extent("/big", deepest, None).await;
    let after = repair!(fixture, Finding::BadDirectory { .. });
    let mut found = paths_in(&fixture.before, "/big");
    found.retain(|path| !after.contains_key(*path));
    assert!(!found.is_empty());
    assert_eq!(after, fixture.expected(&after, &[], &found));
}

#[virtual_time]
#[test]
async fn shared_extent_goes_to_neither_file() {
    let fixture = Fixture::new().await;
    fixture.set_extent("/dir/b", 0, Some(fixture.extent("/a").await)).await;
    let after = repair!(fixture, Finding::RunTwice { .. });
    let mut expected = fixture.before.clone();
    for path in ["/a", "/dir/b"] {
        expected.get_mut(path).unwrap().content = vec![(0, 20_000)];
    }
    assert_eq!(after, expected);
}

#[virtual_time]
#[test]
async fn free_extent_of_a_crashed_mount_is_not_adopted() {
    let fixture = Fixture::new().await;
    let class = fixture.extent("/a").await.class();
    let stale = Extent::new(ExtentKind::Data, class, SEGMENT, 30).unwrap();
    fixture.put(stale.address(), &NOISE).await;
    fixture.edit_bitmap(SEGMENT.space_head(), |head: &mut Bitmap| head.set_dirty(true)).await;
    fixture.set_extent("/a", 0, Some(stale)).await;
    assert_eq!(repair!(fixture, Finding::RunNotInMap { .. })["/a"].content, [(0, 20_000)]);
}

#[virtual_time]
#[test]
async fn unfinished_truncation() {
    let fixture = Fixture::new().await;
    let past = Extent::new(ExtentKind::Data, fixture.extent("/a").await.class() + 1, SEGMENT, 9);
    fixture.set_extent("/a", 1, past).await;
    fixture.set_bit(past.unwrap().map(), 9, true).await;
    fixture.put(past.unwrap().address(), &NOISE).await;
    assert_eq!(repair!(fixture, Finding::RunPastEnd { .. }), fixture.before);
}

#[virtual_time]
#[test]
async fn damaged_xattrs_and_symlink_target() {
    for (is_overflow, kept) in [(true, "user.small"), (false, "user.large")] {
        let fixture = Fixture::new().await;
        let inode = fixture.inode("/tagged").await;
        let extent = if is_overflow { inode.xattr_overflow } else { inode.xattrs };
        fixture.put(extent.unwrap().address(), &NOISE).await;
        fixture.put(fixture.extent("/long").await.address(), &NOISE).await;
        let after = repair!(fixture, Finding::BadInode { .. });
        let mut expected = fixture.expected(&after, &["/long"], &[]);
        let tagged = expected.get_mut("/tagged").unwrap();
        tagged.xattrs.retain(|(name, _)| name == kept.as_bytes());
        tagged.mode = 0o600;
        assert_eq!(after, expected);
    }
}

#[virtual_time]
#[test]
async fn unlisted_feature_and_damaged_journal_header() {
    let fixture = Fixture::new().await;
    fixture.edit_inode("/a", |inode| inode.set_flags(InodeFlags::IMMUTABLE)).await;
    fixture.put(journal_start(3), &NOISE).await;
    assert_eq!(repair!(fixture, Finding::BadInode { .. }, Finding::BadLog { .. }), fixture.before);
    assert_eq!(fixture.inode("/a").await.flags(), InodeFlags::IMMUTABLE);
}
