//! POSIX and Linux semantics: extended attributes, ACLs, holes, unlinked open files, write-back
//! errors and full disks.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use crate::common::{ME, ROOT, RecordingKernel, Volume, close, errno, two};
use blockstore::{Fence, testing::MemoryDisk};
use bytes::Bytes;
use fs::{Allocate, Caller, Node, SetAttributes, XattrMode};
use lockservice::Locks;
use tokio::sync::Semaphore;
use world::{
    World,
    testing::{sleep, test_world, virtual_time},
};

const PAGE: u64 = 4096;

/// Waits up to `seconds` for `condition`.
async fn eventually(seconds: u32, mut condition: impl FnMut() -> bool) {
    for _ in 0..seconds * 50 {
        if condition() {
            return;
        }
        sleep(Duration::from_millis(20)).await;
    }
    panic!("the condition did not hold within {seconds} s");
}

#[virtual_time]
#[test]
async fn xattrs_are_visible_across_mounts() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", b"x").await;
    assert_eq!(errno(b.fs.getxattr(ino, b"user.one").await), 61);
    a.fs.setxattr(ino, b"user.one", b"1", XattrMode::Set, ME).await.unwrap();
    a.fs.setxattr(ino, b"user.two", &[2; 1000], XattrMode::Create, ME).await.unwrap();
    assert_eq!(b.fs.getxattr(ino, b"user.one").await.unwrap(), "1");
    assert_eq!(b.fs.listxattr(ino).await.unwrap(), [b"user.one".to_vec(), b"user.two".to_vec()]);
    assert_eq!(errno(b.fs.setxattr(ino, b"user.one", b"", XattrMode::Create, ME).await), 17);
    assert_eq!(errno(b.fs.setxattr(ino, b"user.no", b"", XattrMode::Replace, ME).await), 61);
    b.fs.setxattr(ino, b"user.one", b"uno", XattrMode::Replace, ME).await.unwrap();
    assert_eq!(a.fs.getxattr(ino, b"user.one").await.unwrap(), "uno");
    a.fs.removexattr(ino, b"user.one").await.unwrap();
    assert_eq!(errno(b.fs.removexattr(ino, b"user.one").await), 61);
    b.fs.setxattr(ino, b"user.3", &[3; 4000], XattrMode::Set, ME).await.unwrap();
    assert_eq!(a.fs.getxattr(ino, b"user.3").await.unwrap(), vec![3; 4000]);
    assert_eq!(errno(b.fs.setxattr(ino, b"user.3", &[0; 70_000], XattrMode::Set, ME).await), 7);
    assert_eq!(b.fs.getxattr(ino, b"user.two").await.unwrap(), vec![2; 1000]);
    b.fs.unlink(ROOT, b"f").await.unwrap();
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn xattrs_and_long_symlinks_survive_crash() {
    let volume = Volume::new().await;
    let a = volume.mount().await;
    let target = Bytes::from(vec![b't'; 4095]);
    let ino = a.file(ROOT, "f", b"x").await;
    a.fs.setxattr(ino, b"user.k", b"value", XattrMode::Set, ME).await.unwrap();
    a.fs.fsync(ino).await.unwrap();
    // The journal commit for the name must include the target, which is never synced explicitly.
    a.fs.make(ROOT, b"link", Node::symlink(target.clone()), ME).await.unwrap();
    a.fs.fsync(ino).await.unwrap();
    volume.disk.fence(Fence(a.clerk.session().0));
    volume.disk.crash_to_flushed();
    volume.locks.kill(a.clerk.session()).await.unwrap();
    drop(a);
    let b = volume.mount().await;
    assert_eq!(b.fs.getxattr(ino, b"user.k").await.unwrap(), "value");
    let link = b.find(ROOT, "link").await.unwrap().attributes;
    assert_eq!((link.size, b.fs.readlink(link.ino).await.unwrap()), (4095, target));
    b.fs.unlink(ROOT, b"link").await.unwrap();
    b.fs.close().await.unwrap();
    volume.check().await;
}

fn encode_acl(entries: &[(u16, u16, u32)]) -> Vec<u8> {
    let mut value = 2_u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        value.extend_from_slice(&tag.to_le_bytes());
        value.extend_from_slice(&permissions.to_le_bytes());
        value.extend_from_slice(&id.to_le_bytes());
    }
    value
}

