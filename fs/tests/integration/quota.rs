//! Directory quotas. This file has the fixtures, and the tests of what each operation is charged.

mod mounts;
mod recovery;
mod scan;

use bytes::Bytes;
use fs::{Allocate, Error, InodeNo, Kind, Node, RenameMode, SetAttributes, quota::Limits};
use world::testing::virtual_time;

use crate::common::{ME, Mount, ROOT, close, errno, two};

const EXDEV: i32 = 18;
const EDQUOT: i32 = 122;

const fn limits(bytes: u64, inodes: u64) -> Limits {
    Limits { bytes: Some(bytes), inodes: Some(inodes) }
}

async fn set(m: &Mount, dir: InodeNo, limits: Limits) {
    m.fs.set_quota(dir, limits, |_| {}).await.unwrap();
}

/// Creates a directory with a quota.
async fn limited(m: &Mount, name: &str, limits: Limits) -> InodeNo {
    let dir = m.dir(ROOT, name).await;
    set(m, dir, limits).await;
    dir
}

/// The bytes and inodes that the quota of `dir` reports.
async fn usage(m: &Mount, dir: InodeNo) -> (u64, u64) {
    let quota = m.fs.quota(dir).await.unwrap().unwrap();
    (quota.used_bytes, quota.used_inodes)
}

/// The bytes and inodes that a walk finds under `dir`, in a tree without hard links.
async fn count(m: &Mount, dir: InodeNo) -> (u64, u64) {
    let (mut pending, mut bytes, mut inodes) = (vec![dir], 0, 1);
    while let Some(dir) = pending.pop() {
        for name in m.names(dir).await {
            let found = m.find(dir, &name).await.unwrap().attributes;
            inodes += 1;
            match found.kind {
                Kind::Directory => pending.push(found.ino),
                _ => bytes += found.size,
            }
        }
    }
    (bytes, inodes)
}

async fn append(m: &Mount, ino: InodeNo, length: usize) -> Result<u64, Error> {
    m.fs.append(ino, vec![7; length].into()).await
}

async fn resize(m: &Mount, ino: InodeNo, size: u64) -> Result<(), Error> {
    m.fs.setattr(ino, SetAttributes { size: Some(size), ..SetAttributes::default() })
        .await
        .map(drop)
}

async fn touch(m: &Mount, dir: InodeNo, name: &str) -> Result<InodeNo, Error> {
    Ok(m.fs.make(dir, name.as_bytes(), Node::file(0o644), ME).await?.attributes.ino)
}

async fn rename(m: &Mount, from: (InodeNo, &str), to: (InodeNo, &str)) -> Result<(), Error> {
    m.fs.rename(from.0, from.1.as_bytes(), to.0, to.1.as_bytes(), RenameMode::Replace).await
}

