//! A mount that lost its lease, and another session that takes its place.

use std::{future::pending, sync::Arc, time::Duration};

use bytes::Bytes;
use fs::{Claim, Claimant, Claimed, Error, InodeNo, Mode, Patience, SetAttributes, Stretch};
use lockservice::{Holder as _, Locks as _};

use crate::common::{Mount, ROOT, Volume, close, errno, two};

/// The service takes the session of `mount` for dead; says whether another one can go on in its place.
async fn lose(volume: &Volume, mount: &Mount) -> bool {
    volume.locks.kill(mount.clerk.session()).await.unwrap();
    mount.fs.expired();
    mount.fs.over().await
}

#[tokio::test]
async fn what_is_open_stays_open_when_a_mount_joins_again() {
    let (volume, a, b) = two().await;
    let (kept, closed) = (a.file(ROOT, "kept", b"1").await, a.file(ROOT, "closed", b"2").await);
    for ino in [kept, kept, closed] {
        a.fs.open(ino, false).await.unwrap();
    }
    a.fs.sync().await.unwrap();
    assert!(lose(&volume, &a).await, "nothing but the lease is lost");
    assert_eq!(errno(a.fs.getattr(kept).await), Error::Expired.errno());

    let next = volume.mount().await;
    next.fs.reopen(&a.fs).await.unwrap();
    // The kernel closes one while the mount joins again.
    a.fs.release(closed);
    next.fs.inherit(&a.fs);

    // Both files lose their names elsewhere; one is open here twice, once after this.
    for name in ["kept", "closed"] {
        b.fs.unlink(ROOT, name.as_bytes()).await.unwrap();
    }
    next.fs.release(kept);
    b.fs.sync().await.unwrap();
    assert_eq!(next.content(kept).await, b"1");
    next.fs.release(kept);
    close(volume, next, b).await;
}

#[tokio::test]
async fn a_mount_that_lost_more_than_its_lease_does_not_go_on() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "file", b"1").await;
    a.fs.sync().await.unwrap();
    a.fs.write(ino, 0, Bytes::from_static(b"2")).await.unwrap();
    assert!(!lose(&volume, &a).await, "a write is lost");

    b.fs.open(ino, false).await.unwrap();
    let (by, stretch) = (Claimant(1), Stretch::WHOLE);
    let claim = Claim { file: ino.0, by, process: 1, stretch, mode: Some(Mode::Exclusive) };
    let claimed = b.fs.claim_lock(claim, Patience::Try, pending()).await;
    assert_eq!(claimed, Ok(Claimed::Done));
    b.fs.sync().await.unwrap();
    assert!(!lose(&volume, &b).await, "somebody relies on an advisory lock");

    let c = volume.mount().await;
    let set = SetAttributes { size: Some(9), ..SetAttributes::default() };
    c.fs.setattr(ino, set).await.unwrap();
    c.fs.fsyncdir(ROOT).await.unwrap();
    assert!(!lose(&volume, &c).await, "a file that only grew is as short as before");
    volume.mount().await.fs.close().await.unwrap();
    volume.check().await;
}

#[tokio::test]
async fn what_is_on_its_way_to_the_log_is_lost_with_the_lease() {
    let volume = Volume::new().await;
    let (mount, disk) = volume.mount_odd(0, 0).await;
    let before = mount.fs.numbers().pushes;
    disk.writes.forget_permits(usize::MAX);
    mount.dir(ROOT, "new").await;
    let fs = Arc::clone(&mount.fs);
    let push = tokio::spawn(async move { fs.fsyncdir(ROOT).await });
    while mount.fs.numbers().pushes == before {
        volume.world.clock.sleep(Duration::from_millis(1)).await;
    }
    assert!(!lose(&volume, &mount).await, "nobody knows of the new directory");
    push.abort();
}

#[tokio::test]
async fn a_write_from_a_mapping_that_comes_too_late_is_lost_with_the_lease() {
    let (volume, a, b) = two().await;
    assert!(lose(&volume, &a).await);
    a.fs.mourn();
    assert!(!a.fs.over().await);
    b.fs.mourn();
    b.fs.close().await.unwrap();
}

#[tokio::test]
async fn an_open_file_that_is_gone_is_not_taken_for_the_next_of_its_number() {
    let (volume, a, b) = two().await;
    let ino: InodeNo = b.file(ROOT, "file", b"1").await;
    a.fs.open(ino, false).await.unwrap();
    assert!(lose(&volume, &a).await);
    b.fs.unlink(ROOT, b"file").await.unwrap();
    b.fs.close().await.unwrap();
    // Whoever takes the segment next begins with its first free number.
    let (next, other) = (volume.mount().await, volume.mount().await);
    let mut numbers = Vec::new();
    for (mount, name) in [(&next, "1"), (&other, "2"), (&next, "3"), (&other, "4")] {
        numbers.push(mount.file(ROOT, name, b"2").await);
    }
    assert!(numbers.contains(&ino), "{ino:?} is not used again: {numbers:?}");
    assert_eq!(next.fs.reopen(&a.fs).await, Err(Error::Stale));
    close(volume, next, other).await;
}
