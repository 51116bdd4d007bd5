//! Raising the format, the three classes of feature bits, and unknown inode bytes.

use std::sync::Arc;

use blockstore::Fence;
use fs::{
    Config, Error, Fs, InodeFlags, SetAttributes, XattrMode,
    check::{Finding, check},
    layout::{
        features::Features,
        geometry::SUPERBLOCK,
        superblock::{self, Superblock},
    },
};
use lockservice::{Locks, Mode, Span, clerk::NoopHolder};
use tokio::sync::Semaphore;
use world::testing::{eventually, virtual_time};

use super::{EOPNOTSUPP, crash, raw_disk, read_raw, write_raw};
use crate::common::{ME, ROOT, Volume, close, errno, two};

const UNKNOWN: u64 = 1 << 40;

async fn stored(volume: &Volume) -> (u32, Features) {
    let page = read_raw(volume, SUPERBLOCK, 4096).await;
    (Superblock::decode(&page).unwrap().unwrap().format, superblock::features(&page).unwrap())
}

async fn store(volume: &Volume, features: Features) {
    let page = read_raw(volume, SUPERBLOCK, 4096).await;
    write_raw(volume, SUPERBLOCK, &superblock::updated(&page, 2, features).unwrap()).await;
}

/// Starts a mount and closes it again.
async fn try_mount(volume: &Volume, read_only: bool) -> Result<(), Error> {
    let clerk = volume.locks.open("trial").await.unwrap();
    let disk = volume.disk.open(Fence(clerk.session().0));
    let config = Config { read_only, ..Config::default() };
    let fs = Fs::new(volume.world.clone(), disk, Arc::clone(&clerk) as _, config);
    clerk.attach(Arc::clone(&fs) as _, None);
    let started = fs.start().await;
    fs.close().await.unwrap();
    started
}

#[virtual_time]
#[test]
async fn first_feature_use_raises_the_format() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", b"x").await;
    a.fs.setxattr(ino, b"user.small", &[1; 3000], XattrMode::Set, ME).await.unwrap();
    a.fs.set_flags(ino, InodeFlags::default()).await.unwrap();
    a.fs.create_unnamed(ROOT, 0o600, ME).await.unwrap();
    assert_eq!(stored(&volume).await, (1, Features::NONE));

    a.fs.set_flags(ino, InodeFlags::NODUMP).await.unwrap();
    assert_eq!(stored(&volume).await, (2, Features::INODE_FLAGS));
    // The other mount started before the feature was enabled.
    b.fs.setxattr(ino, b"user.large", &[2; 3000], XattrMode::Set, ME).await.unwrap();
    b.fs.set_flags(ino, InodeFlags::NOATIME).await.unwrap();
    assert_eq!(stored(&volume).await, (2, Features::INODE_FLAGS.union(Features::LARGE_XATTRS)));
    assert_eq!(a.fs.getxattr(ino, b"user.large").await.unwrap(), vec![2; 3000]);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn upgrade_survives_crash_at_any_write() {
    let steps = [(1, Features::NONE), (2, Features::INODE_FLAGS)];
    for (writes, expected) in steps.into_iter().enumerate() {
        let volume = Volume::new().await;
        let (m, disk) = volume.mount_faulty(0, Semaphore::MAX_PERMITS).await;
        disk.writes.forget_permits(usize::MAX);
        disk.writes.add_permits(writes);
        let fs = Arc::clone(&m.fs);
        let setting = tokio::spawn(async move { fs.set_flags(ROOT, InodeFlags::NODUMP).await });
        eventually("the features are stored", async || stored(&volume).await == expected).await;
        let next = crash(&volume, &m).await;
        setting.abort();
        assert_eq!(stored(&volume).await, expected);
        next.fs.set_flags(ROOT, InodeFlags::NOATIME).await.unwrap();
        next.fs.close().await.unwrap();
        assert_eq!(stored(&volume).await, (2, Features::INODE_FLAGS));
        volume.check().await;
    }
}

