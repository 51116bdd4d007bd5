//! The read-only fsck: a healthy volume is clean, and each kind of damage is reported.

use std::{sync::Arc, time::Duration};

use blockstore::{Durability, Fence, Offset, PAGE, VirtualDisk, testing::MemoryDisk};
use bytes::Bytes;
use fs::{
    check::{Finding, Report, check},
    layout::{
        bitmap::Bitmap,
        dirpage::DirPage,
        geometry::{Extent, ExtentKind, InodeNo, LOCK_NEW_INODE_SEGMENT, SegmentNo},
        hash::{HashKey, NameHash},
        inode::{Body, FileType, Inode},
        version::{Kind, Version, write_header},
    },
    mkfs::{Root, format},
};
use lockservice::{Locks as _, Mode, clerk::NoopHolder};
use tokio::sync::Semaphore;
use world::testing::{test_world, timeout, virtual_time};

use crate::common::{close, two};

const ROOT: Root = Root { uid: 0, gid: 0, mode: 0o755 };
const V: Version = Version { grant: 1, counter: 1 };

fn ino(index: u32) -> InodeNo {
    InodeNo::new(SegmentNo::default(), index).unwrap()
}

fn extent(kind: ExtentKind, class: u8, slot: u32) -> Extent {
    Extent::new(kind, class, SegmentNo::default(), slot).unwrap()
}

/// A volume built block by block: `/d` (inode 2), `/f` and `/d/hard` (inode 3, one extent), `/l`
/// (inode 4).
struct Volume {
    disk: Arc<dyn VirtualDisk>,
    key: HashKey,
    inodes: Vec<(InodeNo, Inode)>,
    names: Vec<(InodeNo, Extent, DirPage)>,
    map: Bitmap,
    orphans: Bitmap,
    extents: Vec<Extent>,
}

impl Volume {
    async fn new() -> Self {
        let disk: Arc<dyn VirtualDisk> = MemoryDisk::new().open(Fence(1));
        let (superblock, new) = format(&test_world(), &disk, ROOT).await.unwrap();
        assert!(new);
        let key = superblock.hash_key;
        let (root_extent, d_extent) =
            (extent(ExtentKind::Metadata, 0, 0), extent(ExtentKind::Metadata, 0, 1));
        let data = extent(ExtentKind::Data, 2, 0);
        let mut map = Bitmap::blank();
        for i in 1..=4 {
            map.put(i, true);
        }
        let mut file = inode(FileType::Regular, 2, InodeNo(0));
        file.size = 9000;
        file.first_class = 2;
        set_extent(&mut file, 0, data);
        let mut link = inode(FileType::Symlink, 1, InodeNo(0));
        link.size = 2;
        link.body = Body::Target((*b"/f").into());
        let mut root = inode(FileType::Directory, 3, ino(1));
        set_extent(&mut root, 0, root_extent);
        let mut d = inode(FileType::Directory, 2, ino(1));
        set_extent(&mut d, 0, d_extent);
        let mut volume = Self {
            disk,
            key,
            inodes: vec![(ino(1), root), (ino(2), d), (ino(3), file), (ino(4), link)],
            names: vec![
                (ino(1), root_extent, DirPage::blank()),
                (ino(2), d_extent, DirPage::blank()),
            ],
            map,
            orphans: Bitmap::blank(),
            extents: vec![root_extent, d_extent, data],
        };
        volume.name(0, "d", ino(2), FileType::Directory);
        volume.name(0, "f", ino(3), FileType::Regular);
        volume.name(0, "l", ino(4), FileType::Symlink);
        volume.name(1, "hard", ino(3), FileType::Regular);
        volume
    }

    fn name(&mut self, directory: usize, name: &str, ino: InodeNo, kind: FileType) {
        let hash = NameHash::of(name.as_bytes(), self.key);
        self.names[directory].2.insert(hash, name.as_bytes(), ino, kind).unwrap();
    }

