//! The paths that differ between two states of a volume. Copies of the disk stand in for snapshots.

use std::{collections::BTreeSet, ops::Range};

use blockstore::{BLOCK, Durability, Fence, Offset, PAGE, VirtualDisk as _, testing::MemoryDisk};
use bytes::Bytes;
use fs::{SetAttributes, SetTime, XattrMode, diff, path, quota::Limits};
use world::testing::{sleep, virtual_time};

use crate::{
    common::{ME, Mount, ROOT, Volume},
    follow::stop_writers,
};

async fn snapshot(volume: &Volume) -> MemoryDisk {
    stop_writers(volume).await;
    volume.disk.copy()
}

async fn compare(from: &MemoryDisk, to: &MemoryDisk) -> Vec<String> {
    let (before, after) = (from.open(Fence(1)), to.open(Fence(1)));
    let mut blocks = BTreeSet::new();
    for at in from.stored_pages().into_iter().chain(to.stored_pages()) {
        if before.read(at, PAGE).await.unwrap() != after.read(at, PAGE).await.unwrap() {
            blocks.insert(at.0 / BLOCK);
        }
    }
    let changed: Vec<Range<u64>> = blocks.iter().map(|it| it * BLOCK..(it + 1) * BLOCK).collect();
    let changes = diff::compare(&*before, &*after, &changed).await.unwrap();
    changes.iter().map(ToString::to_string).collect()
}

async fn write(mount: &Mount, file: &str, content: &'static str) -> fs::InodeNo {
    path::make_directories(&mount.fs, file.rsplit_once('/').unwrap().0, ME).await.unwrap();
    path::write_file(&mount.fs, file, Bytes::from(content), ME).await.unwrap()
}

#[virtual_time]
#[test]
async fn diff_lists_added_removed_changed_and_renamed_paths() {
    let volume = Volume::new().await;
    let mount = volume.mount().await;
    for file in ["/gone/sub/file", "/old/same", "/old/edited", "/d/moved", "/d/same", "/d/saved"] {
        write(&mount, file, "old").await;
    }
    let (linked, d) =
        (write(&mount, "/l/one", "old").await, path::resolve(&mount.fs, "/d").await.unwrap());
    mount.fs.link(linked, d, b"two").await.unwrap();
    let before = snapshot(&volume).await;

    path::remove_all(&mount.fs, "/gone").await.unwrap();
    path::rename(&mount.fs, "/old", "/new").await.unwrap();
    let edited = path::resolve(&mount.fs, "/new/edited").await.unwrap();
    path::rename(&mount.fs, "/d/moved", "/d/renamed").await.unwrap();
    write(&mount, "/d/temporary", "new").await;
    path::rename(&mount.fs, "/d/temporary", "/d/saved").await.unwrap();
    write(&mount, "/added/file", "new").await;
    mount.fs.link(linked, d, b"odd\n\xff").await.unwrap();
    for ino in [edited, linked] {
        mount.fs.write(ino, 0, Bytes::from("new")).await.unwrap();
    }
    let after = snapshot(&volume).await;

    let expected = [
        "M /",
        "+ /added/",
        "+ /added/file",
        "M /d/",
        "+ /d/odd\\n\\xff",
        "R /d/moved -> /d/renamed",
        "M /d/saved",
        "M /d/two",
        "- /gone/",
        "- /gone/sub/",
        "- /gone/sub/file",
        "M /l/one",
        "R /old/ -> /new/",
        "M /new/edited",
    ];
    assert_eq!(compare(&before, &after).await, expected);
    assert!(compare(&after, &before).await.contains(&"R /new/ -> /old/".to_owned()));
    assert!(compare(&after, &after).await.is_empty());
}

#[virtual_time]
#[test]
async fn diff_sees_changes_that_leave_the_modification_time() {
    let volume = Volume::new().await;
    let mount = volume.mount().await;
    let mut inodes = Vec::new();
    for file in ["/content", "/xattr", "/mode", "/rewritten", "/read"] {
        inodes.push(write(&mount, file, "old").await);
    }
    let [content, xattr, mode, rewritten, read] = inodes[..] else { unreachable!() };
    let dir = mount.dir(ROOT, "quota").await;
    let limits = |inodes| Limits { bytes: None, inodes: Some(inodes) };
    mount.fs.set_quota(dir, limits(5), |_| {}).await.unwrap();
    mount.fs.setxattr(xattr, b"user.a", b"old", XattrMode::Set, ME).await.unwrap();
    let before = snapshot(&volume).await;

    for (ino, text) in [(content, "new"), (rewritten, "old")] {
        let mtime = mount.fs.getattr(ino).await.unwrap().attributes.mtime;
        mount.fs.write(ino, 0, Bytes::from(text)).await.unwrap();
        let set = SetAttributes { mtime: Some(SetTime::At(mtime)), ..Default::default() };
        mount.fs.setattr(ino, set).await.unwrap();
    }
    mount.fs.setxattr(xattr, b"user.a", b"new", XattrMode::Set, ME).await.unwrap();
    mount
        .fs
        .setattr(mode, SetAttributes { mode: Some(0o600), ..Default::default() })
        .await
        .unwrap();
    sleep(std::time::Duration::from_millis(1)).await;
    let set = SetAttributes { atime: Some(SetTime::Now), ..Default::default() };
    mount.fs.setattr(read, set).await.unwrap();
    mount.fs.set_quota(dir, limits(9), |_| {}).await.unwrap();
    let after = snapshot(&volume).await;
    assert_eq!(compare(&before, &after).await, ["M /content", "M /mode", "M /quota/", "M /xattr"]);
}

#[virtual_time]
#[test]
async fn diff_sees_data_that_a_crashed_mount_wrote_without_its_inode() {
    let volume = Volume::new().await;
    let mount = volume.mount().await;
    let ino = mount.file(ROOT, "file", &[1; 100_000]).await;
    mount.file(ROOT, "other", &[1; 100_000]).await;
    mount.fs.close().await.unwrap();
    let (before, after) = (volume.disk.copy(), volume.disk.copy());

    let disk = after.open(Fence(u64::MAX));
    let inode = fs::layout::inode::Inode::decode(&disk.read(ino.address(), 512).await.unwrap());
    let data = inode.unwrap().unwrap().extent(0).unwrap().address();
    // The recovery of that mount renews the cache token.
    for at in [data, Offset(PAGE)] {
        disk.write(at, vec![vec![2; PAGE as usize].into()], Durability::Now).await.unwrap();
    }
    assert_eq!(compare(&before, &after).await, ["M /file"]);
}

#[virtual_time]
#[test]
async fn freeing_an_orphan_is_no_change() {
    let volume = Volume::new().await;
    let mount = volume.mount().await;
    let ino = mount.fs.create(ROOT, b"open", 0o644, ME).await.unwrap().attributes.ino;
    mount.fs.write(ino, 0, vec![1; 100_000].into()).await.unwrap();
    mount.fs.unlink(ROOT, b"open").await.unwrap();
    let before = snapshot(&volume).await;
    mount.fs.close().await.unwrap();
    assert!(before.used() > volume.disk.used());
    assert!(compare(&before, &volume.disk).await.is_empty());
}
