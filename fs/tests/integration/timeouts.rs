//! Calls on a disk that fails or does not respond: they must end, and must not release a lock that
//! recovery or a request in flight still needs.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use blockstore::Fence;
use fs::{Config, Error};
use lockservice::{Locks, Mode, Span};
use tokio::sync::Semaphore;
use world::testing::{sleep, timeout, virtual_time};

use crate::common::{FaultyDisk, Mount, ROOT, Volume};

/// The operation timeout of the mount under test.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long a test waits for a call that must end.
const LIMIT: Duration = Duration::from_secs(8);

async fn mount_with_short_timeout(volume: &Volume) -> (Mount, Arc<FaultyDisk>) {
    volume.mount_faulty_with(Config { patience: TIMEOUT, ..Config::default() }).await
}

/// Ends the session of `mount` as a lease expiry would, so that another mount recovers it.
async fn expire(volume: &Volume, mount: &Mount) {
    volume.disk.fence(Fence(mount.clerk.session().0));
    volume.locks.kill(mount.clerk.session()).await.unwrap();
}

/// The segment's next owner would write to extents that a late discard then clears.
#[virtual_time]
#[test]
async fn segment_stays_locked_during_discards() {
    let volume = Volume::new().await;
    let (dead, other) = (volume.mount().await, volume.mount().await);
    dead.file(ROOT, "old", &[1; 100_000]).await;
    dead.fs.sync().await.unwrap();
    dead.erase_write_intents().await;
    dead.clerk.abandon();
    expire(&volume, &dead).await;
    let segment = Span::one(fs::layout::geometry::SegmentNo::default().space_lock());
    // This waits for the recovery, which marks the segment's free extents as stale.
    drop(other.clerk.acquire(segment, segment, Mode::Exclusive).await.unwrap());
    other.clerk.give_up(segment).await.unwrap();

    let (mount, disk) = mount_with_short_timeout(&volume).await;
    disk.discard_permits.forget_permits(usize::MAX);
    let ino = mount.file(ROOT, "new", &[2; 10_000]).await;
    assert!(matches!(mount.fs.fsync(ino).await, Err(Error::Late(_))));
    assert!(*disk.discards_started.borrow() > 0);
    let acquire = || other.clerk.acquire(segment, segment, Mode::Exclusive);
    assert!(timeout(TIMEOUT, acquire()).await.is_err(), "lock moved with discards in flight");

    disk.discard_permits.add_permits(Semaphore::MAX_PERMITS);
    drop(timeout(LIMIT, acquire()).await.unwrap().unwrap());
    mount.fs.close().await.unwrap();
    assert!(other.content(ino).await == [2; 10_000]);
    other.fs.close().await.unwrap();
    volume.check().await;
}

