//! Work during a slow journal commit: a record has a size limit, and work that the commit waits for
//! must not wait for the commit.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use fs::RenameMode;
use tokio::sync::Semaphore;
use world::testing::virtual_time;

use crate::common::{FaultyDisk, ME, Mount, ROOT, Volume};

/// The amount of uncommitted metadata at which further changes block.
const RECORD_FULL_BYTES: u64 = 3 << 20;

/// Starts a journal commit on a blocked disk, runs `work`, then unblocks the disk.
async fn during_blocked_commit(
    volume: &Volume,
    (mount, disk): (&Mount, &FaultyDisk),
    work: impl Future<Output = ()>,
) {
    disk.writes.forget_permits(usize::MAX);
    let fs = Arc::clone(&mount.fs);
    let commit = tokio::spawn(async move { fs.fsyncdir(ROOT).await });
    tokio::task::yield_now().await;
    work.await;
    disk.writes.add_permits(Semaphore::MAX_PERMITS / 2);
    let deadline = volume.world.clock.now() + Duration::from_secs(8);
    volume.world.until(deadline, commit).await.unwrap().unwrap().unwrap();
}

#[virtual_time]
#[test]
async fn rename_write_back_ignores_full_record() {
    let volume = Volume::new().await;
    let (mount, disk) = volume.mount_faulty(0, 0).await;
    let ino = mount.file(ROOT, "old", b"1").await;
    mount.fs.rename(ROOT, b"old", ROOT, b"new", RenameMode::Replace).await.unwrap();
    let others = async {
        let mut number = 0;
        while mount.fs.stats().dirty_metadata <= RECORD_FULL_BYTES {
            number += 1;
            let name = format!("other-{number}");
            mount.fs.create(ROOT, name.as_bytes(), 0o644, ME).await.unwrap();
        }
    };
    during_blocked_commit(&volume, (&mount, &disk), others).await;
    assert_eq!(mount.content(ino).await, b"1");
    mount.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn reads_proceed_during_a_slow_commit() {
    let volume = Volume::new().await;
    let (mount, disk) = volume.mount_faulty(0, 0).await;
    let mut files = Vec::new();
    for number in 0..8000 {
        files.push(mount.file(ROOT, &number.to_string(), b"0123456789").await);
    }
    mount.fs.sync().await.unwrap();
    mount.dir(ROOT, "new").await;
    let readers = async {
        for ino in files {
            mount.content(ino).await;
        }
    };
    during_blocked_commit(&volume, (&mount, &disk), readers).await;
    mount.fs.close().await.unwrap();
    volume.check().await;
}

/// Together, the inline data of the files would exceed the maximum record size.
#[virtual_time]
#[test]
async fn concurrent_fsyncs_span_several_records() {
    let volume = Volume::new().await;
    let (mount, disk) = volume.mount_faulty(0, 0).await;
    let mut files = Vec::new();
    for number in 0..400 {
        files.push(mount.file(ROOT, &number.to_string(), b"").await);
    }
    let mut syncs = Vec::new();
    let work = async {
        for ino in &files {
            mount.fs.write(*ino, 0, Bytes::from(vec![7; 16 << 10])).await.unwrap();
        }
        for ino in files {
            let fs = Arc::clone(&mount.fs);
            syncs.push(tokio::spawn(async move { fs.fsync(ino).await }));
            tokio::task::yield_now().await;
        }
    };
    during_blocked_commit(&volume, (&mount, &disk), work).await;
    for sync in syncs {
        sync.await.unwrap().unwrap();
    }
    mount.fs.close().await.unwrap();
    volume.check().await;
}
