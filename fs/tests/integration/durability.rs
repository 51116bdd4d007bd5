//! Durability across a power loss of all servers, a mount crash and a lost lease.

use crate::common::{ME, ROOT, Volume, errno};
use bytes::Bytes;
use fs::{Node, RenameMode, SetAttributes};
use lockservice::Locks;
use world::testing::{sleep, timeout, virtual_time};

#[virtual_time]
#[test]
async fn fsynced_data_survives_power_loss() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let dir = m.dir(ROOT, "d").await;
    let mut synced = Vec::new();
    for i in 0..40_u8 {
        let ino = m.file(dir, &format!("f{i}"), &vec![i; 1000 * i as usize + 1]).await;
        if i % 2 == 0 {
            m.fs.fsync(ino).await.unwrap();
            synced.push((i, ino));
        }
    }
    m.fs.rename(dir, b"f0", ROOT, b"moved", RenameMode::Replace).await.unwrap();
    m.fs.fsyncdir(ROOT).await.unwrap();
    m.file(dir, "never synced", b"x").await;
    let dead = m.clerk.session();
    m.clerk.abandon();
    volume.disk.crash(7);

    let other = volume.mount().await;
    volume.locks.kill(dead).await.unwrap();
    for (i, ino) in synced {
        assert!(other.content(ino).await == vec![i; 1000 * i as usize + 1], "file {i}");
    }
    assert!(other.find(dir, "f0").await.is_none());
    assert!(other.find(ROOT, "moved").await.is_some());
    assert_eq!(errno(m.fs.fsync(dir).await), 5);
    other.file(dir, "new", b"after").await;
    other.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn small_fsync_takes_one_write() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let ino = m.file(ROOT, "log", b"begin").await;
    m.fs.fsync(ino).await.unwrap();
    for number in 0..20 {
        let before = m.disk.traffic();
        m.fs.append(ino, vec![number; 3000].into()).await.unwrap();
        m.fs.fsync(ino).await.unwrap();
        let after = m.disk.traffic();
        assert_eq!((after.writes - before.writes, after.flushes - before.flushes), (1, 0));
    }
    // Overwrite the journaled data with a write too large for the journal, then add a small write
    // on top.
    m.fs.write(ino, 5, vec![77; 40_000].into()).await.unwrap();
    m.fs.fsync(ino).await.unwrap();
    m.fs.write(ino, 6, vec![78; 10].into()).await.unwrap();
    m.fs.fsync(ino).await.unwrap();
    let dead = m.clerk.session();
    m.clerk.abandon();
    volume.disk.crash(5);

    let other = volume.mount().await;
    volume.locks.kill(dead).await.unwrap();
    let mut expected = b"begin".to_vec();
    (0..20).for_each(|number| expected.extend([number; 3000]));
    expected[5..40_005].fill(77);
    expected[6..16].fill(78);
    assert!(other.content(ino).await == expected);
    other.fs.close().await.unwrap();
    volume.check().await;
}

/// A journal commit between a rename and the write-back of the file must not expose an empty file.
#[virtual_time]
#[test]
async fn renamed_file_is_complete_after_crash() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let other_name = m.file(ROOT, "over", b"older").await;
    m.fs.fsync(other_name).await.unwrap();
    for (from, to) in [("one", "fresh"), ("two", "over")] {
        m.file(ROOT, from, &vec![7; 200_000]).await;
        m.fs.rename(ROOT, from.as_bytes(), ROOT, to.as_bytes(), RenameMode::Replace).await.unwrap();
    }
    m.file(ROOT, "left", &[8; 5000]).await;
    m.file(ROOT, "right", &[9; 6000]).await;
    m.fs.rename(ROOT, b"left", ROOT, b"right", RenameMode::Exchange).await.unwrap();
    m.file(ROOT, "plain", b"never written back").await;
    // Commit the names, without syncing the contents.
    m.fs.fsyncdir(ROOT).await.unwrap();
    let dead = m.clerk.session();
    m.clerk.abandon();
    volume.disk.crash(3);

    let other = volume.mount().await;
    volume.locks.kill(dead).await.unwrap();
    for (name, content) in [
        ("fresh", vec![7; 200_000]),
        ("over", vec![7; 200_000]),
        ("right", vec![8; 5000]),
        ("left", vec![9; 6000]),
    ] {
        let ino = other.find(ROOT, name).await.unwrap().attributes.ino;
        assert!(other.content(ino).await == content, "{name}");
    }
    let plain = other.find(ROOT, "plain").await.unwrap().attributes;
    assert_eq!(plain.size, 0, "a commit waits only for the data of renamed files");
    other.fs.close().await.unwrap();
    volume.check().await;
}

