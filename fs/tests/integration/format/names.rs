//! Unnamed files, whiteouts and file handles.

use fs::{Attributes, InodeNo, Kind, RenameMode, layout::geometry::SegmentNo};
use lockservice::{Locks, Mode};
use world::testing::{eventually, virtual_time};

use super::{EINVAL, ENOENT, ESTALE, crash, stored_inode};
use crate::common::{ME, Mount, ROOT, Volume, close, errno, two};

async fn unnamed(m: &Mount) -> Attributes {
    let made = m.fs.create_unnamed(ROOT, 0o600, ME).await.unwrap().attributes;
    m.fs.write(made.ino, 0, vec![7; 50_000].into()).await.unwrap();
    made
}

#[virtual_time]
#[test]
async fn unnamed_file_can_be_linked() {
    let (volume, a, b) = two().await;
    let made = unnamed(&a).await;
    assert_eq!((made.nlink, a.names(ROOT).await.len()), (0, 0));
    assert_eq!(a.fs.link(made.ino, ROOT, b"f").await.unwrap().attributes.nlink, 1);
    a.fs.release(made.ino);
    assert_eq!(b.content(b.find(ROOT, "f").await.unwrap().attributes.ino).await, [7; 50_000]);

    // Once it has had a name, it is an ordinary deleted file.
    a.fs.open(made.ino, false).await.unwrap();
    b.fs.unlink(ROOT, b"f").await.unwrap();
    assert_eq!(errno(a.fs.link(made.ino, ROOT, b"again").await), ENOENT);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn linked_orphan_keeps_later_writes() {
    let (volume, a, b) = two().await;
    let ino = unnamed(&a).await.ino;
    b.fs.open(ino, false).await.unwrap();
    b.fs.link(ino, ROOT, b"f").await.unwrap();
    b.fs.close().await.unwrap();
    a.fs.write(ino, 0, vec![8; 50_000].into()).await.unwrap();
    a.fs.release(ino);
    assert_eq!(a.content(ino).await, [8; 50_000]);
    a.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn unnamed_file_is_freed_unless_linked() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let (closed, open, linked) = (unnamed(&m).await, unnamed(&m).await, unnamed(&m).await);
    m.fs.release(closed.ino);
    eventually("the inode is freed", async || m.fs.getattr(closed.ino).await.is_err()).await;
    m.fs.fsync(open.ino).await.unwrap();
    m.fs.link(linked.ino, ROOT, b"f").await.unwrap();
    m.fs.sync_metadata().await.unwrap();

    let m = crash(&volume, &m).await;
    assert_eq!(m.content(linked.ino).await, [7; 50_000]);
    m.fs.close().await.unwrap();
    // A mount frees the orphans of the segment that it allocates from.
    let m = volume.mount().await;
    m.file(ROOT, "g", b"").await;
    m.fs.close().await.unwrap();
    assert!(stored_inode(&volume, open.ino).await.is_free());
    volume.check().await;
}

#[virtual_time]
#[test]
async fn whiteout_rename_is_atomic() {
    let (volume, a, b) = two().await;
    let dir = a.dir(ROOT, "d").await;
    let ino = a.file(ROOT, "f", b"x").await;
    a.file(dir, "g", b"y").await;
    let rename = |mode| a.fs.rename_whiteout(ROOT, b"f", dir, b"g", mode, ME);
    assert_eq!(errno(rename(RenameMode::Exchange).await), EINVAL);
    assert_eq!(errno(rename(RenameMode::NoReplace).await), 17);
    assert_eq!(b.find(ROOT, "f").await.unwrap().attributes.ino, ino);

    rename(RenameMode::Replace).await.unwrap();
    assert_eq!(b.find(dir, "g").await.unwrap().attributes.ino, ino);
    let Attributes { kind, mode, rdev, uid, .. } = b.find(ROOT, "f").await.unwrap().attributes;
    assert_eq!((kind, mode, rdev, uid), (Kind::CharDevice, 0, 0, ME.uid));
    a.fs.rename_whiteout(ROOT, b"d", ROOT, b"e", RenameMode::NoReplace, ME).await.unwrap();
    assert_eq!(b.names(ROOT).await, ["d", "e", "f"]);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn file_handle_lasts_until_deletion() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let dir = m.dir(ROOT, "d").await;
    let ino = m.file(dir, "f", b"x").await;
    let generation = Some(m.fs.getattr(ino).await.unwrap().attributes.generation);
    m.fs.close().await.unwrap();

    let m = volume.mount().await;
    assert_eq!(m.fs.lookup_inode(ino, generation).await.unwrap().attributes.size, 1);
    assert_eq!(m.fs.lookup_parent(dir).await.unwrap().attributes.ino, ROOT);
    assert_eq!(m.fs.lookup_parent(ROOT).await.unwrap().attributes.ino, ROOT);
    assert_eq!(errno(m.fs.lookup_parent(ino).await), 20);
    m.fs.unlink(dir, b"f").await.unwrap();
    assert_eq!(errno(m.fs.lookup_inode(ino, None).await), ESTALE);
    m.fs.close().await.unwrap();

    let m = volume.mount().await;
    for i in 0..10 {
        m.file(ROOT, &format!("new{i}"), b"").await;
    }
    m.fs.lookup_inode(ino, None).await.expect("the number is reused");
    assert_eq!(errno(m.fs.lookup_inode(ino, generation).await), ESTALE);
    m.fs.open(dir, false).await.unwrap();
    m.fs.rmdir(ROOT, b"d").await.unwrap();
    assert_eq!(errno(m.fs.lookup_parent(dir).await), ESTALE);

    let never_used = InodeNo::new(SegmentNo::new(900).unwrap(), 5).unwrap();
    for ino in [never_used, InodeNo(0), InodeNo(u64::MAX)] {
        assert_eq!(errno(m.fs.lookup_inode(ino, None).await), ESTALE);
    }
    assert!(m.clerk.held(never_used.lock(), Mode::Shared).is_none());
}