/// Closes `mount`, whose disk is blocked, and checks that recovery restores the file `kept`.
async fn assert_close_times_out(volume: &Volume, mount: Mount) {
    let closed = timeout(LIMIT, mount.fs.close()).await.expect("close hangs");
    assert!(matches!(closed, Err(Error::Late(_))), "{closed:?}");
    let next = volume.mount().await;
    // The journal is not checkpointed, so only recovery may release the locks.
    let early = timeout(TIMEOUT, next.names(ROOT)).await;
    assert!(early.is_err(), "locks were released before recovery: {early:?}");
    expire(volume, &mount).await;
    let kept = next.find(ROOT, "kept").await.unwrap().attributes.ino;
    assert_eq!(next.content(kept).await, b"synced");
    next.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn close_times_out_in_checkpoint() {
    let volume = Volume::new().await;
    let (mount, disk) = mount_with_short_timeout(&volume).await;
    mount.file(ROOT, "kept", b"synced").await;
    mount.fs.sync().await.unwrap();
    disk.writes.forget_permits(usize::MAX);
    assert_close_times_out(&volume, mount).await;
}

#[virtual_time]
#[test]
async fn close_times_out_in_reclaim() {
    let volume = Volume::new().await;
    let (mount, disk) = mount_with_short_timeout(&volume).await;
    mount.file(ROOT, "kept", b"synced").await;
    mount.file(ROOT, "deleted", &[1; 100_000]).await;
    mount.fs.sync().await.unwrap();
    disk.writes.forget_permits(usize::MAX);
    mount.fs.unlink(ROOT, b"deleted").await.unwrap();
    assert_close_times_out(&volume, mount).await;
}

#[virtual_time]
#[test]
async fn close_waits_for_slow_reclaim() {
    let volume = Volume::new().await;
    let (mount, disk) = mount_with_short_timeout(&volume).await;
    for number in 0..20 {
        mount.file(ROOT, &number.to_string(), &[1; 10_000]).await;
    }
    mount.fs.sync().await.unwrap();
    disk.discard_permits.forget_permits(usize::MAX);
    // The extents are not adjacent, so each needs a separate discard.
    for number in (0..20).step_by(2) {
        mount.fs.unlink(ROOT, number.to_string().as_bytes()).await.unwrap();
    }
    let mut discards = 0;
    let slow_disk = async {
        loop {
            sleep(TIMEOUT / 5).await;
            disk.discard_permits.add_permits(1);
            discards += 1;
        }
    };
    tokio::select! {
        closed = mount.fs.close() => closed.unwrap(),
        () = slow_disk => {}
    }
    assert!(discards >= 5, "{discards} discards do not outlast the timeout");
    volume.check().await;
}

/// An expired mount caches nothing, so it would repeat the read until the disk fences the session.
#[virtual_time]
#[test]
async fn bitmap_load_ends_when_the_mount_fails() {
    let volume = Volume::new().await;
    let (mount, disk) = mount_with_short_timeout(&volume).await;
    let ino = mount.file(ROOT, "f", b"").await;
    mount.clerk.give_up(Span::one(ino.segment().inode_map_lock())).await.unwrap();
    disk.reads.forget_permits(usize::MAX);
    let fs = Arc::clone(&mount.fs);
    let scan = tokio::spawn(async move { fs.adopt_orphans().await });
    sleep(Duration::from_millis(200)).await;
    assert!(!scan.is_finished());
    volume.locks.kill(mount.clerk.session()).await.unwrap();
    mount.fs.wait_until_failed().await;
    disk.reads.add_permits(100);
    assert!(timeout(LIMIT, scan).await.expect("the scan keeps reading").unwrap().is_err());
}

/// Recovery skips the journaled changes under a lock that was released.
#[virtual_time]
#[test]
async fn failed_mount_keeps_its_locks() {
    let volume = Volume::new().await;
    let (mount, disk) = mount_with_short_timeout(&volume).await;
    let kept = mount.file(ROOT, "kept", b"synced").await;
    mount.fs.fsync(kept).await.unwrap();
    disk.broken.store(true, Ordering::SeqCst);

    // The revocation's checkpoint fails, which stops the mount while its lease is valid.
    let next = volume.mount_without_loans().await;
    let early = timeout(TIMEOUT, next.names(ROOT)).await;
    assert!(early.is_err(), "locks were released before recovery: {early:?}");
    assert!(mount.fs.getattr(kept).await.is_err());

    expire(&volume, &mount).await;
    assert_eq!(next.names(ROOT).await, ["kept"]);
    assert_eq!(next.content(kept).await, b"synced");
    next.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn call_fails_after_the_outage_timeout_and_its_data_is_kept() {
    let volume = Volume::new().await;
    let (mount, disk) = mount_with_short_timeout(&volume).await;
    mount.fs.set_outage_timeout(Duration::from_secs(900));
    let ino = mount.file(ROOT, "file", b"unsaved").await;
    disk.writes.forget_permits(usize::MAX);
    let started = volume.world.clock.now();
    assert!(matches!(mount.fs.fsync(ino).await, Err(Error::Late(_))));
    assert_eq!(volume.world.clock.now().since(started).as_secs(), 900);

    disk.writes.add_permits(1 << 20);
    mount.fs.fsync(ino).await.unwrap();
    expire(&volume, &mount).await;
    assert_eq!(volume.mount().await.content(ino).await, b"unsaved");
}
