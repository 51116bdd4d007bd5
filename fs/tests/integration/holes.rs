//! Holes and block counts: exact to the page on every mount and after a crash, and conservative
//! for files that a version 4 mount changed. Also fallocate's privileges and extreme offsets.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use blockstore::{Durability, Fence, Offset, PAGE, VirtualDisk};
use bytes::Bytes;
use fs::{
    Allocate, InodeNo, SetAttributes, XattrMode,
    layout::{
        geometry::{INODE_BYTES, MAX_SIZE},
        inode::Inode,
    },
};
use lockservice::Locks;
use world::testing::{DEADLINE, sleep, timeout, virtual_time};

use crate::common::{ME, Mount, ROOT, Rng, Volume, close, errno, two};

const ENXIO: i32 = 6;
const EFBIG: i32 = 27;

async fn resize(mount: &Mount, ino: InodeNo, size: u64) {
    let set = SetAttributes { size: Some(size), ..SetAttributes::default() };
    mount.fs.setattr(ino, set).await.unwrap();
}

async fn fill(mount: &Mount, ino: InodeNo, pages: Range<u64>) {
    let bytes = vec![7; ((pages.end - pages.start) * PAGE) as usize];
    mount.fs.write(ino, pages.start * PAGE, bytes.into()).await.unwrap();
}

/// The pages that `SEEK_DATA` and `SEEK_HOLE` report as data.
async fn data_pages(mount: &Mount, ino: InodeNo) -> BTreeSet<u64> {
    let (mut pages, mut at) = (BTreeSet::new(), 0);
    loop {
        let start = match mount.fs.seek(ino, at, false).await {
            Ok(start) => start,
            Err(error) if error.errno() == ENXIO => return pages,
            Err(error) => panic!("{error}"),
        };
        at = mount.fs.seek(ino, start, true).await.unwrap();
        assert!(start < at && start % PAGE == 0, "data from {start} to {at}");
        pages.extend(start / PAGE..at.div_ceil(PAGE));
    }
}

async fn blocks(mount: &Mount, ino: InodeNo) -> u64 {
    mount.fs.getattr(ino).await.unwrap().attributes.blocks
}

async fn assert_pages(mount: &Mount, ino: InodeNo, expected: &BTreeSet<u64>, when: &str) {
    assert_eq!(blocks(mount, ino).await, expected.len() as u64 * 8, "{when}");
    assert_eq!(&data_pages(mount, ino).await, expected, "{when}");
}

/// Simulates a power loss under `mount`, and returns the mount that replayed its journal.
async fn crash(volume: &Volume, mount: Mount, seed: u64) -> Mount {
    let dead = mount.clerk.session();
    mount.clerk.abandon();
    volume.disk.fence(Fence(dead.0));
    volume.disk.crash(seed);
    let next = volume.mount().await;
    volume.locks.kill(dead).await.unwrap();
    next
}

/// The content of a file, and the pages that were written and not punched or truncated since.
#[derive(Default)]
struct Model {
    bytes: Vec<u8>,
    pages: BTreeSet<u64>,
}

impl Model {
    /// Applies one random change to the model and to the file.
    async fn step(&mut self, mount: &Mount, ino: InodeNo, random: &mut impl FnMut(u64) -> u64) {
        let unit = if random(2) == 0 { PAGE } else { 1 };
        let start = random(100 * PAGE / unit) * unit;
        let end = start + (1 + random(9 * PAGE / unit)) * unit;
        let size = self.bytes.len() as u64;
        match random(10) {
            0 => {
                resize(mount, ino, start).await;
                self.bytes.resize(start as usize, 0);
                self.pages.retain(|page| page * PAGE < start);
            }
            1..=3 => {
                mount.fs.allocate(ino, start, end - start, Allocate::Punch).await.unwrap();
                self.bytes[start.min(size) as usize..end.min(size) as usize].fill(0);
                self.pages.retain(|page| page * PAGE < start || end < size.min((page + 1) * PAGE));
            }
            _ => {
                let bytes = vec![1 + random(255) as u8; (end - start) as usize];
                self.bytes.resize(size.max(end) as usize, 0);
                self.bytes[start as usize..end as usize].copy_from_slice(&bytes);
                self.pages.extend(start / PAGE..end.div_ceil(PAGE));
                mount.fs.write(ino, start, bytes.into()).await.unwrap();
            }
        }
    }
}

