//! Small syncs continue while only the journal accepts writes, as it does on a quorum while a block
//! server is frozen.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use blockstore::{Fence, PAGE};
use bytes::Bytes;
use fs::{
    InodeNo, RenameMode, SetAttributes,
    layout::geometry::{
        Extent, ExtentKind, LOCK_BARRIER, LOCK_BEFORE_BARRIER, LOCK_SPACE, LOCK_UNCHANGED,
        SegmentNo, first_class,
    },
};
use lockservice::{Locks as _, Mode, Name, Span, clerk::NoopHolder};
use world::testing::{timeout, virtual_time};

use crate::common::{FaultyDisk, Mount, ROOT, Volume};

const TIMEOUT: Duration = Duration::from_secs(30);
const OLD: &[u8] = &[1; 4 * PAGE as usize];

/// A mount with one synced file, whose data is in the journal.
async fn mount_with_file(volume: &Volume) -> (Mount, Arc<FaultyDisk>, InodeNo) {
    let (mount, disk) = volume.mount_faulty(0, 1000).await;
    let ino = mount.file(ROOT, "file", OLD).await;
    mount.fs.fsync(ino).await.unwrap();
    (mount, disk, ino)
}

async fn truncate(mount: &Mount, ino: InodeNo) {
    let change = SetAttributes { size: Some(0), ..SetAttributes::default() };
    mount.fs.setattr(ino, change).await.unwrap();
}

async fn write_and_sync(mount: &Mount, ino: InodeNo, text: &'static str) {
    mount.fs.write(ino, 0, Bytes::from(text)).await.unwrap();
    mount.fs.fsync(ino).await.unwrap();
}

async fn wait_for_count(counter: &tokio::sync::watch::Sender<u32>, least: u32) {
    let mut counter = counter.subscribe();
    let reached = timeout(TIMEOUT, counter.wait_for(|count| *count >= least));
    reached.await.unwrap().unwrap();
}

async fn kill(volume: &Volume, mount: &Mount) {
    volume.disk.fence(Fence(mount.clerk.session().0));
    volume.locks.kill(mount.clerk.session()).await.unwrap();
}

/// The lock of the mount's space segment.
fn space_lock(mount: &Mount) -> Span {
    let mut held = mount.clerk.all_held().into_iter().filter(|it| it.mode == Mode::Exclusive);
    held.find(|it| it.span.start().kind() == LOCK_SPACE).unwrap().span
}

/// Creates files in the size class of [`OLD`], which take the first free extents.
async fn create_files(mount: &Mount) -> Vec<InodeNo> {
    let mut files = Vec::new();
    for name in ["a", "b", "c"] {
        files.push(mount.file(ROOT, name, &[2; OLD.len()]).await);
    }
    mount.fs.sync().await.unwrap();
    files
}

#[virtual_time]
#[test]
async fn sync_does_not_wait_for_the_discard_of_a_truncation() {
    let volume = Volume::new().await;
    let (mount, disk, ino) = mount_with_file(&volume).await;
    let stall = disk.chains.write().await;
    truncate(&mount, ino).await;
    wait_for_count(&disk.stalled_requests, 1).await;
    write_and_sync(&mount, ino, "first").await;
    truncate(&mount, ino).await;
    write_and_sync(&mount, ino, "last").await;
    drop(stall);

    mount.fs.close().await.unwrap();
    volume.check().await;
    assert_eq!(volume.mount().await.content(ino).await, b"last");
}

#[virtual_time]
#[test]
async fn sync_and_rename_of_a_busy_file_use_the_journal() {
    let volume = Volume::new().await;
    let (mount, disk, ino) = mount_with_file(&volume).await;
    let _stall = disk.chains.write().await;
    // The file stays busy until reclaim has committed the truncation.
    let (permits, commits) = (disk.writes.forget_permits(usize::MAX), mount.fs.stats().pushes);
    truncate(&mount, ino).await;
    let deadline = volume.world.clock.now() + TIMEOUT;
    while mount.fs.stats().pushes == commits {
        assert!(volume.world.clock.now() < deadline, "the truncation was not committed");
        volume.world.clock.sleep(Duration::from_millis(5)).await;
    }
    mount.fs.write(ino, 0, Bytes::from("new")).await.unwrap();
    let rename = mount.fs.rename(ROOT, b"file", ROOT, b"moved", RenameMode::Replace);
    let resume = async { disk.writes.add_permits(permits) };
    let (renamed, synced, ()) = tokio::join!(rename, mount.fs.fsync(ino), resume);
    renamed.unwrap();
    synced.unwrap();

    kill(&volume, &mount).await;
    assert_eq!(volume.mount().await.content(ino).await, b"new");
}

