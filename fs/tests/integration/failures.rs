//! State that a crash or failure leaves behind: stale data in free extents, inline data in the
//! journal, data that hit `ENOSPC`, changes of another mount, and orphans.

use std::{sync::Arc, sync::atomic::Ordering, time::Duration};

use crate::common::{Mount, ROOT, Volume, errno, two};
use blockstore::Fence;
use bytes::Bytes;
use fs::{Allocate, Config, InodeNo, RenameMode};
use lockservice::{Locks, Service as _, message::SessionRow};
use tokio::sync::Semaphore;
use world::testing::{sleep, virtual_time};

/// Longer than any test, so that no timer triggers what a test waits for.
const NEVER: Duration = Duration::from_secs(3600);
const PAGE: u64 = 4096;
/// At this offset, a file's extents are so large that they are mostly hole.
const FAR: u64 = 15 << 20;

/// A configuration without periodic journal commits that writes data back after `data_push_after`.
fn no_periodic_commit(data_push_after: Duration) -> Config {
    let timeout = Duration::from_secs(30);
    Config {
        patience: timeout,
        log_push_after: NEVER,
        data_push_after,
        saves_when_idle: false,
        ..Config::default()
    }
}

async fn eventually(mut condition: impl FnMut() -> bool) {
    for _ in 0..3000 {
        if condition() {
            return;
        }
        sleep(Duration::from_millis(10)).await;
    }
    panic!("the condition did not hold within 30 s");
}

/// Creates a file whose only data is a page of sevens at `at`.
async fn sparse(m: &Mount, name: &str, at: u64) -> InodeNo {
    let ino = m.file(ROOT, name, b"").await;
    m.fs.write(ino, at, Bytes::from(vec![7; PAGE as usize])).await.unwrap();
    ino
}

/// Crashes `mounts` and all servers, then mounts again. Returns once the new mount has recovered
/// all dead sessions, including those whose locks it does not need.
async fn crash_and_recover<const N: usize>(volume: &Volume, mounts: [&Mount; N]) -> Mount {
    let dead = mounts.map(|m| m.clerk.session());
    mounts.iter().for_each(|m| m.clerk.abandon());
    dead.iter().for_each(|session| volume.disk.fence(Fence(session.0)));
    volume.disk.crash_to_flushed();
    let next = volume.mount().await;
    for session in dead {
        volume.locks.kill(session).await.unwrap();
    }
    let service = volume.locks.server();
    let deadline = volume.world.clock.now() + NEVER;
    let any_dead = |rows: Vec<SessionRow>| rows.iter().any(|row| dead.contains(&row.session));
    while any_dead(service.list_sessions(lockservice::Reports::Fresh, deadline).await.unwrap()) {
        sleep(Duration::from_millis(5)).await;
    }
    next
}

/// Creates files with a hole at the offset where the dead mount wrote, and checks that the holes
/// read as zeros.
async fn assert_holes_are_zero(m: &Mount, files: u32) {
    for number in 0..files {
        let ino = sparse(m, &format!("new{number}"), FAR + PAGE).await;
        m.fs.fsync(ino).await.unwrap();
        let hole = fs::path::read_range(&m.fs, ino, FAR, PAGE).await.unwrap();
        assert!(hole.iter().all(|byte| *byte == 0), "file {number} shows data of another file");
    }
}

#[virtual_time]
#[test]
async fn unjournaled_data_never_leaks() {
    let volume = Volume::new().await;
    let m = volume.mount_with(no_periodic_commit(Duration::from_millis(1))).await;
    for number in 0..40 {
        sparse(&m, &format!("old{number}"), FAR).await;
    }
    eventually(|| m.fs.stats().dirty_bytes == 0).await;
    let next = crash_and_recover(&volume, [&m]).await;
    assert_holes_are_zero(&next, 40).await;
    next.fs.close().await.unwrap();
    volume.check().await;
}

/// The first extent of its class goes to a file whose data is journaled inline, so no earlier
/// record mentions the bitmap.
#[virtual_time]
#[test]
async fn unjournaled_bitmap_never_leaks_data() {
    let volume = Volume::new().await;
    let (m, disk) = volume.mount_faulty_with(no_periodic_commit(NEVER)).await;
    // The commit waits for the renamed file's data, and the disk accepts only one more write.
    sparse(&m, "old", FAR).await;
    m.fs.rename(ROOT, b"old", ROOT, b"renamed", RenameMode::Replace).await.unwrap();
    let small = sparse(&m, "small", FAR).await;
    disk.writes.forget_permits(Semaphore::MAX_PERMITS);
    disk.writes.add_permits(1);
    let fs = Arc::clone(&m.fs);
    let sync = tokio::spawn(async move { fs.fsync(small).await });
    eventually(|| disk.writes.available_permits() == 0).await;
    // Give the admitted write time to reach the disk.
    sleep(Duration::from_millis(50)).await;
    let next = crash_and_recover(&volume, [&m]).await;
    sync.abort();
    assert_holes_are_zero(&next, 2).await;
    next.fs.close().await.unwrap();
    volume.check().await;
}

