//! What goes on while the log is slow: a record has a bound, and whoever the log waits for must not wait for the log.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use fs::RenameMode;
use tokio::sync::Semaphore;

use crate::common::{ME, Mount, Odd, ROOT, Volume};

/// Changes that wait for the next record, from which on others wait, too.
const FULL: u64 = 3 << 20;

/// Begins to push everything to a disk that does not answer, lets `work` go on, and then the disk.
async fn beside_a_push(
    volume: &Volume,
    (mount, disk): (&Mount, &Odd),
    work: impl Future<Output = ()>,
) {
    disk.writes.forget_permits(usize::MAX);
    let fs = Arc::clone(&mount.fs);
    let push = tokio::spawn(async move { fs.fsyncdir(ROOT).await });
    tokio::task::yield_now().await;
    work.await;
    disk.writes.add_permits(Semaphore::MAX_PERMITS / 2);
    let soon = volume.world.clock.now() + Duration::from_secs(8);
    volume.world.until(soon, push).await.unwrap().unwrap().unwrap();
}

#[tokio::test]
async fn a_renamed_file_is_written_back_though_the_next_record_is_full() {
    let volume = Volume::new().await;
    let (mount, disk) = volume.mount_odd(0, 0).await;
    let ino = mount.file(ROOT, "old", b"1").await;
    mount.fs.rename(ROOT, b"old", ROOT, b"new", RenameMode::Replace).await.unwrap();
    let others = async {
        let mut number = 0;
        while mount.fs.numbers().dirty_metadata <= FULL {
            number += 1;
            let name = format!("other-{number}");
            mount.fs.create(ROOT, name.as_bytes(), 0o644, ME).await.unwrap();
        }
    };
    beside_a_push(&volume, (&mount, &disk), others).await;
    assert_eq!(mount.content(ino).await, b"1");
    mount.fs.close().await.unwrap();
    volume.check().await;
}

#[tokio::test]
async fn very_many_files_can_be_read_while_a_push_is_slow() {
    let volume = Volume::new().await;
    let (mount, disk) = volume.mount_odd(0, 0).await;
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
    beside_a_push(&volume, (&mount, &disk), readers).await;
    mount.fs.close().await.unwrap();
    volume.check().await;
}

/// A record has an end, and what came to more than that was a panic.
#[tokio::test]
async fn many_small_files_that_are_synced_at_one_time_are_not_all_of_one_record() {
    let volume = Volume::new().await;
    let (mount, disk) = volume.mount_odd(0, 0).await;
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
    beside_a_push(&volume, (&mount, &disk), work).await;
    for sync in syncs {
        sync.await.unwrap().unwrap();
    }
    mount.fs.close().await.unwrap();
    volume.check().await;
}