const NO_ID: u32 = u32::MAX;
const ACCESS: &[u8] = b"system.posix_acl_access";
const DEFAULT: &[u8] = b"system.posix_acl_default";

#[virtual_time]
#[test]
async fn acls_track_modes_and_are_inherited() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let masked = [(1, 7, NO_ID), (2, 6, 7), (4, 5, NO_ID), (0x10, 6, NO_ID), (0x20, 0, NO_ID)];
    let dir = m.dir(ROOT, "d").await;
    m.fs.setxattr(dir, ACCESS, &encode_acl(&masked), XattrMode::Set, ME).await.unwrap();
    assert_eq!(m.fs.getattr(dir).await.unwrap().attributes.mode, 0o760);
    let set = SetAttributes { mode: Some(0o741), ..SetAttributes::default() };
    m.fs.setattr(dir, set).await.unwrap();
    let mut changed = masked;
    (changed[3].1, changed[4].1) = (4, 1);
    assert_eq!(m.fs.getxattr(dir, ACCESS).await.unwrap(), encode_acl(&changed));

    m.fs.setxattr(dir, DEFAULT, &encode_acl(&masked), XattrMode::Set, ME).await.unwrap();
    let umask = Caller { umask: 0o077, ..ME };
    let made = m.fs.make(dir, b"f", Node::file(0o664), umask).await.unwrap().attributes;
    assert_eq!(made.mode, 0o660, "the default ACL applies instead of the umask");
    let mut inherited = masked;
    inherited[0].1 = 6;
    assert_eq!(m.fs.getxattr(made.ino, ACCESS).await.unwrap(), encode_acl(&inherited));
    assert_eq!(errno(m.fs.getxattr(made.ino, DEFAULT).await), 61);
    let sub = m.fs.make(dir, b"s", Node::directory(0o777), umask).await.unwrap().attributes.ino;
    assert_eq!(m.fs.getxattr(sub, DEFAULT).await.unwrap(), encode_acl(&masked));

    let plain = m.fs.make(ROOT, b"g", Node::file(0o666), umask).await.unwrap().attributes;
    assert_eq!(plain.mode, 0o600);
    let three = encode_acl(&[(1, 6, NO_ID), (4, 4, NO_ID), (0x20, 4, NO_ID)]);
    m.fs.setxattr(plain.ino, ACCESS, &three, XattrMode::Set, ME).await.unwrap();
    assert_eq!(m.fs.getattr(plain.ino).await.unwrap().attributes.mode, 0o644);
    assert_eq!(
        errno(m.fs.getxattr(plain.ino, ACCESS).await),
        61,
        "an ACL that equals the mode is not stored"
    );
    assert_eq!(errno(m.fs.setxattr(plain.ino, ACCESS, b"noise", XattrMode::Set, ME).await), 22);
    m.fs.close().await.unwrap();
    volume.check().await;
}