/// The map changes from pages `[4, 10]` to `[4, 2, 10..12]`. The old inode counts two entries and
/// two pages, so it would accept the new map without page 10.
#[virtual_time]
#[test]
async fn bitmap_record_omits_allocation_maps() {
    let volume = Volume::new().await;
    let m = volume.mount_with(no_periodic_commit(Duration::from_millis(1))).await;
    let page = Bytes::from(vec![7; PAGE as usize]);
    let ino = sparse(&m, "synced", 10 * PAGE).await;
    m.fs.write(ino, 4 * PAGE, page.clone()).await.unwrap();
    m.fs.sync().await.unwrap();
    // Background write-back changes the map and the inode, and commits neither.
    m.fs.write(ino, 2 * PAGE, page.clone()).await.unwrap();
    m.fs.write(ino, 11 * PAGE, page.clone()).await.unwrap();
    eventually(|| m.fs.stats().dirty_bytes == 0).await;
    // The first extent of another class needs a bitmap record.
    sparse(&m, "other", FAR).await;
    eventually(|| m.fs.stats().dirty_bytes == 0).await;
    let next = crash_and_recover(&volume, [&m]).await;
    let found = fs::path::read_range(&next.fs, ino, 10 * PAGE, PAGE).await.unwrap();
    assert!(found == page, "synced data reads as a hole");
    next.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn replay_does_not_refill_punched_hole() {
    let volume = Volume::new().await;
    let m = volume.mount_with(no_periodic_commit(NEVER)).await;
    let ino = m.file(ROOT, "f", &[7; 2 * PAGE as usize]).await;
    m.fs.fsync(ino).await.unwrap();
    m.fs.allocate(ino, 0, PAGE, Allocate::Punch).await.unwrap();
    let next = crash_and_recover(&volume, [&m]).await;
    let found = next.content(ino).await;
    assert!(found[..PAGE as usize].iter().all(|byte| *byte == 0), "replay refilled the hole");
    assert!(found[PAGE as usize..] == [7; PAGE as usize]);
    next.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn closed_file_is_retried_after_enospc() {
    let volume = Volume::new().await;
    let (m, disk) = volume.mount_faulty_with(no_periodic_commit(Duration::from_secs(1))).await;
    disk.rejects_data.store(true, Ordering::SeqCst);
    let ino = m.file(ROOT, "f", &[7; 100_000]).await;
    assert_eq!(errno(m.fs.sync().await), 28);
    disk.rejects_data.store(false, Ordering::SeqCst);
    eventually(|| m.fs.stats().dirty_bytes == 0).await;
    m.fs.fsyncdir(ROOT).await.unwrap();
    let next = crash_and_recover(&volume, [&m]).await;
    assert!(next.content(ino).await == [7; 100_000]);
    next.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn fsync_covers_other_mounts_changes() {
    let volume = Volume::new().await;
    let a = volume.mount_with(no_periodic_commit(NEVER)).await;
    let b = volume.mount_with(no_periodic_commit(NEVER)).await;
    let dir = a.dir(ROOT, "d").await;
    let ino = a.file(ROOT, "f", b"first").await;
    a.fs.fsync(ino).await.unwrap();
    a.fs.open(ino, false).await.unwrap();
    b.fs.write(ino, 0, Bytes::from_static(b"later")).await.unwrap();
    b.file(dir, "name", b"").await;
    a.fs.fsync(ino).await.unwrap();
    a.fs.fsyncdir(dir).await.unwrap();
    let messages = a.fs.stats().lock_messages;
    a.fs.fsync(ino).await.unwrap();
    a.fs.fsyncdir(dir).await.unwrap();
    assert_eq!(a.fs.stats().lock_messages, messages, "the lock holder sends no messages");
    let next = crash_and_recover(&volume, [&a, &b]).await;
    assert_eq!(next.content(ino).await, b"later");
    assert_eq!(next.names(dir).await, ["name"]);
    next.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn segment_owner_frees_dead_mounts_orphan() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", &[1; 400_000]).await;
    b.fs.open(ino, false).await.unwrap();
    b.fs.unlink(ROOT, b"f").await.unwrap();
    b.fs.sync().await.unwrap();
    let used = volume.disk.used();
    volume.disk.fence(Fence(b.clerk.session().0));
    volume.locks.kill(b.clerk.session()).await.unwrap();
    drop(b);
    a.fs.adopt_orphans().await.unwrap();
    // Allow for metadata that is written meanwhile.
    eventually(|| volume.disk.used() < used - 300_000).await;
    // The mount keeps using the same segment.
    assert_eq!(a.file(ROOT, "next", b"").await.segment(), ino.segment());
    a.fs.close().await.unwrap();
    volume.check().await;
}

/// A failure drops the list of blocks that await a checkpoint, so the journal looks unneeded.
#[test]
fn lost_lease_during_a_checkpoint_trims_nothing() {
    world::testing::simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), blockstore::testing::MemoryDisk::new()).await;
        let config = no_periodic_commit(Duration::from_secs(1));
        let (mount, disk) = volume.mount_faulty_with(config).await;
        let ino = mount.file(ROOT, "first", b"first").await;
        mount.fs.fsync(ino).await.unwrap();
        // The checkpoint of the first file blocks in its flush, and a second file is synced.
        let flushes = disk.flush_replies.lock().await;
        world.clock.sleep(Duration::from_secs(3)).await;
        let ino = mount.file(ROOT, "second", b"second").await;
        mount.fs.fsync(ino).await.unwrap();
        lockservice::Holder::expired(&*mount.fs);
        drop(flushes);
        world.clock.sleep(Duration::from_secs(1)).await;
        volume.locks.kill(mount.clerk.session()).await.unwrap();
        let next = volume.mount().await;
        assert_eq!(next.names(ROOT).await, ["first", "second"]);
        assert_eq!(next.content(ino).await, b"second");
    });
}