/// A journal commit waits for the data of renamed files, while freeing their truncated extents
/// waits for the journal.
#[virtual_time]
#[test]
async fn truncate_write_rename_never_deadlocks() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let empty = SetAttributes { size: Some(0), ..SetAttributes::default() };
    let mut name = String::from("n0");
    let ino = m.file(ROOT, &name, &[1; 300_000]).await;
    m.fs.fsync(ino).await.unwrap();
    for round in 1..60_u8 {
        m.fs.setattr(ino, empty).await.unwrap();
        m.fs.write(ino, 0, Bytes::from(vec![round; 3000 * usize::from(round)])).await.unwrap();
        let next = format!("n{round}");
        m.fs.rename(ROOT, name.as_bytes(), ROOT, next.as_bytes(), RenameMode::Replace)
            .await
            .unwrap();
        name = next;
        if round % 3 == 0 {
            m.fs.fsyncdir(ROOT).await.unwrap();
        }
    }
    assert!(m.content(ino).await == vec![59; 3000 * 59]);
    m.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn crash_at_any_request_is_consistent() {
    for requests in (0..60).step_by(2).chain((60..200).step_by(11)) {
        let volume = Volume::new().await;
        let m = volume.mount().await;
        volume.disk.break_after(requests);
        let work = async {
            let size = SetAttributes { size: Some(100), ..SetAttributes::default() };
            for i in 0..12_u8 {
                let dir = m.fs.make(ROOT, &[b'd', i + 65], Node::directory(0o755), ME).await?;
                let dir = dir.attributes.ino;
                let file = m.fs.create(dir, b"f", 0o644, ME).await?.attributes.ino;
                m.fs.write(file, 0, Bytes::from(vec![i; 9000])).await?;
                m.fs.release(file);
                m.fs.fsync(file).await?;
                m.fs.setattr(file, size).await?;
                m.fs.rename(dir, b"f", ROOT, &[b'f', i + 65], RenameMode::Replace).await?;
                m.fs.unlink(ROOT, &[b'f', i + 64])
                    .await
                    .or_else(|error| if error.errno() == 2 { Ok(()) } else { Err(error) })?;
                m.fs.sync().await?;
            }
            Ok::<_, fs::Error>(())
        };
        // The work hangs once the disk stops responding. The crash ends it.
        let _ = timeout(std::time::Duration::from_millis(150), work).await;
        let dead = m.clerk.session();
        m.clerk.abandon();
        volume.disk.fence(blockstore::Fence(dead.0));
        volume.disk.crash(requests);
        let other = volume.mount().await;
        volume.locks.kill(dead).await.unwrap();
        for name in other.names(ROOT).await {
            let ino = other.find(ROOT, &name).await.unwrap().attributes.ino;
            if name.starts_with('f') {
                let fill = name.as_bytes()[1] - 65;
                let content = other.content(ino).await;
                assert!(
                    content.iter().all(|byte| *byte == fill),
                    "crash after {requests} requests: {name}"
                );
            }
        }
        other.file(ROOT, "after", b"the crash").await;
        other.fs.sync().await.unwrap();
        other.fs.close().await.unwrap();
        volume.check().await;
    }
}

/// The journal is trimmed after a checkpoint, so the checkpointed blocks must be durable by then.
#[virtual_time]
#[test]
async fn trimmed_journal_survives_power_loss() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let ino = m.file(ROOT, "f", &[7; 9000]).await;
    m.fs.fsync(ino).await.unwrap();
    // An unmount trims the journal however short it is.
    m.fs.close().await.unwrap();
    volume.disk.crash_to_flushed();
    let last = volume.mount().await;
    let found = last.find(ROOT, "f").await.expect("the file was synced");
    assert!(last.content(found.attributes.ino).await == [7; 9000]);
}

