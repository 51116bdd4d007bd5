//! A copy of a volume's blocks under another lock service, whose grant numbers start again.

use std::sync::Arc;

use blockstore::{CHUNK, Durability, Fence, Offset, PAGE, VirtualDisk, testing::MemoryDisk};
use bytes::Bytes;
use fs::{
    Config, Fs, SetAttributes,
    layout::geometry::{Extent, ExtentKind, InodeNo, SegmentNo, journal_start},
    mkfs, path, restore,
};
use lockservice::{Locks as _, Mode, Name, Span};
use world::testing::{test_world, virtual_time};

use crate::common::{ME, ROOT, Volume};

/// Writes the pages that a backup of `source` has to a new disk, and leaves the restore unfinished.
async fn write_backup(source: &MemoryDisk) -> MemoryDisk {
    let target = MemoryDisk::new();
    let (from, to) = (source.open(Fence(u64::MAX)), target.open(Fence(u64::MAX)));
    restore::begin(&*to).await.unwrap();
    for at in source.stored_pages().into_iter().filter(|at| restore::is_backed_up(at.0 / CHUNK)) {
        let page = restore::convert(at, from.read(at, PAGE).await.unwrap()).unwrap();
        to.write(at, vec![page], Durability::Now).await.unwrap();
    }
    target
}

async fn finish(target: &MemoryDisk) {
    let disk = target.open(Fence(u64::MAX));
    restore::seal(&test_world(), &*disk).await.unwrap();
    restore::finish(&*disk).await.unwrap();
}

#[virtual_time]
#[test]
async fn changes_synced_after_a_restore_survive_a_crash() {
    let source = Volume::new().await;
    let mount = source.mount().await;
    // An old cluster has issued many grants.
    for index in 0..200 {
        let span = Span::one(Name::new(9, 0, index));
        drop(mount.clerk.acquire(span, span, Mode::Exclusive).await.unwrap());
    }
    let dir = mount.dir(ROOT, "dir").await;
    let file = mount.file(dir, "file", b"old").await;
    mount.file(dir, "deleted", b"old").await;
    mount.fs.close().await.unwrap();

    let disk = write_backup(&source.disk).await;
    finish(&disk).await;
    let target = Volume::on(disk).await;
    let mount = target.mount().await;
    mount.fs.write(file, 3, Bytes::from(" and new")).await.unwrap();
    mount
        .fs
        .setattr(file, SetAttributes { mode: Some(0o600), ..Default::default() })
        .await
        .unwrap();
    let added = mount.file(dir, "added", b"new").await;
    mount.fs.unlink(dir, b"deleted").await.unwrap();
    for ino in [file, added] {
        mount.fs.fsync(ino).await.unwrap();
    }
    target.disk.fence(Fence(mount.clerk.session().0));
    target.locks.kill(mount.clerk.session()).await.unwrap();

    let next = target.mount().await;
    assert_eq!(next.names(dir).await, ["added", "file"]);
    assert_eq!(next.content(file).await, b"old and new");
    assert_eq!(path::stat(&next.fs, "/dir/file").await.unwrap().mode & 0o777, 0o600);
    assert_eq!(next.content(added).await, b"new");
}

#[virtual_time]
#[test]
async fn half_restored_volume_is_neither_mounted_nor_formatted() {
    let source = Volume::new().await;
    let mount = source.mount().await;
    path::write_file(&mount.fs, "/file", Bytes::from("content"), ME).await.unwrap();
    mount.fs.close().await.unwrap();
    let begun = MemoryDisk::new();
    restore::begin(&*begun.open(Fence(1))).await.unwrap();
    assert!(restore::seal(&source.world, &*begun.open(Fence(1))).await.is_err());

    let written = write_backup(&source.disk).await;
    for target in [&begun, &written] {
        let (world, disk): (_, Arc<dyn VirtualDisk>) = (test_world(), target.open(Fence(1)));
        let refusals = [
            mkfs::format(&world, &disk, mkfs::Root { uid: 0, gid: 0, mode: 0 }).await.err(),
            fs::check::check(Arc::clone(&disk), None).await.err(),
            Fs::open_snapshot(world, disk, Config::default()).await.err(),
        ];
        for refusal in refusals {
            assert!(refusal.unwrap().to_string().contains("being restored"));
        }
    }
    finish(&written).await;
    Volume::on(written).await.check().await;
}

#[test]
fn backup_leaves_out_only_journals_and_receipts() {
    let is_backed_up = |at: Offset| restore::is_backed_up(at.0 / CHUNK);
    let segment = SegmentNo::new(3).unwrap();
    let last = Extent::new(ExtentKind::Data, 1, segment, 32_255).unwrap().address();
    let allocation_maps = Offset(32 << 57 | 1 << 40);
    for at in [Offset(0), segment.inode_map(), InodeNo::ROOT.address(), last, allocation_maps] {
        assert!(is_backed_up(at), "{at:?}");
    }
    for at in [journal_start(0), journal_start(16_383), Offset(33 << 57 | 3 << 41 | 1 << 40)] {
        assert!(!is_backed_up(at), "{at:?}");
    }
}
