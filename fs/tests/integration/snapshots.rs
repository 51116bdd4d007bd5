//! The barrier that holds the volume still for a snapshot.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use fs::{freeze::Freeze, layout::geometry::LOCK_BARRIER};
use lockservice::{Locks as _, Mode, Span, clerk::NoopHolder};

use crate::common::{ROOT, Volume, close, two};

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_has_all_completed_changes() {
    let (volume, a, b) = two().await;
    let (content, dir) = (vec![7; 300_000], b.dir(ROOT, "dir").await);
    let files = [a.file(ROOT, "one", &content).await, b.file(dir, "two", &content).await];
    let clerk = volume.locks.open("snapshot").await.unwrap();
    clerk.attach(Arc::new(NoopHolder), None);
    // The barrier alone must flush everything, because writers continue during the preparation.
    let barrier = Span::one(LOCK_BARRIER);
    let _pin = clerk.acquire(barrier, barrier, Mode::Exclusive).await.unwrap();

    // Only what is durable counts, and no recovery runs.
    volume.disk.crash_to_flushed();
    let report =
        fs::check::check(volume.disk.open(blockstore::Fence(u64::MAX)), None).await.unwrap();
    let needs_replay = |it: &fs::check::Finding| matches!(it, fs::check::Finding::LogInUse { .. });
    assert!(!report.findings.iter().any(|it| it.is_damage() || needs_replay(it)), "{report:#?}");
    let snapshot = Volume::on(volume.disk).await.mount().await;
    assert_eq!(snapshot.find(dir, "two").await.unwrap().attributes.ino, files[1]);
    for ino in files {
        assert!(snapshot.content(ino).await == content);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn barrier_stops_writers_but_not_readers() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "file", b"old").await;
    let clerk = volume.locks.open("snapshot").await.unwrap();
    clerk.attach(Arc::new(NoopHolder), None);
    let mut freeze = Freeze::prepare(&volume.world, &*clerk).await.unwrap();
    freeze.stop_writers().await.unwrap();

    let fs = Arc::clone(&a.fs);
    let write = tokio::spawn(async move { fs.write(ino, 0, Bytes::from("new")).await });
    volume.world.clock.sleep(Duration::from_millis(100)).await;
    assert_eq!(b.content(ino).await, b"old");
    assert!(!write.is_finished());
    drop(freeze);
    clerk.close().await.unwrap();
    write.await.unwrap().unwrap();
    assert_eq!(b.content(ino).await, b"new");
    close(volume, a, b).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_mount_writes_back_before_others_stop() {
    let volume = Volume::new().await;
    let (fast, (slow, disk)) = (volume.mount().await, volume.mount_faulty(0, 1000).await);
    let ino = fast.file(ROOT, "fast", b"old").await;
    slow.file(ROOT, "slow", &vec![7; 300_000]).await;
    let permits = disk.writes.forget_permits(usize::MAX);
    let clerk = volume.locks.open("snapshot").await.unwrap();
    clerk.attach(Arc::new(NoopHolder), None);
    let mut freeze = Freeze::prepare(&volume.world, &*clerk).await.unwrap();
    let write = async {
        volume.world.clock.sleep(Duration::from_millis(200)).await;
        let deadline = volume.world.clock.now() + Duration::from_secs(10);
        let written = volume.world.until(deadline, fast.fs.write(ino, 0, Bytes::from("new"))).await;
        disk.writes.add_permits(permits);
        written
    };
    let (stopped, written) = tokio::join!(freeze.stop_writers(), write);
    stopped.unwrap();
    written.expect("the write waits for the slow mount").unwrap();
    drop(freeze);
    clerk.close().await.unwrap();
    close(volume, fast, slow).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_client_is_not_taken_for_version_4() {
    for is_revert in [false, true] {
        let volume = Volume::new().await;
        let clerk = volume.locks.open("snapshot").await.unwrap();
        clerk.attach(Arc::new(NoopHolder), None);
        let mut freeze = Freeze::prepare(&volume.world, &*clerk).await.unwrap();
        match is_revert {
            true => freeze.evict_clients().await.unwrap(),
            false => freeze.stop_writers().await.unwrap(),
        }
        let finish = async {
            volume.world.clock.sleep(Duration::from_millis(100)).await;
            freeze.check().await.unwrap();
            drop(freeze);
            clerk.close().await.unwrap();
        };
        let (mount, ()) = tokio::join!(volume.mount(), finish);
        mount.fs.close().await.unwrap();
    }
}
