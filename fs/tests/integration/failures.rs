//! What a mount leaves behind, by dying or by failing: bytes in free runs, bytes in its log, data that found no space,
//! changes that another mount asks for, files without a name.

use std::{sync::Arc, sync::atomic::Ordering, time::Duration};

use crate::common::{Mount, ROOT, Volume, errno, two};
use blockstore::Fence;
use bytes::Bytes;
use fs::{Allocate, Config, InodeNo, RenameMode};
use lockservice::{Locks, Service as _, message::SessionRow};
use tokio::sync::Semaphore;

/// Longer than any test: what a test waits for comes from what it does.
const NEVER: Duration = Duration::from_secs(3600);
const PAGE: u64 = 4096;
/// So far into a file its runs are so large that most of one is hole.
const FAR: u64 = 15 << 20;

/// Logs nothing unasked, and writes data back after `data_push_after`.
fn unlogged(data_push_after: Duration) -> Config {
    let patience = Duration::from_secs(30);
    Config { patience, log_push_after: NEVER, data_push_after, ..Config::default() }
}

async fn eventually(mut so: impl FnMut() -> bool) {
    for _ in 0..3000 {
        if so() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("not so after 30 s");
}

/// A new file with nothing but a page of sevens at `at`.
async fn sparse(m: &Mount, name: &str, at: u64) -> InodeNo {
    let ino = m.file(ROOT, name, b"").await;
    m.fs.write(ino, at, Bytes::from(vec![7; PAGE as usize])).await.unwrap();
    ino
}

/// Kills mounts and all servers, and mounts anew. On return the new mount has recovered the dead ones, also those of which
/// it wants no lock.
async fn after_a_crash<const N: usize>(volume: &Volume, mounts: [&Mount; N]) -> Mount {
    let dead = mounts.map(|m| m.clerk.session());
    mounts.iter().for_each(|m| m.clerk.abandon());
    dead.iter().for_each(|session| volume.disk.fence(Fence(session.0)));
    volume.disk.crash_to_flushed();
    let next = volume.mount().await;
    for session in dead {
        volume.locks.kill(session).await.unwrap();
    }
    let service = volume.locks.server();
    let soon = volume.world.clock.now() + NEVER;
    let are_there = |rows: Vec<SessionRow>| rows.iter().any(|row| dead.contains(&row.session));
    while are_there(service.sessions(soon).await.unwrap()) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    next
}

/// New files with a hole where the runs that a dead mount had written to begin.
async fn holes_are_zeros(m: &Mount, files: u32) {
    for number in 0..files {
        let ino = sparse(m, &format!("new{number}"), FAR + PAGE).await;
        m.fs.fsync(ino).await.unwrap();
        let hole = fs::path::read_range(&m.fs, ino, FAR, PAGE).await.unwrap();
        assert!(hole.iter().all(|byte| *byte == 0), "file {number} has bytes of another");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_file_shows_what_a_dead_mount_wrote_however_much_its_log_did_not_say() {
    let volume = Volume::new().await;
    let m = volume.mount_with(unlogged(Duration::from_millis(1))).await;
    for number in 0..40 {
        sparse(&m, &format!("old{number}"), FAR).await;
    }
    eventually(|| m.fs.numbers().dirty_bytes == 0).await;
    let next = after_a_crash(&volume, [&m]).await;
    holes_are_zeros(&next, 40).await;
    next.fs.close().await.unwrap();
    volume.check().await;
}

/// The first run of its kind went to a file whose bytes the log was to carry, so the bitmap could not be announced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_file_shows_what_a_dead_mount_wrote_to_runs_whose_bitmap_was_never_logged() {
    let volume = Volume::new().await;
    let (m, disk) = volume.mount_odd_with(unlogged(NEVER)).await;
    // The log waits for what was renamed, and finds that the disk takes one more write.
    sparse(&m, "old", FAR).await;
    m.fs.rename(ROOT, b"old", ROOT, b"renamed", RenameMode::Replace).await.unwrap();
    let small = sparse(&m, "small", FAR).await;
    disk.writes.forget_permits(Semaphore::MAX_PERMITS);
    disk.writes.add_permits(1);
    let fs = Arc::clone(&m.fs);
    let sync = tokio::spawn(async move { fs.fsync(small).await });
    eventually(|| disk.writes.available_permits() == 0).await;
    // It is a moment from there to the disk.
    tokio::time::sleep(Duration::from_millis(50)).await;
    let next = after_a_crash(&volume, [&m]).await;
    sync.abort();
    holes_are_zeros(&next, 2).await;
    next.fs.close().await.unwrap();
    volume.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_punched_out_stays_out_after_a_crash_also_if_the_log_had_it() {
    let volume = Volume::new().await;
    let m = volume.mount_with(unlogged(NEVER)).await;
    let ino = m.file(ROOT, "f", &[7; 2 * PAGE as usize]).await;
    m.fs.fsync(ino).await.unwrap();
    m.fs.allocate(ino, 0, PAGE, Allocate::Punch).await.unwrap();
    let next = after_a_crash(&volume, [&m]).await;
    let found = next.content(ino).await;
    assert!(found[..PAGE as usize].iter().all(|byte| *byte == 0), "the hole is filled again");
    assert!(found[PAGE as usize..] == [7; PAGE as usize]);
    next.fs.close().await.unwrap();
    volume.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_file_that_found_no_space_is_written_when_there_is_some() {
    let volume = Volume::new().await;
    let (m, disk) = volume.mount_odd_with(unlogged(Duration::from_secs(1))).await;
    disk.refuses.store(true, Ordering::SeqCst);
    let ino = m.file(ROOT, "f", &[7; 100_000]).await;
    assert_eq!(errno(m.fs.sync().await), 28);
    disk.refuses.store(false, Ordering::SeqCst);
    eventually(|| m.fs.numbers().dirty_bytes == 0).await;
    m.fs.fsyncdir(ROOT).await.unwrap();
    let next = after_a_crash(&volume, [&m]).await;
    assert!(next.content(ino).await == [7; 100_000]);
    next.fs.close().await.unwrap();
    volume.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sync_on_one_mount_holds_what_another_has_done_to_the_file_or_directory() {
    let volume = Volume::new().await;
    let a = volume.mount_with(unlogged(NEVER)).await;
    let b = volume.mount_with(unlogged(NEVER)).await;
    let dir = a.dir(ROOT, "d").await;
    let ino = a.file(ROOT, "f", b"first").await;
    a.fs.fsync(ino).await.unwrap();
    a.fs.open(ino, false).await.unwrap();
    b.fs.write(ino, 0, Bytes::from_static(b"later")).await.unwrap();
    b.file(dir, "name", b"").await;
    a.fs.fsync(ino).await.unwrap();
    a.fs.fsyncdir(dir).await.unwrap();
    let messages = a.fs.numbers().lock_messages;
    a.fs.fsync(ino).await.unwrap();
    a.fs.fsyncdir(dir).await.unwrap();
    assert_eq!(a.fs.numbers().lock_messages, messages, "who has the lock asks nobody");
    let next = after_a_crash(&volume, [&a, &b]).await;
    assert_eq!(next.content(ino).await, b"later");
    assert_eq!(next.names(dir).await, ["name"]);
    next.fs.close().await.unwrap();
    volume.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_whose_deleter_dies_with_it_open_is_freed_by_who_has_its_segment() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", &[1; 400_000]).await;
    b.fs.open(ino, false).await.unwrap();
    b.fs.unlink(ROOT, b"f").await.unwrap();
    b.fs.sync().await.unwrap();
    let used = volume.disk.used();
    volume.disk.fence(Fence(b.clerk.session().0));
    volume.locks.kill(b.clerk.session()).await.unwrap();
    drop(b);
    a.fs.adopt_left().await.unwrap();
    // Some metadata comes to the disk meanwhile.
    eventually(|| volume.disk.used() < used - 300_000).await;
    // It goes on with the same segment.
    assert_eq!(a.file(ROOT, "next", b"").await.segment(), ino.segment());
    a.fs.close().await.unwrap();
    volume.check().await;
}