#[virtual_time]
#[test]
async fn holes_stay_exact_under_random_changes() {
    let (volume, mut a, mut b) = two().await;
    let mut rng = Rng::new(1);
    let mut random = |bound: u64| rng.below(bound);
    let (ino, mut model) = (a.file(ROOT, "f", b"").await, Model::default());
    for step in 0..500 {
        model.step(&a, ino, &mut random).await;
        assert_pages(&a, ino, &model.pages, &format!("after change {step}")).await;
        match random(20) {
            0 => {
                a.fs.fsync(ino).await.unwrap();
                b.fs.close().await.unwrap();
                a = crash(&volume, a, step).await;
                b = volume.mount().await;
            }
            1..=3 => std::mem::swap(&mut a, &mut b),
            4..=6 => a.fs.fsync(ino).await.unwrap(),
            7..=8 => a.fs.sync().await.unwrap(),
            _ => continue,
        }
        // The next change must also work when it is the first use of the file on its mount.
        if random(2) == 0 {
            assert_pages(&a, ino, &model.pages, &format!("after write-back {step}")).await;
            assert!(a.content(ino).await == model.bytes, "content at step {step}");
        }
    }
    close(volume, a, b).await;
}

/// The data of a write-back is durable before the journal record that describes it.
#[virtual_time]
#[test]
async fn crash_leaves_no_data_in_a_hole() {
    let mut outcomes = BTreeSet::new();
    for requests in 0..4 {
        let volume = Volume::new().await;
        let mount = volume.mount().await;
        let ino = mount.file(ROOT, "f", b"first").await;
        fill(&mount, ino, 50..60).await;
        mount.fs.fsync(ino).await.unwrap();
        fill(&mount, ino, 20..30).await;
        volume.disk.break_after(requests);
        let _ = timeout(Duration::from_millis(300), mount.fs.fsync(ino)).await;
        let mount = crash(&volume, mount, requests).await;
        let content = mount.content(ino).await;
        let written: BTreeSet<u64> =
            (0..60).filter(|page| content[(page * PAGE) as usize] != 0).collect();
        assert_pages(&mount, ino, &written, &format!("after {requests} requests")).await;
        outcomes.insert(written.len());
        mount.fs.close().await.unwrap();
        volume.check().await;
    }
    assert!(outcomes.contains(&11) && outcomes.iter().all(|pages| [11, 21].contains(pages)));
}

#[virtual_time]
#[test]
async fn large_allocation_map_is_exact_and_freed() {
    let volume = Volume::new().await;
    let a = volume.mount().await;
    let ino = a.file(ROOT, "f", b"").await;
    let mut pages: BTreeSet<u64> = (0..1200).map(|n| n * n * 2000 + 1).collect();
    for page in &pages {
        fill(&a, ino, *page..page + 1).await;
    }
    let b = volume.mount().await;
    assert_pages(&b, ino, &pages, "written").await;
    b.fs.allocate(ino, 0, (1 << 20) * PAGE, Allocate::Punch).await.unwrap();
    resize(&b, ino, (1 << 31) * PAGE).await;
    pages.retain(|page| (1 << 20..1 << 31).contains(page));
    assert_pages(&a, ino, &pages, "punched and truncated").await;
    let disk = volume.disk.open(Fence(u64::MAX));
    let is_stored = async || disk.read(map_address(ino), 4 * PAGE).await.unwrap() != [0; 16384][..];
    assert!(is_stored().await);
    a.fs.unlink(ROOT, b"f").await.unwrap();
    let freed = async {
        while is_stored().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, freed).await.expect("the map is discarded");
    close(volume, a, b).await;
}