    fn inode(&mut self, index: usize) -> &mut Inode {
        &mut self.inodes[index - 1].1
    }

    async fn put(&self, at: Offset, bytes: &[u8]) {
        let data = vec![Bytes::copy_from_slice(bytes)];
        self.disk.write(at, data, Durability::Later).await.unwrap();
    }

    async fn check(&self) -> Report {
        for (ino, inode) in &self.inodes {
            self.put(ino.address(), &inode.encode()).await;
        }
        for (_, extent, page) in &self.names {
            self.put(extent.address(), page.bytes()).await;
        }
        let segment = SegmentNo::default();
        self.put(segment.inode_map(), self.map.bytes()).await;
        self.put(segment.orphan_map(), self.orphans.bytes()).await;
        for (kind, class) in [(ExtentKind::Metadata, 0), (ExtentKind::Data, 2)] {
            let mut map = Bitmap::blank();
            for extent in self.extents.iter().filter(|r| (r.kind(), r.class()) == (kind, class)) {
                map.put(extent.slot(), true);
            }
            self.put(segment.extent_bitmap(kind, class), map.bytes()).await;
        }
        check(Arc::clone(&self.disk), None).await.unwrap()
    }

    async fn findings(&self) -> Vec<Finding> {
        let report = self.check().await;
        assert!(report.findings.iter().all(|finding| !finding.to_string().is_empty()));
        report.findings
    }
}

fn inode(kind: FileType, links: u32, parent: InodeNo) -> Inode {
    let mut inode = Inode::new(kind.mode_bits() | 0o644, 0, 0);
    (inode.version, inode.links, inode.parent) = (V, links, parent);
    inode
}

fn set_extent(inode: &mut Inode, index: usize, extent: Extent) {
    let Body::Runs(extents) = &mut inode.body else { panic!("the inode has no extents") };
    extents[index] = Some(extent);
}

#[virtual_time]
#[test]
async fn new_volume_is_clean_and_formatted_once() {
    let disk: Arc<dyn VirtualDisk> = MemoryDisk::new().open(Fence(1));
    assert!(check(Arc::clone(&disk), None).await.is_err(), "not formatted yet");
    let (first, _) = format(&test_world(), &disk, ROOT).await.unwrap();
    let (second, new) = format(&test_world(), &disk, ROOT).await.unwrap();
    assert_eq!((first, new), (second, false));
    let report = check(disk, None).await.unwrap();
    assert_eq!((report.findings.as_slice(), report.counts.directories), (&[][..], 1));
}