#[virtual_time]
#[test]
async fn crash_before_the_discard_of_a_truncation_leaks_nothing() {
    let volume = Volume::new().await;
    let (mount, disk, ino) = mount_with_file(&volume).await;
    let _stall = disk.chains.write().await;
    truncate(&mount, ino).await;
    wait_for_count(&disk.stalled_requests, 1).await;
    write_and_sync(&mount, ino, "new").await;
    let segment = space_lock(&mount);
    kill(&volume, &mount).await;

    let next = volume.mount().await;
    assert_eq!(next.content(ino).await, b"new");
    let segment = SegmentNo::new(segment.start().segment()).unwrap();
    let old = Extent::new(ExtentKind::Data, first_class(OLD.len() as u64), segment, 0).unwrap();
    // The replay has written the synced pages there.
    let left = next.disk.read(old.address(), OLD.len() as u64).await.unwrap();
    assert!(left.iter().all(|byte| *byte == 0));
    next.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn truncated_extents_stay_reserved_until_a_discard_succeeds() {
    let volume = Volume::new().await;
    let (mount, disk, ino) = mount_with_file(&volume).await;
    disk.rejects_flushes.store(true, Ordering::SeqCst);
    truncate(&mount, ino).await;
    wait_for_count(&disk.discards_started, 1).await;

    let segment = space_lock(&mount);
    let retried = async {
        wait_for_count(&disk.discards_started, 3).await;
        assert!(mount.clerk.all_held().iter().any(|it| it.span == segment));
        disk.rejects_flushes.store(false, Ordering::SeqCst);
    };
    tokio::join!(mount.clerk.give_up(segment), retried).0.unwrap();

    // The replay of the first mount's journal must not write the old pages to a reused extent.
    let next = volume.mount().await;
    let files = create_files(&next).await;
    next.fs.close().await.unwrap();
    kill(&volume, &mount).await;
    let last = volume.mount().await;
    assert_eq!(last.content(ino).await, b"");
    for ino in files {
        assert!(last.content(ino).await == [2; OLD.len()]);
    }
}

/// Revokes `lock` as a publication does, between a write and its sync.
async fn sync_during_revocation_of(lock: Name) {
    let volume = Volume::new().await;
    let (mount, disk, ino) = mount_with_file(&volume).await;
    let publisher = volume.locks.open("publisher").await.unwrap();
    publisher.attach(Arc::new(NoopHolder), None);
    let acquire = |lock| publisher.acquire(Span::one(lock), Span::one(lock), Mode::Exclusive);

    let stall = disk.chains.write().await;
    mount.fs.write(ino, 0, Bytes::from("one")).await.unwrap();
    let sync = async {
        wait_for_count(&disk.stalled_requests, 1).await;
        mount.fs.fsync(ino).await.unwrap();
        write_and_sync(&mount, ino, "two").await;
        mount.fs.write(ino, 3, Bytes::from(" and three")).await.unwrap();
        drop(stall);
    };
    let _first = tokio::join!(acquire(lock), sync).0.unwrap();
    let _barrier = acquire(LOCK_BARRIER).await.unwrap();

    volume.disk.crash_to_flushed();
    let snapshot = Volume::on(volume.disk).await.mount().await;
    assert!(snapshot.content(ino).await.starts_with(b"two and three"));
}

#[virtual_time]
#[test]
async fn sync_does_not_wait_for_the_flush_of_an_idle_mount() {
    sync_during_revocation_of(LOCK_UNCHANGED).await;
}

#[virtual_time]
#[test]
async fn sync_does_not_wait_for_the_flush_before_a_snapshot() {
    sync_during_revocation_of(LOCK_BEFORE_BARRIER).await;
}

#[virtual_time]
#[test]
async fn writers_resume_if_the_flush_at_the_barrier_stalls() {
    sync_during_revocation_of(LOCK_BARRIER).await;
}