/// A space segment has two extents of 1 TiB and four of 512 GiB.
#[virtual_time]
#[test]
async fn write_back_spans_space_segments() {
    const TIB: u64 = (1 << 40) / PAGE;
    let (volume, a, b) = two().await;
    let mut files = Vec::new();
    for number in 0..6 {
        let ino = a.file(ROOT, &format!("image{number}"), b"").await;
        fill(&a, ino, TIB * 3 / 4..TIB * 3 / 4 + 1).await;
        files.push((ino, BTreeSet::from([TIB * 3 / 4])));
    }
    a.fs.sync().await.unwrap();
    for (ino, pages) in files {
        assert_pages(&b, ino, &pages, "synced together").await;
    }
    close(volume, a, b).await;
}

/// The address of a file's allocation map, which is part of the on-disk format.
fn map_address(ino: InodeNo) -> Offset {
    let segment = u64::from(ino.segment().get());
    Offset(32 << 57 | segment << 41 | 1 << 40 | u64::from(ino.index()) << 21)
}

/// A volume without mounts, and a file of 60 pages with data in page 0 and from page 50 on.
async fn sparse_file() -> (Volume, InodeNo) {
    let volume = Volume::new().await;
    let mount = volume.mount().await;
    let ino = mount.file(ROOT, "f", b"first").await;
    fill(&mount, ino, 50..60).await;
    mount.fs.close().await.unwrap();
    (volume, ino)
}