#[virtual_time]
#[test]
async fn every_way_to_grow_a_file_is_limited() {
    let (volume, a, b) = two().await;
    let dir = limited(&a, "q", limits(10_000, 10)).await;
    let ino = a.file(dir, "f", &[1; 9000]).await;
    let byte = || Bytes::from_static(b"x");
    assert_eq!(errno(append(&a, ino, 1001).await), EDQUOT);
    assert_eq!(errno(a.fs.write(ino, 10_000, byte()).await), EDQUOT);
    assert_eq!(errno(resize(&a, ino, 10_001).await), EDQUOT);
    for keep_size in [false, true] {
        let reserve = a.fs.allocate(ino, 0, 10_001, Allocate::Reserve { keep_size });
        assert_eq!(errno(reserve.await), EDQUOT);
    }
    let zero = Allocate::Zero { keep_size: false };
    assert_eq!(errno(a.fs.allocate(ino, 0, 10_001, zero).await), EDQUOT);
    assert!(a.content(ino).await == [1; 9000], "a refused call changed the file");

    a.fs.allocate(ino, 9000, 500, zero).await.unwrap();
    append(&a, ino, 500).await.unwrap();
    assert_eq!(usage(&b, dir).await, (10_000, 2));
    // At the limit, whatever does not grow the file still works.
    a.fs.write(ino, 9999, byte()).await.unwrap();
    a.fs.write_mapped(ino, 8192, vec![2; 4096].into()).await.unwrap();
    a.fs.allocate(ino, 0, 20_000, Allocate::Punch).await.unwrap();
    assert_eq!(usage(&b, dir).await, (10_000, 2));
    resize(&a, ino, 100).await.unwrap();
    assert_eq!(usage(&b, dir).await, (100, 2));
    a.fs.create_or_open(dir, b"f", 0o644, ME, true).await.unwrap();
    assert_eq!(usage(&b, dir).await, (0, 2));
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn every_way_to_create_an_inode_is_limited() {
    let (volume, a, b) = two().await;
    let dir = limited(&a, "q", limits(1, 5)).await;
    let fifo = Node { kind: Kind::Fifo, ..Node::file(0o644) };
    let link = Node::symlink(vec![b'x'; 3000].into());
    let nodes = [Node::file(0o644), Node::directory(0o755), fifo, link];
    for (name, node) in (b'a'..).zip(&nodes) {
        a.fs.make(dir, &[name], node.clone(), ME).await.unwrap();
    }
    let subdir = a.find(dir, "b").await.unwrap().attributes.ino;
    for node in nodes {
        assert_eq!(errno(b.fs.make(subdir, b"more", node, ME).await), EDQUOT);
    }
    assert_eq!(errno(a.fs.create(dir, b"more", 0o644, ME).await), EDQUOT);
    assert_eq!(errno(a.fs.create_unnamed(dir, 0o644, ME).await), EDQUOT);
    let whiteout = a.fs.rename_whiteout(dir, b"a", dir, b"z", RenameMode::Replace, ME);
    assert_eq!(errno(whiteout.await), EDQUOT);

    let file = a.find(dir, "a").await.unwrap().attributes.ino;
    a.fs.link(file, subdir, b"second name").await.unwrap();
    a.fs.unlink(dir, b"a").await.unwrap();
    assert_eq!(usage(&b, dir).await, (0, 5));
    rename(&a, (dir, "c"), (dir, "d")).await.unwrap();
    touch(&a, dir, "more").await.unwrap();
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn file_without_a_name_counts_until_it_is_closed() {
    let (volume, a, b) = two().await;
    let dir = limited(&a, "q", limits(1000, 10)).await;
    let unnamed = a.fs.create_unnamed(dir, 0o644, ME).await.unwrap().attributes.ino;
    append(&a, unnamed, 400).await.unwrap();
    let deleted = a.fs.create(dir, b"f", 0o644, ME).await.unwrap().attributes.ino;
    a.fs.unlink(dir, b"f").await.unwrap();
    append(&a, deleted, 600).await.unwrap();
    assert_eq!(errno(append(&a, deleted, 1).await), EDQUOT);
    assert_eq!(errno(a.fs.link(unnamed, ROOT, b"outside").await), EXDEV);
    a.fs.link(unnamed, dir, b"named").await.unwrap();
    a.fs.release(deleted);
    append(&a, unnamed, 600).await.unwrap();
    assert_eq!(usage(&a, dir).await, (1000, 2));
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn names_do_not_cross_a_boundary() {
    let (volume, a, b) = two().await;
    let (one, other) = (limited(&a, "1", limits(9, 9)).await, limited(&a, "2", limits(9, 9)).await);
    let free = a.dir(ROOT, "free").await;
    let mut files = Vec::new();
    for dir in [one, other, free] {
        files.push(a.file(dir, "f", b"x").await);
    }
    for (file, from, to) in [(files[0], one, other), (files[0], one, free), (files[2], free, one)] {
        assert_eq!(errno(rename(&b, (from, "f"), (to, "g")).await), EXDEV);
        assert_eq!(errno(b.fs.rename(from, b"f", to, b"f", RenameMode::Exchange).await), EXDEV);
        assert_eq!(errno(b.fs.link(file, to, b"g").await), EXDEV);
    }
    assert_eq!(errno(rename(&b, (ROOT, "1"), (other, "nested")).await), EXDEV);
    // The quota moves with its directory.
    rename(&b, (ROOT, "1"), (free, "moved")).await.unwrap();
    assert_eq!(usage(&a, one).await, (1, 2));
    assert_eq!(fs::path::of_directory(&a.fs, one).await.unwrap(), "/free/moved");
    let paths = fs::path::of_directories(&a.fs, &[one, ROOT, free]).await.unwrap();
    assert_eq!(paths, ["/free/moved", "/", "/free"].map(|path| Some(path.to_owned())));
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn quota_ends_with_its_directory() {
    let (volume, a, b) = two().await;
    limited(&a, "removed", limits(9, 9)).await;
    limited(&a, "replaced", limits(9, 9)).await;
    assert_eq!(b.fs.quotas().await.unwrap().len(), 2);
    b.fs.rmdir(ROOT, b"removed").await.unwrap();
    b.dir(ROOT, "plain").await;
    rename(&b, (ROOT, "plain"), (ROOT, "replaced")).await.unwrap();
    assert_eq!(a.fs.quotas().await.unwrap(), []);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn statfs_shows_the_limits_inside_the_tree() {
    let (volume, a, b) = two().await;
    let dir = limited(&a, "q", limits(100 * 4096, 10)).await;
    let ino = a.file(dir, "f", &[1; 30 * 4096]).await;
    let figures = |stat: fs::Statfs| (stat.blocks, stat.free, stat.inodes, stat.free_inodes);
    assert_eq!(figures(a.fs.statfs_at(ino).await.unwrap()), (100, 70, 10, 8));
    usage(&b, dir).await;
    assert_eq!(figures(b.fs.statfs_at(dir).await.unwrap()), (100, 70, 10, 8));
    let whole = a.fs.statfs().await.unwrap();
    assert_eq!(a.fs.statfs_at(ROOT).await.unwrap().inodes, whole.inodes);
    set(&a, dir, Limits { bytes: None, inodes: Some(1) }).await;
    let stat = b.fs.statfs_at(dir).await.unwrap();
    assert_eq!((stat.blocks, stat.inodes, stat.free_inodes), (whole.blocks, 1, 0));
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn numbers_of_deleted_quotas_are_used_again() {
    let (volume, a, b) = two().await;
    for _ in 0..4040 {
        limited(&a, "tree", limits(1 << 20, 10)).await;
        a.fs.rmdir(ROOT, b"tree").await.unwrap();
    }
    close(volume, a, b).await;
}
