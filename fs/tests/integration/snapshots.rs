//! The barrier that holds the volume still for a snapshot.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use blockstore::testing::MemoryDisk;
use bytes::Bytes;
use fs::{Recovery, freeze::Freeze, layout::geometry::LOCK_BARRIER, repair::Exclusion};
use lockservice::{
    Clerk, Locks as _, Mode, Name, Span,
    clerk::{self, NoopHolder},
    message::Kind,
};
use world::{
    testing::simulate,
    testing::{eventually, virtual_time},
};

use crate::common::{ROOT, Volume, close, two};

#[virtual_time]
#[test]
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

#[virtual_time]
#[test]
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

#[virtual_time]
#[test]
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

/// The disk fills before the snapshot's write-back, or between that and the pause.
#[test]
fn snapshot_that_waits_for_space_stops_no_writer() {
    for fills_late in [false, true] {
        simulate(|world| async move {
            let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
            let (other, (mount, disk)) = (volume.mount().await, volume.mount_faulty(0, 1000).await);
            let own = other.file(ROOT, "own", b"old").await;
            other.fs.sync().await.unwrap();
            for number in 0..4 {
                mount.file(ROOT, &number.to_string(), b"data").await;
            }
            mount.fs.sync().await.unwrap();
            let clerk = tool(&volume, "snapshot", false).await;
            let mut freeze = Freeze::prepare(&world, &*clerk).await.unwrap();
            if fills_late {
                freeze.write_back().await.unwrap();
            }
            disk.exhausted.store(true, Ordering::SeqCst);
            mount.dir(ROOT, "uncommitted").await;
            let write = async {
                for number in 0..4 {
                    world.clock.sleep(Duration::from_secs(3)).await;
                    let (now, name) = (world.clock.now(), number.to_string());
                    mount.fs.unlink(ROOT, name.as_bytes()).await.unwrap();
                    if !fills_late {
                        other.fs.write(own, 0, Bytes::from("new")).await.unwrap();
                    }
                    assert!(world.clock.now().since(now) < Duration::from_millis(100));
                }
                disk.exhausted.store(false, Ordering::SeqCst);
            };
            tokio::join!(freeze.stop_writers(), write).0.unwrap();

            volume.disk.crash_to_flushed();
            let snapshot = Volume::in_world(world.clone(), volume.disk).await.mount().await;
            let mut names = snapshot.names(ROOT).await;
            names.sort();
            assert_eq!(names, ["own", "uncommitted"]);
        });
    }
}

#[virtual_time]
#[test]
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
            freeze.check().unwrap();
            drop(freeze);
            clerk.close().await.unwrap();
        };
        let (mount, ()) = tokio::join!(volume.mount(), finish);
        mount.fs.close().await.unwrap();
    }
}

/// Opens the session of a tool that can recover others.
async fn tool(volume: &Volume, owner: &str, is_internal: bool) -> Arc<Clerk> {
    let (owner, host) = (owner.to_owned(), "localhost".to_owned());
    let config = clerk::Config { owner, host, kind: Kind::Tool, replace: false, patience: None };
    let clerk = Clerk::open(volume.world.clone(), volume.locks.server(), config).await.unwrap();
    if is_internal {
        fs::clients::mark_internal(&*clerk).await.unwrap();
    }
    let disk = volume.disk.open(blockstore::Fence(clerk.session().0));
    clerk.attach(Arc::new(NoopHolder), Some(Recovery::new(volume.world.clone(), disk)));
    let can_recover = async || {
        let rows = clerk.sessions_without(Name(u64::MAX - 1)).await.unwrap();
        rows.iter().any(|row| row.session == clerk.session() && row.client.able)
    };
    eventually("the lock service knows of the recoverer", can_recover).await;
    clerk
}

/// Takes the volume as a repair does, or as a revert and a deletion do.
async fn take_volume(volume: &Volume, clerk: &Clerk, is_repair: bool) -> Result<(), fs::Error> {
    if is_repair {
        return Exclusion::acquire(&volume.world, clerk, Duration::from_secs(60)).await.map(drop);
    }
    Freeze::prepare(&volume.world, clerk).await?.evict_clients().await
}

#[virtual_time]
#[test]
async fn command_that_was_killed_at_its_start_blocks_no_snapshot() {
    let volume = Volume::new().await;
    tool(&volume, "killed", false).await.abandon();
    let clerk = tool(&volume, "command", false).await;
    let mut freeze = Freeze::prepare(&volume.world, &*clerk).await.unwrap();
    assert!(freeze.try_stop_writers().await.unwrap());
    freeze.check().unwrap();
}

#[virtual_time]
#[test]
async fn commands_wait_for_internal_sessions() {
    let run = async |is_repair| {
        let volume = Volume::new().await;
        let publisher = tool(&volume, "publisher", true).await;
        let mut freeze = Freeze::prepare(&volume.world, &*publisher).await.unwrap();
        freeze.stop_writers().await.unwrap();
        // This one takes no lock, as a recoverer that has nothing left to do.
        let _idle = tool(&volume, "recoverer", true).await;

        let clerk = tool(&volume, "command", false).await;
        let mut command = std::pin::pin!(take_volume(&volume, &clerk, is_repair));
        let soon = volume.world.clock.now() + Duration::from_millis(300);
        assert!(volume.world.until(soon, &mut command).await.is_err(), "it did not wait");
        drop(freeze);
        publisher.close().await.unwrap();
        command.await.unwrap();

        let _other = tool(&volume, "other command", false).await;
        let refusal = take_volume(&volume, &clerk, is_repair).await.unwrap_err().to_string();
        assert!(refusal.contains("other command") && !refusal.contains("recoverer"), "{refusal}");
    };
    tokio::join!(run(false), run(true));
}