#[virtual_time]
#[test]
async fn online_check_quiesces_mounts() {
    let (volume, a, b) = two().await;
    let fsck = volume.locks.open("fsck").await.unwrap();
    fsck.attach(Arc::new(NoopHolder), None);
    // The file is so large that its space is allocated only at write-back, which the check forces.
    a.file(crate::common::ROOT, "one", &[1; 300_000]).await;
    let disk = volume.faulty_disk(&fsck, 0, 0);
    let report = check(Arc::clone(&disk) as _, Some(&*fsck)).await.unwrap();
    // A live mount trims its journal only when that is worth a write, not on every revocation.
    let is_in_use = |finding: &Finding| matches!(finding, Finding::LogInUse { .. });
    assert!(report.findings.iter().all(is_in_use) && report.counts.files == 1, "{report:?}");

    // On a slow disk, a mount that needs a segment waits for the check to end and skips no segment.
    disk.reads.forget_permits(Semaphore::MAX_PERMITS);
    disk.reads.add_permits(1);
    let mut checking = Box::pin(check(Arc::clone(&disk) as _, Some(&*fsck)));
    let slow = timeout(Duration::from_millis(100), &mut checking).await;
    assert!(slow.is_err() && fsck.held(LOCK_NEW_INODE_SEGMENT, Mode::Exclusive).is_some());
    let mut second = Box::pin(b.file(crate::common::ROOT, "two", b"of the other"));
    let early = timeout(Duration::from_millis(100), &mut second).await;
    assert!(early.is_err(), "a segment was taken during the check");
    disk.reads.add_permits(1 << 20);
    let (report, ino) = tokio::join!(checking, second);
    assert!(report.unwrap().findings.iter().all(is_in_use));
    assert!(ino.segment().get() < 3, "segments were skipped: {ino}");
    fsck.close().await.unwrap();
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn healthy_volume_is_clean_and_counted() {
    let report = Volume::new().await.check().await;
    assert_eq!(report.findings, []);
    let counts = report.counts;
    assert_eq!((counts.files, counts.directories, counts.symlinks), (1, 2, 1));
    assert_eq!((counts.entries, counts.bytes, counts.runs), (4, 9000, 3));
    assert_eq!((counts.inode_segments, counts.space_segments), (1, 1));
}

#[virtual_time]
#[test]
async fn finds_wrong_inode_bits() {
    let mut volume = Volume::new().await;
    volume.map.put(4, false);
    volume.map.put(9, true);
    volume.orphans.put(10, true);
    volume.orphans.put(3, true);
    let found = volume.findings().await;
    let expected = [
        Finding::NotInMap { ino: ino(4) },
        Finding::FreeInMap { ino: ino(9) },
        Finding::OrphanFree { ino: ino(10) },
        Finding::OrphanNamed { ino: ino(3), names: 2 },
    ];
    assert_eq!(found, expected);
}

#[virtual_time]
#[test]
async fn finds_wrong_links_parents_and_types() {
    let mut volume = Volume::new().await;
    volume.inode(3).links = 1;
    volume.inode(2).parent = ino(3);
    volume.inode(1).links = 2;
    volume.name(1, "odd", ino(4), FileType::Regular);
    let found = volume.findings().await;
    for expected in [
        Finding::Links { ino: ino(3), says: 1, counted: 2 },
        Finding::Links { ino: ino(1), says: 2, counted: 3 },
        Finding::Links { ino: ino(4), says: 1, counted: 2 },
        Finding::Parent { ino: ino(2), says: ino(3), is: ino(1) },
        Finding::WrongType { directory: ino(2), name: "odd".into(), ino: ino(4) },
    ] {
        assert!(found.contains(&expected), "{expected:?} not in {found:?}");
    }
    assert_eq!(found.len(), 5);
}

#[virtual_time]
#[test]
async fn finds_dangling_entries_and_cycles() {
    let mut volume = Volume::new().await;
    volume.name(0, "gone", ino(50), FileType::Regular);
    let hash = NameHash::of(b"d", volume.key);
    volume.names[0].2.remove(hash, b"d");
    volume.name(1, "self", ino(2), FileType::Directory);
    volume.inode(2).parent = ino(2);
    let found = volume.findings().await;
    let dangling = Finding::Dangling { directory: ino(1), name: "gone".into(), ino: ino(50) };
    assert!(found.contains(&dangling), "{found:?}");
    assert!(found.contains(&Finding::Unreachable { ino: ino(2) }), "{found:?}");
}

#[virtual_time]
#[test]
async fn unnamed_inode_must_be_an_orphan() {
    let mut volume = Volume::new().await;
    let hash = NameHash::of(b"l", volume.key);
    volume.names[0].2.remove(hash, b"l");
    volume.inode(4).links = 0;
    assert_eq!(volume.findings().await, [Finding::Unnamed { ino: ino(4) }]);
    volume.orphans.put(4, true);
    let report = volume.check().await;
    assert_eq!((report.findings.len(), report.counts.orphans), (0, 1));
}

#[virtual_time]
#[test]
async fn finds_misplaced_entries() {
    let mut volume = Volume::new().await;
    let wrong = NameHash::of(b"x", volume.key);
    volume.names[1].2.insert(wrong, b"y", ino(4), FileType::Symlink).unwrap();
    volume.inode(4).links = 2;
    let found = volume.findings().await;
    assert!(matches!(&found[..], [Finding::BadEntry { name, .. }] if name == "y"), "{found:?}");
}

#[virtual_time]
#[test]
async fn finds_shared_and_mismarked_extents() {
    let mut volume = Volume::new().await;
    let data = extent(ExtentKind::Data, 2, 0);
    let mut twin = inode(FileType::Regular, 1, InodeNo(0));
    (twin.size, twin.first_class) = (5, 2);
    set_extent(&mut twin, 0, data);
    set_extent(&mut twin, 1, extent(ExtentKind::Data, 3, 8));
    volume.inodes.push((ino(5), twin));
    volume.map.put(5, true);
    volume.name(1, "twin", ino(5), FileType::Regular);
    volume.extents.push(extent(ExtentKind::Data, 2, 30));
    let found = volume.findings().await;
    let extra = extent(ExtentKind::Data, 3, 8);
    let expected = [
        Finding::RunTwice { run: data, one: ino(3), other: ino(5) },
        Finding::RunPastEnd { run: extra, ino: ino(5) },
        Finding::RunLost { run: extent(ExtentKind::Data, 2, 30) },
        Finding::RunNotInMap { run: extra, ino: ino(5) },
    ];
    assert_eq!(found, expected);
}

#[virtual_time]
#[test]
async fn finds_corrupt_blocks() {
    let mut volume = Volume::new().await;
    let page = volume.names.remove(1).1;
    let mut noise = vec![0xaa; PAGE as usize];
    write_header(&mut noise, Kind::Directory, V);
    volume.put(page.address(), &noise).await;
    volume.inodes.remove(3);
    volume.put(ino(4).address(), &noise[1024..1536]).await;
    let found = volume.findings().await;
    assert!(found.iter().any(|f| matches!(f, Finding::BadInode { ino: i, .. } if *i == ino(4))));
    assert!(
        found.iter().any(|f| matches!(f, Finding::BadBlock { at, .. } if *at == page.address()))
    );
}

#[virtual_time]
#[test]
async fn walks_split_directory_pages() {
    let mut volume = Volume::new().await;
    let children = extent(ExtentKind::Metadata, 1, 4);
    let mut map = Bitmap::blank();
    map.put(4, true);
    volume.put(SegmentNo::default().extent_bitmap(ExtentKind::Metadata, 1), map.bytes()).await;
    let (low, high) = volume.names[0].2.split(0);
    let root = volume.inode(1);
    set_extent(root, 1, children);
    volume.names[0].2 = DirPage::split_mark(V);
    volume.put(children.address(), low.bytes()).await;
    volume.put(Offset(children.address().0 + PAGE), high.bytes()).await;
    let report = volume.check().await;
    assert_eq!((report.findings.as_slice(), report.counts.entries), (&[][..], 4));
    // With the two pages swapped, every name is in the wrong page.
    volume.put(children.address(), high.bytes()).await;
    volume.put(Offset(children.address().0 + PAGE), low.bytes()).await;
    let report = volume.check().await;
    assert_eq!((report.damage, report.is_clean()), (3, false));
}

/// Segments that were emptied by deletions must not end the scan before later segments.
#[virtual_time]
#[test]
async fn scans_past_emptied_segments() {
    const EMPTIED: u32 = 500;
    let disk: Arc<dyn VirtualDisk> = MemoryDisk::new().open(Fence(1));
    format(&test_world(), &disk, ROOT).await.unwrap();
    for number in 1..=EMPTIED + 1 {
        let mut map = Bitmap::blank();
        map.put(1, number > EMPTIED);
        map.set_version(V);
        let (at, page) =
            (SegmentNo::new(number).unwrap().inode_map(), Bytes::copy_from_slice(map.bytes()));
        disk.write(at, vec![page], Durability::Now).await.unwrap();
    }
    assert_eq!(check(disk, None).await.unwrap().counts.inode_segments, 2);
}