#[virtual_time]
#[test]
async fn unknown_features_are_handled_by_class() {
    let volume = Volume::new().await;
    let ignorable = Features { ignorable: UNKNOWN, ..Features::NONE };
    store(&volume, ignorable).await;
    let m = volume.mount().await;
    m.fs.set_flags(ROOT, InodeFlags::NODUMP).await.unwrap();
    m.fs.close().await.unwrap();
    assert_eq!(stored(&volume).await, (2, ignorable.union(Features::INODE_FLAGS)));
    volume.check().await;

    store(&volume, Features { read_only: UNKNOWN, ..Features::NONE }).await;
    try_mount(&volume, true).await.unwrap();
    let message = try_mount(&volume, false).await.unwrap_err().to_string();
    assert!(message.contains("or mount read-only"), "{message}");
    assert!(matches!(check(raw_disk(&volume), None).await, Err(Error::Refused(_))));

    store(&volume, Features { incompatible: UNKNOWN, ..Features::NONE }).await;
    for read_only in [true, false] {
        let message = try_mount(&volume, read_only).await.unwrap_err().to_string();
        assert!(
            message.ends_with("(incompatible 0x10000000000): upgrade the program"),
            "{message}"
        );
    }
}

#[virtual_time]
#[test]
async fn unaware_mount_blocks_a_feature() {
    let volume = Volume::new().await;
    let other = volume.locks.open("other").await.unwrap();
    other.attach(Arc::new(NoopHolder), None);
    let lock = |features: Features| Span::one(features.locks().next().unwrap());
    let can_enable = async |features| {
        other.try_acquire(lock(features), Mode::Exclusive).await.unwrap().is_some()
    };
    let _reader = volume.mount_with(Config { read_only: true, ..Config::default() }).await;
    assert!(!can_enable(Features { incompatible: 4, ..Features::NONE }).await);
    let read_only = Features { read_only: Features::KNOWN.read_only + 1, ..Features::NONE };
    assert!(can_enable(read_only).await);
    other.give_up(lock(read_only)).await.unwrap();
    let writer = volume.mount().await;
    assert!(!can_enable(read_only).await);

    // Now the other session acts as a program that knows feature bits, but not this one.
    for span in Features::client_locks(true).chain([lock(Features::INODE_FLAGS)]) {
        drop(other.acquire(span, span, Mode::Shared).await.unwrap());
    }
    assert_eq!(errno(writer.fs.set_flags(ROOT, InodeFlags::NODUMP).await), EOPNOTSUPP);
    writer.fs.enable_features(Features::LARGE_XATTRS).await.unwrap();
}

#[virtual_time]
#[test]
async fn unknown_inode_bytes_are_preserved() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let ino = m.file(ROOT, "f", b"x").await;
    m.fs.close().await.unwrap();
    let unknown = || [111, 137, 138, 139].into_iter();
    let mut block = read_raw(&volume, ino.address(), 512).await;
    unknown().for_each(|at| block[at] = at as u8);
    write_raw(&volume, ino.address(), &block).await;

    let m = volume.mount().await;
    m.fs.setattr(ino, SetAttributes { uid: Some(7), ..SetAttributes::default() }).await.unwrap();
    m.fs.set_flags(ino, InodeFlags::NODUMP).await.unwrap();
    m.fs.write(ino, 9000, "more".into()).await.unwrap();
    m.fs.fsync(ino).await.unwrap();
    let m = crash(&volume, &m).await;
    assert_eq!(m.fs.getattr(ino).await.unwrap().attributes.uid, 7);
    m.fs.close().await.unwrap();
    let block = read_raw(&volume, ino.address(), 512).await;
    assert!(unknown().all(|at| block[at] == at as u8), "{block:?}");
    volume.check().await;
}

#[virtual_time]
#[test]
async fn fsck_reports_unlisted_feature() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    m.fs.set_flags(ROOT, InodeFlags::NODUMP).await.unwrap();
    m.fs.close().await.unwrap();
    store(&volume, Features::NONE).await;
    let findings = check(raw_disk(&volume), None).await.unwrap().findings;
    assert!(matches!(findings[..], [Finding::BadInode { ino: ROOT, .. }]), "{findings:?}");
}