/// A file's space may be discarded only after its deletion is durable.
#[virtual_time]
#[test]
async fn undone_unlink_keeps_the_data() {
    let volume = Volume::new().await;
    let (m, faulty_disk) = volume.mount_faulty(0, 0).await;
    let ino = m.file(ROOT, "f", &vec![7; 200_000]).await;
    m.fs.fsync(ino).await.unwrap();
    m.fs.unlink(ROOT, b"f").await.unwrap();
    faulty_disk
        .discards_started
        .subscribe()
        .wait_for(|discards_started| *discards_started > 0)
        .await
        .unwrap();
    faulty_disk.discard_permits.add_permits(100);
    volume.world.clock.sleep(std::time::Duration::from_millis(100)).await;
    let dead = m.clerk.session();
    m.clerk.abandon();
    volume.disk.crash_to_flushed();
    let last = volume.mount().await;
    volume.locks.kill(dead).await.unwrap();
    if let Some(found) = last.find(ROOT, "f").await {
        assert!(
            last.content(found.attributes.ino).await == vec![7; 200_000],
            "the file lost its data"
        );
    }
}

#[virtual_time]
#[test]
async fn lost_lease_fails_every_call() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let ino = m.file(ROOT, "f", b"x").await;
    let other = volume.mount().await;
    volume.locks.kill(m.clerk.session()).await.unwrap();
    // The other mount gets the locks only after the first was notified or fenced.
    assert!(other.find(ROOT, "f").await.is_none(), "the file was never synced");
    let mut failed = false;
    for _ in 0..5000 {
        failed = m.fs.getattr(ino).await.is_err();
        if failed {
            break;
        }
        sleep(std::time::Duration::from_millis(1)).await;
    }
    assert!(failed);
    assert_eq!(errno(m.fs.write(ino, 0, Bytes::from_static(b"y")).await), 5);
    assert_eq!(errno(m.fs.fsync(ino).await), 5);
    other.fs.close().await.unwrap();
    volume.check().await;
}

/// What a mount does between another mount's rename of a directory and its own fsync below it.
#[derive(Clone, Copy, PartialEq, Debug)]
enum AfterRename {
    Nothing,
    LookUp,
    SyncDirectory,
    SyncParent,
    /// The other mount renames the file too.
    FileIsRenamed,
}

#[test]
fn fsync_keeps_the_renames_of_ancestors_that_the_mount_has_seen() {
    use AfterRename::{FileIsRenamed, LookUp, Nothing, SyncDirectory, SyncParent};
    for step in [Nothing, LookUp, SyncDirectory, SyncParent, FileIsRenamed] {
        world::testing::simulate(|world| async move {
            let volume = Volume::in_world(world, blockstore::testing::MemoryDisk::new()).await;
            let (a, b) = (volume.mount().await, volume.mount().await);
            let jobs = a.dir(ROOT, "jobs").await;
            let dir = a.dir(jobs, "running").await;
            let ino = a.file(dir, "result", b"one").await;
            b.fs.open(ino, false).await.unwrap();
            b.fs.write(ino, 0, Bytes::from("two")).await.unwrap();
            b.fs.fsync(ino).await.unwrap();

            a.fs.rename(jobs, b"running", jobs, b"done", RenameMode::Replace).await.unwrap();
            match step {
                Nothing => {}
                LookUp => assert!(b.find(jobs, "done").await.is_some()),
                SyncDirectory => b.fs.fsyncdir(dir).await.unwrap(),
                SyncParent => b.fs.fsyncdir(jobs).await.unwrap(),
                FileIsRenamed => {
                    a.fs.rename(dir, b"result", dir, b"final", RenameMode::Replace).await.unwrap();
                }
            }
            b.fs.write(ino, 0, Bytes::from("end")).await.unwrap();
            b.fs.fsync(ino).await.unwrap();
            for mount in [&a, &b] {
                volume.disk.fence(blockstore::Fence(mount.clerk.session().0));
                volume.locks.kill(mount.clerk.session()).await.unwrap();
            }

            let next = volume.mount().await;
            let names = next.names(jobs).await;
            assert!(names == ["done"] || (step == Nothing && names == ["running"]), "{step:?}");
            let name = if step == FileIsRenamed { "final" } else { "result" };
            assert_eq!(next.names(dir).await, [name]);
            assert_eq!(next.content(ino).await, b"end");
        });
    }
}