/// As on Linux, a store through a mapping keeps them. Its write-back may follow a later `setcap`.
#[virtual_time]
#[test]
async fn every_write_removes_capabilities() {
    const CAPABILITY: &[u8] = b"security.capability";
    let volume = Volume::new().await;
    let a = volume.mount().await;
    let b = volume.mount().await;
    let ino = a.file(ROOT, "f", b"program").await;
    let resize = |size| SetAttributes { size: Some(size), ..SetAttributes::default() };
    for change in ["small write", "large write", "append", "truncation", "extension", "store"] {
        b.fs.setxattr(ino, CAPABILITY, b"all", XattrMode::Set, ME).await.unwrap();
        match change {
            "small write" => a.fs.write(ino, 0, Bytes::from_static(b"x")).await,
            "large write" => a.fs.write(ino, 0, vec![1; 10_000].into()).await,
            "append" => a.fs.append(ino, Bytes::from_static(b"x")).await.map(drop),
            "truncation" => a.fs.setattr(ino, resize(5)).await.map(drop),
            "extension" => a.fs.setattr(ino, resize(50)).await.map(drop),
            _ => a.fs.write_mapped(ino, 0, Bytes::from_static(b"x")).await,
        }
        .unwrap();
        assert_eq!(b.fs.getxattr(ino, CAPABILITY).await.is_ok(), change == "store", "{change}");
    }
    a.fs.close().await.unwrap();
    b.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn chown_and_write_kill_privileges() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let ino = m.file(ROOT, "f", b"x").await;
    let mode = |mode| SetAttributes { mode: Some(mode), ..SetAttributes::default() };
    m.fs.setattr(ino, mode(0o6755)).await.unwrap();
    m.fs.setxattr(ino, b"security.capability", b"all", XattrMode::Set, ME).await.unwrap();
    let owner = SetAttributes { uid: Some(5), ..SetAttributes::default() };
    assert_eq!(m.fs.setattr(ino, owner).await.unwrap().attributes.mode, 0o755);
    assert_eq!(errno(m.fs.getxattr(ino, b"security.capability").await), 61);
    m.fs.setattr(ino, mode(0o6745)).await.unwrap();
    assert!(m.fs.kill_privileges(ino, true).await.unwrap());
    assert_eq!(
        m.fs.getattr(ino).await.unwrap().attributes.mode,
        0o2745,
        "setgid stays without group execute"
    );
    let dir = m.dir(ROOT, "d").await;
    m.fs.setattr(dir, mode(0o2755)).await.unwrap();
    assert_eq!(m.fs.setattr(dir, owner).await.unwrap().attributes.mode, 0o2755);
    m.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn punched_range_is_zero_and_freed() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", &vec![7; 100 * PAGE as usize]).await;
    a.fs.fsync(ino).await.unwrap();
    let before = volume.disk.used();
    let blocks = a.fs.getattr(ino).await.unwrap().attributes.blocks;
    a.fs.allocate(ino, 100, 50 * PAGE, Allocate::Punch).await.unwrap();
    assert_eq!(before - volume.disk.used(), 49 * PAGE);
    let after = a.fs.getattr(ino).await.unwrap().attributes;
    assert_eq!((after.size, blocks - after.blocks), (100 * PAGE, 49 * 8));
    let mut expected = vec![7; 100 * PAGE as usize];
    expected[100..100 + 50 * PAGE as usize].fill(0);
    assert!(a.content(ino).await == expected);
    assert!(b.content(ino).await == expected);
    b.fs.write(ino, 10 * PAGE, Bytes::from_static(b"again")).await.unwrap();
    expected[10 * PAGE as usize..][..5].copy_from_slice(b"again");
    assert!(a.content(ino).await == expected);
    // Data that was never written back needs no disk access.
    let unwritten = a.file(ROOT, "g", &[9; 10_000]).await;
    a.fs.allocate(unwritten, 0, 9_000, Allocate::Zero { keep_size: true }).await.unwrap();
    assert_eq!(a.content(unwritten).await, [vec![0; 9_000], vec![9; 1_000]].concat());
    a.fs.allocate(unwritten, 9_500, 10_500, Allocate::Zero { keep_size: false }).await.unwrap();
    let all = [vec![0; 9_000], vec![9; 500], vec![0; 10_500]].concat();
    assert!(b.content(unwritten).await == all);
    a.fs.allocate(unwritten, 0, 30_000, Allocate::Reserve { keep_size: false }).await.unwrap();
    assert_eq!(b.fs.getattr(unwritten).await.unwrap().attributes.size, 30_000);
    a.fs.allocate(unwritten, 0, 90_000, Allocate::Reserve { keep_size: true }).await.unwrap();
    assert_eq!(b.fs.getattr(unwritten).await.unwrap().attributes.size, 30_000);
    assert_eq!(errno(a.fs.allocate(ROOT, 0, 1, Allocate::Punch).await), 21);
    close(volume, a, b).await;
}

/// The rest of the page must not be read from the disk, which still has the old data.
#[virtual_time]
#[test]
async fn write_during_punch_keeps_page_zeroed() {
    let volume = Volume::new().await;
    let (a, faulty_disk) = volume.mount_faulty(0, 0).await;
    let b = volume.mount().await;
    let ino = a.file(ROOT, "f", &[7; 2 * PAGE as usize]).await;
    a.fs.fsync(ino).await.unwrap();
    let fs = Arc::clone(&a.fs);
    let punch = tokio::spawn(async move { fs.allocate(ino, 0, 2 * PAGE, Allocate::Punch).await });
    faulty_disk
        .discards_started
        .subscribe()
        .wait_for(|discards_started| *discards_started == 1)
        .await
        .unwrap();
    a.fs.write(ino, 1000, Bytes::from_static(b"new")).await.unwrap();
    let mut expected = vec![0; 2 * PAGE as usize];
    expected[1000..1003].copy_from_slice(b"new");
    assert!(a.content(ino).await == expected, "during the punch");
    faulty_disk.discard_permits.add_permits(Semaphore::MAX_PERMITS);
    punch.await.unwrap().unwrap();
    assert!(a.content(ino).await == expected);
    assert!(b.content(ino).await == expected);
    close(volume, a, b).await;
}

