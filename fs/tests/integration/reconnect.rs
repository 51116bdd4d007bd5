//! Reconnecting with a new session after a mount lost its lease.

use std::{future::pending, sync::Arc, time::Duration};

use bytes::Bytes;
use fs::{
    ByteRange, Error, InodeNo, LockOutcome, LockOwner, LockRequest, Mode, SetAttributes, WaitMode,
};
use lockservice::{Holder as _, Locks as _};
use world::testing::{eventually, virtual_time};

use crate::common::{Mount, ROOT, Volume, close, errno, two};

/// Expires the session of `mount`. Returns whether the mount may reconnect.
async fn expire(volume: &Volume, mount: &Mount) -> bool {
    volume.locks.kill(mount.clerk.session()).await.unwrap();
    mount.fs.expired();
    mount.fs.wait_until_failed().await
}

#[virtual_time]
#[test]
async fn open_files_survive_a_reconnect() {
    let (volume, a, b) = two().await;
    let (kept, closed) = (a.file(ROOT, "kept", b"1").await, a.file(ROOT, "closed", b"2").await);
    for ino in [kept, kept, closed] {
        a.fs.open(ino, false).await.unwrap();
    }
    a.fs.sync().await.unwrap();
    assert!(expire(&volume, &a).await, "only the lease was lost");
    assert_eq!(errno(a.fs.getattr(kept).await), Error::Expired.errno());

    let next = volume.mount().await;
    next.fs.reopen(&a.fs).await.unwrap();
    // The kernel closes one file during the reconnect.
    a.fs.release(closed);
    next.fs.inherit(&a.fs);

    // Another mount unlinks both files. One is open twice here, and once after the release below.
    for name in ["kept", "closed"] {
        b.fs.unlink(ROOT, name.as_bytes()).await.unwrap();
    }
    next.fs.release(kept);
    b.fs.sync().await.unwrap();
    assert_eq!(next.content(kept).await, b"1");
    next.fs.release(kept);
    close(volume, next, b).await;
}

#[virtual_time]
#[test]
async fn file_system_of_a_lost_session_is_freed() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "file", b"1").await;
    a.fs.sync().await.unwrap();
    assert_eq!(b.content(ino).await, b"1");
    volume.locks.kill(a.clerk.session()).await.unwrap();
    a.fs.wait_until_failed().await;
    let lost = Arc::downgrade(&a.fs);
    drop(a);
    eventually("the file system is freed", async || lost.strong_count() == 0).await;
}

#[virtual_time]
#[test]
async fn lost_state_prevents_a_reconnect() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "file", b"1").await;
    a.fs.sync().await.unwrap();
    a.fs.write(ino, 0, Bytes::from_static(b"2")).await.unwrap();
    assert!(!expire(&volume, &a).await, "a write was lost");
    assert_eq!(Vec::from_iter(a.fs.loss().changes.into_keys()), [ino]);

    b.fs.open(ino, false).await.unwrap();
    let (by, stretch) = (LockOwner(1), ByteRange::WHOLE);
    let request = LockRequest { file: ino.0, by, process: 1, stretch, mode: Some(Mode::Exclusive) };
    let outcome = b.fs.advisory_lock(request, WaitMode::Try, pending()).await;
    assert_eq!(outcome, Ok(LockOutcome::Done));
    b.fs.sync().await.unwrap();
    assert!(!expire(&volume, &b).await, "an advisory lock was lost");
    assert_eq!((b.fs.loss().changes.len(), b.fs.loss().locks), (0, [ino].into()));

    let c = volume.mount().await;
    let set = SetAttributes { size: Some(9), ..SetAttributes::default() };
    c.fs.setattr(ino, set).await.unwrap();
    c.fs.fsyncdir(ROOT).await.unwrap();
    assert!(!expire(&volume, &c).await, "a size extension was lost");
    volume.mount().await.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn loss_includes_the_record_in_flight() {
    let volume = Volume::new().await;
    let (mount, disk) = volume.mount_faulty(0, 0).await;
    let before = mount.fs.stats().pushes;
    disk.writes.forget_permits(usize::MAX);
    let new = mount.dir(ROOT, "new").await;
    let fs = Arc::clone(&mount.fs);
    let commit = tokio::spawn(async move { fs.fsyncdir(ROOT).await });
    while mount.fs.stats().pushes == before {
        volume.world.clock.sleep(Duration::from_millis(1)).await;
    }
    assert!(!expire(&volume, &mount).await, "the new directory was never committed");
    assert_eq!(Vec::from_iter(mount.fs.loss().changes.into_keys()), [ROOT, new]);
    commit.abort();
}

#[virtual_time]
#[test]
async fn late_mmap_write_prevents_a_reconnect() {
    let (volume, a, b) = two().await;
    assert!(expire(&volume, &a).await);
    a.fs.note_lost_mmap_write();
    assert!(!a.fs.wait_until_failed().await);
    b.fs.note_lost_mmap_write();
    b.fs.close().await.unwrap();
}

#[virtual_time]
#[test]
async fn reused_inode_number_fails_the_reopen() {
    let (volume, a, b) = two().await;
    let ino: InodeNo = b.file(ROOT, "file", b"1").await;
    a.fs.open(ino, false).await.unwrap();
    assert!(expire(&volume, &a).await);
    b.fs.unlink(ROOT, b"file").await.unwrap();
    b.fs.close().await.unwrap();
    // The next owner of the segment starts at its first free inode number.
    let (next, other) = (volume.mount().await, volume.mount().await);
    let mut numbers = Vec::new();
    for (mount, name) in [(&next, "1"), (&other, "2"), (&next, "3"), (&other, "4")] {
        numbers.push(mount.file(ROOT, name, b"2").await);
    }
    assert!(numbers.contains(&ino), "{ino:?} was not reused: {numbers:?}");
    assert_eq!(next.fs.reopen(&a.fs).await, Err(Error::Stale));
    assert_eq!(next.fs.reopen_existing(&a.fs).await, Ok([ino].into()));
    close(volume, next, other).await;
}