#[virtual_time]
#[test]
async fn version_4_data_is_not_reported_as_hole() {
    let (volume, ino) = sparse_file().await;
    // Version 4 fills the hole in place, and rewrites only the inode fields that it knows.
    let disk = volume.disk.open(Fence(u64::MAX));
    let inode =
        Inode::decode(&disk.read(ino.address(), INODE_BYTES).await.unwrap()).unwrap().unwrap();
    let hole = Offset(inode.extent(0).unwrap().address().0 + 20 * PAGE);
    disk.write(hole, vec![vec![4; PAGE as usize].into()], Durability::Now).await.unwrap();
    let block = Bytes::copy_from_slice(&inode.encode());
    disk.write(ino.address(), vec![block], Durability::Now).await.unwrap();

    let (a, b) = (volume.mount().await, volume.mount().await);
    fill(&a, ino, 30..31).await;
    assert!(data_pages(&b, ino).await.is_superset(&BTreeSet::from([0, 20, 30, 50, 59])));
    assert_eq!(b.content(ino).await[20 * PAGE as usize], 4);
    resize(&b, ino, 0).await;
    fill(&b, ino, 5..7).await;
    assert_pages(&a, ino, &BTreeSet::from([5, 6]), "rewritten from the start").await;
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn damaged_allocation_map_hides_no_data() {
    let (volume, ino) = sparse_file().await;
    let disk = volume.disk.open(Fence(u64::MAX));
    disk.discard(map_address(ino), PAGE).await.unwrap();
    let (a, b) = (volume.mount().await, volume.mount().await);
    assert_eq!(data_pages(&a, ino).await, (0..60).collect());
    fill(&a, ino, 30..31).await;
    let content = b.content(ino).await;
    assert_eq!([0, 30, 40, 59].map(|page| content[page * PAGE as usize]), [b'f', 7, 0, 7]);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn dense_file_needs_no_allocation_map() {
    let volume = Volume::new().await;
    let mount = volume.mount().await;
    let ino = mount.file(ROOT, "f", b"").await;
    resize(&mount, ino, 100 * PAGE).await;
    for end in (10..=120).step_by(10) {
        fill(&mount, ino, end - 10..end).await;
        mount.fs.fsync(ino).await.unwrap();
        assert_pages(&mount, ino, &(0..end).collect(), "filling").await;
    }
    mount.fs.close().await.unwrap();
    let map = volume.disk.open(Fence(u64::MAX)).read(map_address(ino), PAGE).await.unwrap();
    assert!(map.iter().all(|byte| *byte == 0));
}

const MODES: [Allocate; 5] = [
    Allocate::Reserve { keep_size: false },
    Allocate::Reserve { keep_size: true },
    Allocate::Punch,
    Allocate::Zero { keep_size: false },
    Allocate::Zero { keep_size: true },
];

#[virtual_time]
#[test]
async fn fallocate_always_removes_privileges() {
    const CAPABILITY: &[u8] = b"security.capability";
    let volume = Volume::new().await;
    let mount = volume.mount().await;
    let (fs, ino) = (&mount.fs, mount.file(ROOT, "f", b"program").await);
    let cases: [(u32, bool, &[u32], u32); 4] = [
        (0o6777, false, &[ME.gid], 0o777),
        (0o6767, false, &[5, ME.gid], 0o2767),
        (0o6767, false, &[5], 0o767),
        (0o6777, true, &[], 0o6777),
    ];
    for operation in MODES {
        for (before, has_fsetid, groups, after) in cases {
            let set = SetAttributes { mode: Some(before), ..SetAttributes::default() };
            fs.setattr(ino, set).await.unwrap();
            fs.setxattr(ino, CAPABILITY, b"all", XattrMode::Set, ME).await.unwrap();
            let changed = fs.allocate_as(ino, 0, 2, operation, has_fsetid, groups).await.unwrap();
            let mode = fs.getattr(ino).await.unwrap().attributes.mode;
            assert_eq!((mode, changed), (after, before != after), "{operation:?} on {before:o}");
            assert_eq!(errno(fs.getxattr(ino, CAPABILITY).await), 61, "{operation:?}");
        }
    }
    fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn extreme_offsets_never_panic() {
    const EXTREMES: [u64; 8] =
        [0, 1, MAX_SIZE - PAGE, MAX_SIZE - 1, MAX_SIZE, MAX_SIZE + 1, 1 << 63, u64::MAX];
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", b"").await;
    for offset in EXTREMES {
        let written = a.fs.write(ino, offset, Bytes::from_static(b"x")).await;
        assert_eq!(written.err().map(|it| it.errno()), (offset >= MAX_SIZE).then_some(EFBIG));
        a.fs.write_mapped(ino, offset.min(MAX_SIZE), Bytes::from_static(b"x")).await.unwrap();
    }
    assert_pages(&b, ino, &BTreeSet::from([0, MAX_SIZE / PAGE - 1]), "at both ends").await;
    assert_eq!(errno(b.fs.append(ino, Bytes::from_static(b"x")).await), EFBIG);
    for offset in EXTREMES {
        let length = if offset < PAGE { PAGE } else { u64::MAX };
        let read = b.fs.read(ino, offset, length).await.unwrap().concat();
        assert_eq!(read.len() as u64, MAX_SIZE.saturating_sub(offset).min(PAGE));
        b.fs.drop_behind(ino, offset, u64::MAX);
        for hole in [false, true] {
            let error = b.fs.seek(ino, offset, hole).await.err().map(|it| it.errno());
            assert_eq!(error, (offset >= MAX_SIZE).then_some(ENXIO));
        }
    }
    for offset in EXTREMES {
        for (length, operation) in
            EXTREMES.iter().flat_map(|it| MODES.map(|operation| (*it, operation)))
        {
            let error =
                a.fs.allocate(ino, offset, length, operation).await.err().map(|it| it.errno());
            let is_too_large = offset.saturating_add(length) > MAX_SIZE;
            match error {
                Some(22) => assert_eq!(length, 0),
                Some(28) => assert!(matches!(operation, Allocate::Reserve { .. })),
                _ => assert_eq!(
                    error,
                    is_too_large.then_some(EFBIG),
                    "{operation:?} {offset}+{length}"
                ),
            }
        }
        let set = SetAttributes { size: Some(offset), ..SetAttributes::default() };
        let error = a.fs.setattr(ino, set).await.err().map(|it| it.errno());
        assert_eq!(error, (offset > MAX_SIZE).then_some(EFBIG));
    }
    assert_pages(&b, ino, &BTreeSet::new(), "punched").await;
    close(volume, a, b).await;
}