/// `tar -S` treats a file without blocks as one hole, and archives none of its data.
#[virtual_time]
#[test]
async fn extended_file_gets_blocks_when_filled() {
    let (volume, a, b) = two().await;
    let bytes = || Bytes::from(vec![7; 100 * PAGE as usize]);
    let ino = a.file(ROOT, "f", b"").await;
    let size = SetAttributes { size: Some(100 * PAGE), ..SetAttributes::default() };
    a.fs.setattr(ino, size).await.unwrap();
    a.fs.fsync(ino).await.unwrap();
    assert_eq!(b.fs.getattr(ino).await.unwrap().attributes.blocks, 0);
    for again in ["lengthened", "zeroed"] {
        a.fs.write(ino, 0, bytes()).await.unwrap();
        a.fs.fsync(ino).await.unwrap();
        assert_eq!(b.fs.getattr(ino).await.unwrap().attributes.blocks, 100 * 8, "{again}");
        a.fs.allocate(ino, 0, 100 * PAGE, Allocate::Zero { keep_size: true }).await.unwrap();
        a.fs.fsync(ino).await.unwrap();
        assert_eq!(b.fs.getattr(ino).await.unwrap().attributes.blocks, 0, "{again}");
    }
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn seek_finds_data_and_holes() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", b"").await;
    a.fs.write(ino, 10 * PAGE, Bytes::from(vec![1; 2 * PAGE as usize])).await.unwrap();
    a.fs.write(ino, 1 << 30, Bytes::from_static(b"far")).await.unwrap();
    let end = (1 << 30) + 3;
    assert_eq!(a.fs.seek(ino, 0, false).await.unwrap(), 10 * PAGE);
    assert_eq!(a.fs.seek(ino, 11 * PAGE + 5, false).await.unwrap(), 11 * PAGE + 5);
    assert_eq!(a.fs.seek(ino, 10 * PAGE, true).await.unwrap(), 12 * PAGE);
    assert_eq!(a.fs.seek(ino, 12 * PAGE, false).await.unwrap(), 1 << 30);
    assert_eq!(a.fs.seek(ino, 1 << 30, true).await.unwrap(), end);
    assert_eq!(errno(a.fs.seek(ino, end, false).await), 6);
    a.fs.fsync(ino).await.unwrap();
    // After write-back, the reported data ranges must still cover all data.
    let hole = b.fs.seek(ino, 10 * PAGE, true).await.unwrap();
    assert!((12 * PAGE..1 << 30).contains(&hole), "a hole at {hole}");
    let data = b.fs.seek(ino, hole, false).await.unwrap();
    assert!((hole..=1 << 30).contains(&data), "data at {data}");
    assert_eq!(b.fs.seek(ino, 1 << 30, true).await.unwrap(), end);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn remotely_unlinked_file_lives_until_close() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", &[1; 400_000]).await;
    a.fs.fsync(ino).await.unwrap();
    a.fs.open(ino, false).await.unwrap();
    let used = volume.disk.used();
    b.fs.unlink(ROOT, b"f").await.unwrap();
    b.fs.sync().await.unwrap();
    // Wait longer than orphans are batched.
    sleep(Duration::from_millis(300)).await;
    assert_eq!(a.content(ino).await, [1; 400_000]);
    a.fs.write(ino, 0, Bytes::from_static(b"still here")).await.unwrap();
    assert_eq!(a.fs.getattr(ino).await.unwrap().attributes.nlink, 0);
    b.fs.open(ino, false).await.unwrap();
    assert_eq!(&b.content(ino).await[..10], b"still here");
    a.fs.release(ino);
    assert_eq!(&b.content(ino).await[..10], b"still here");
    b.fs.release(ino);
    eventually(15, || volume.disk.used() <= used - 300_000).await;
    assert_eq!(errno(a.fs.getattr(ino).await), 116);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn unlinker_frees_file_of_dead_opener() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", &[1; 40_000]).await;
    a.fs.open(ino, false).await.unwrap();
    b.fs.unlink(ROOT, b"f").await.unwrap();
    b.fs.sync().await.unwrap();
    let used = volume.disk.used();
    volume.disk.fence(Fence(a.clerk.session().0));
    volume.locks.kill(a.clerk.session()).await.unwrap();
    drop(a);
    // The recovery writes one new page, the cache token.
    eventually(15, || volume.disk.used() <= used + blockstore::PAGE - 40_000).await;
    b.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn full_disk_fails_the_write() {
    let volume = Volume::on(MemoryDisk::with_capacity(64 << 20)).await;
    let m = volume.mount().await;
    let ino = m.file(ROOT, "f", b"").await;
    let mut written = 0;
    let error_number = loop {
        match m.fs.write(ino, written, Bytes::from(vec![1; 1 << 20])).await {
            Ok(()) => written += 1 << 20,
            Err(error) => break error.errno(),
        }
        assert!(written <= 64 << 20, "accepted more than the disk holds");
    };
    assert_eq!(error_number, 28);
    assert!(written > 48 << 20, "refused after {written} bytes");
    m.fs.fsync(ino).await.expect("accepted data can be written back");
    // Overwriting needs no new space, and freed space becomes usable.
    m.fs.write(ino, 0, Bytes::from(vec![2; 1 << 20])).await.unwrap();
    m.fs.fsync(ino).await.unwrap();
    let truncate = SetAttributes { size: Some(1 << 20), ..SetAttributes::default() };
    m.fs.setattr(ino, truncate).await.unwrap();
    eventually(10, || volume.disk.used() < 16 << 20).await;
    m.fs.write(ino, 1 << 20, Bytes::from(vec![3; 8 << 20])).await.unwrap();
    m.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn write_back_error_is_reported_once() {
    let volume = Volume::new().await;
    let (a, disk) = volume.mount_faulty(0, Semaphore::MAX_PERMITS).await;
    let b = volume.mount().await;
    // Too large to be journaled inline.
    let large = |byte: u8| Bytes::from(vec![byte; 200_000]);
    let ino = a.file(ROOT, "f", &large(1)).await;
    a.fs.open(ino, false).await.unwrap();
    a.fs.fsync(ino).await.unwrap();
    disk.rejects_data.store(true, Ordering::SeqCst);
    a.fs.write(ino, 0, large(2)).await.unwrap();
    assert_eq!(errno(a.fs.fsync(ino).await), 28);
    a.fs.take_writeback_error(ino).expect("fsync already reported the error");
    a.fs.write(ino, 0, large(3)).await.unwrap();
    assert!(b.content(ino).await == large(1), "the failed write is dropped, not applied late");
    disk.rejects_data.store(false, Ordering::SeqCst);
    assert_eq!(errno(a.fs.write(ino, 0, large(4)).await), 28);
    a.fs.write(ino, 0, large(5)).await.unwrap();
    assert!(b.content(ino).await == large(5));
    a.fs.release(ino);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn downgrade_invalidates_mapped_file() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", b"one").await;
    let kernel = Arc::new(RecordingKernel::default());
    a.fs.attach_kernel(Arc::clone(&kernel) as _);
    a.fs.open_mapped(ino).await.unwrap();
    assert_eq!(b.content(ino).await, b"one");
    assert_eq!(
        *kernel.0.lock(),
        [(ino, "pages")],
        "after a remote read, the mapping must fault again"
    );
    kernel.0.lock().clear();
    // The fault takes the exclusive lock, so that later stores are not missed.
    a.content(ino).await;
    assert!(a.clerk.held(ino.lock(), lockservice::Mode::Exclusive).is_some());
    kernel.0.lock().clear();
    a.fs.unmap(ino);
    a.fs.release(ino);
    assert_eq!(b.content(ino).await, b"one");
    assert!(kernel.0.lock().is_empty(), "pages of an unmappable file may stay cached");
    close(volume, a, b).await;
}

/// A clock whose date is ahead by a number of seconds.
struct LaterDate(Arc<dyn world::Clock>, AtomicI64);

impl world::Clock for LaterDate {
    fn now(&self) -> world::Time {
        self.0.now()
    }

    fn wall(&self) -> world::Wall {
        let wall = self.0.wall();
        world::Wall { seconds: wall.seconds + self.1.load(Ordering::SeqCst), ..wall }
    }

    fn sleep_until(&self, deadline: world::Time) -> futures_util::future::BoxFuture<'static, ()> {
        self.0.sleep_until(deadline)
    }
}

#[virtual_time]
#[test]
async fn atime_is_updated_again_after_a_day() {
    let world = test_world();
    let clock = Arc::new(LaterDate(Arc::clone(&world.clock), AtomicI64::new(0)));
    let volume = Volume::in_world(World { clock: clock.clone(), ..world }, MemoryDisk::new()).await;
    let m = volume.mount().await;
    let ino = m.file(ROOT, "f", b"x").await;
    sleep(Duration::from_millis(1)).await;
    let mut atimes = Vec::new();
    for hours in [0, 23, 25] {
        clock.1.store(hours * 3600, Ordering::SeqCst);
        m.content(ino).await;
        atimes.push(m.fs.getattr(ino).await.unwrap().attributes.atime.seconds);
    }
    assert_eq!([1, 2].map(|read| (atimes[read] - atimes[0]) / 3600), [0, 25]);
}

#[virtual_time]
#[test]
async fn atime_follows_relatime() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let ino = m.file(ROOT, "f", b"x").await;
    let made = m.fs.getattr(ino).await.unwrap().attributes;
    assert!(made.atime <= made.mtime);
    sleep(Duration::from_millis(1)).await;
    m.content(ino).await;
    let read = m.fs.getattr(ino).await.unwrap().attributes;
    assert!(read.atime > made.mtime && read.ctime == made.ctime);
    sleep(Duration::from_millis(1)).await;
    m.content(ino).await;
    assert_eq!(m.fs.getattr(ino).await.unwrap().attributes.atime, read.atime);
    m.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn reused_directory_extent_gets_new_lock() {
    let (volume, a, b) = two().await;
    // Cycle once through all the smallest extents of a segment.
    for number in 0..fs::layout::geometry::BITMAP_BITS + 10 {
        let dir = a.dir(ROOT, "d").await;
        a.file(dir, "f", b"").await;
        if number % 2000 == 0 {
            // The pages of removed directories must not stay cached.
            assert_eq!(b.names(dir).await, ["f"], "after {number} directories");
        }
        a.fs.unlink(dir, b"f").await.unwrap();
        a.fs.rmdir(ROOT, b"d").await.unwrap();
    }
    let dir = a.dir(ROOT, "last").await;
    a.file(dir, "seen", b"").await;
    assert_eq!(b.names(dir).await, ["seen"]);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn racing_create_opens_only_own_file() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let ino = m.file(ROOT, "f", b"first").await;
    let other_user = Caller { uid: ME.uid + 1, ..ME };
    let refused = m.fs.create_or_open(ROOT, b"f", 0o644, other_user, true).await;
    assert_eq!(refused.unwrap_err(), fs::Error::Exists);
    for (truncate, left) in [(false, &b"first"[..]), (true, b"")] {
        let opened = m.fs.create_or_open(ROOT, b"f", 0o600, ME, truncate).await.unwrap().attributes;
        assert_eq!((opened.ino, opened.mode, opened.size), (ino, 0o644, left.len() as u64));
        assert_eq!(m.content(ino).await, left);
    }
    m.fs.create(ROOT, b"sealed", 0o444, ME).await.unwrap();
    let refused = m.fs.create_or_open(ROOT, b"sealed", 0o644, ME, true).await;
    assert_eq!(refused.unwrap_err(), fs::Error::Exists);
}

/// The kernel may use a size from before a truncation, and write back the whole last page.
#[virtual_time]
#[test]
async fn mapped_write_does_not_extend_file() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let ino = m.file(ROOT, "f", b"old").await;
    for offset in [0, PAGE] {
        m.fs.write_mapped(ino, offset, vec![b'x'; PAGE as usize].into()).await.unwrap();
    }
    assert_eq!(m.content(ino).await, b"xxx");
}
