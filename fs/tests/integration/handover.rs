//! Lock handovers that race with unfinished work. The tests block the disk at the critical moment,
//! so that the order is deterministic.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use fs::RenameMode;
use lockservice::{Holder, Name, Span};
use world::testing::{timeout, virtual_time};

use crate::common::{ROOT, Volume, close, two};

#[virtual_time]
#[test]
async fn close_while_freeing_does_not_deadlock() {
    let volume = Volume::new().await;
    let creator = volume.mount().await;
    let ino = creator.file(ROOT, "f", &[7; 20_000]).await;
    creator.fs.fsync(ino).await.unwrap();
    let (closer, disk) = volume.mount_faulty(0, 0).await;
    closer.fs.unlink(ROOT, b"f").await.unwrap();
    disk.discards_started
        .subscribe()
        .wait_for(|discards_started| *discards_started > 0)
        .await
        .unwrap();
    // The extent's bitmap belongs to the creator, who requests it back just as the closing mount
    // releases all its locks. The bitmap's lock must be kept until the extent is freed.
    let contender = tokio::spawn(async move {
        let other = creator.file(ROOT, "g", &[8; 20_000]).await;
        creator.fs.fsync(other).await.unwrap();
        creator.fs.unlink(ROOT, b"g").await.unwrap();
        creator
    });
    let fs = Arc::clone(&closer.fs);
    let mut closed = tokio::spawn(async move { fs.close().await });
    let early = timeout(Duration::from_millis(200), &mut closed).await;
    assert!(early.is_err(), "the mount closed with a file half freed");
    disk.discard_permits.add_permits(1000);
    let closed = timeout(Duration::from_secs(5), closed).await;
    closed.expect("close deadlocked").unwrap().unwrap();
    let contender = timeout(Duration::from_secs(5), contender).await;
    let creator = contender.expect("the bitmap's lock was not released").unwrap();
    creator.fs.close().await.unwrap();
    volume.check().await;
}

/// To take an inode segment, a mount releases its shared locks there. That waits for the journal,
/// which waits for the data of a renamed file, which needs a space segment.
#[virtual_time]
#[test]
async fn taking_a_segment_allows_write_back() {
    let volume = Volume::new().await;
    let creator = volume.mount().await;
    let old = creator.file(ROOT, "old", b"").await;
    let read = creator.file(ROOT, "read", b"shared").await;
    creator.fs.close().await.unwrap();

    let mount = volume.mount().await;
    assert_eq!(mount.content(read).await, b"shared");
    mount.fs.write(old, 0, Bytes::from(vec![7; 20_000])).await.unwrap();
    mount.fs.rename(ROOT, b"old", ROOT, b"renamed", RenameMode::Replace).await.unwrap();
    let made = timeout(Duration::from_secs(5), mount.file(ROOT, "new", b"new")).await;
    made.expect("taking the segment deadlocked");
    mount.fs.close().await.unwrap();
    volume.check().await;
}

/// One grant covers many inodes. A pin on one of them does not prove that the mount still holds the
/// lock of its neighbour.
#[virtual_time]
#[test]
async fn pin_does_not_reopen_neighbours_gate() {
    let volume = Volume::new().await;
    let (mount, holder) = volume.mount_delaying().await;
    let other = volume.mount().await;
    let revoked = mount.file(ROOT, "going", b"old").await;
    let kept = mount.file(ROOT, "staying", b"").await;
    let both = Span::new(revoked.lock(), Name(kept.lock().0 + 1)).unwrap();
    let contender = tokio::spawn(async move {
        other.fs.write(revoked, 0, Bytes::from_static(b"new")).await.unwrap();
        other
    });
    holder.revocations.subscribe().wait_for(|revocations| *revocations > 0).await.unwrap();
    // Simulate losing and regaining both locks, so that the mount must ask the clerk again.
    mount.fs.revoke(both, None).await;
    assert_eq!(mount.fs.getattr(kept).await.unwrap().attributes.size, 0);
    let mut late = Box::pin(mount.content(revoked));
    let early = timeout(Duration::from_millis(200), &mut late).await;
    assert!(early.is_err(), "the file was read under a lock that is being revoked");
    holder.permits.add_permits(1000);
    let read = timeout(Duration::from_secs(5), late).await;
    assert_eq!(read.expect("the lock was not reacquired"), b"new");
    close(volume, mount, contender.await.unwrap()).await;
}

/// Each inode has its own lock, but a scan of another mount's files requests them in batches.
#[virtual_time]
#[test]
async fn scan_and_remove_need_few_revocations() {
    const FILES: usize = 1000;
    let (volume, creator, other) = two().await;
    let dir = creator.dir(ROOT, "dir").await;
    let name = |number: usize| format!("file-{number}");
    for number in 0..FILES {
        creator.file(dir, &name(number), name(number).as_bytes()).await;
    }
    for number in 0..FILES {
        let found = other.find(dir, &name(number)).await.unwrap();
        assert_eq!(found.attributes.size, name(number).len() as u64);
    }
    let after_scan = creator.fs.stats().revocations;
    assert!(after_scan < 40, "{after_scan} revocations to stat {FILES} files");
    assert_eq!(
        other.content(other.find(dir, "file-7").await.unwrap().attributes.ino).await,
        b"file-7"
    );

    for number in 0..FILES {
        other.fs.unlink(dir, name(number).as_bytes()).await.unwrap();
    }
    other.fs.rmdir(ROOT, b"dir").await.unwrap();
    let after_removal = creator.fs.stats().revocations - after_scan;
    assert!(after_removal < 60, "{after_removal} revocations to remove {FILES} files");
    assert!(creator.find(ROOT, "dir").await.is_none());
    close(volume, creator, other).await;
}

/// Locks are batched even if the inode numbers in a directory are far apart.
#[virtual_time]
#[test]
async fn scattered_inodes_are_batched_too() {
    const DIRECTORIES: usize = 50;
    const FILES: usize = 60;
    let (volume, creator, other) = two().await;
    let mut dirs = Vec::new();
    for number in 0..DIRECTORIES {
        dirs.push(creator.dir(ROOT, &format!("dir-{number}")).await);
    }
    let name = |number: usize| format!("file-{number}");
    for number in 0..FILES {
        for dir in &dirs {
            creator.file(*dir, &name(number), b"").await;
        }
    }
    let before = other.fs.stats().waits;
    for dir in &dirs {
        for number in 0..FILES {
            assert!(other.find(*dir, &name(number)).await.is_some());
        }
    }
    let waits = other.fs.stats().waits - before;
    let files = (DIRECTORIES * FILES) as u64;
    assert!(waits < files / 4, "{waits} waits to stat {files} files");
    close(volume, creator, other).await;
}

/// A handover waits for two steps: the journal write, then the checkpoint, in which one flush
/// covers the inode and its data. Pages that will be overwritten are not discarded.
#[virtual_time]
#[test]
async fn alternating_appends_need_few_requests() {
    const APPENDS: u64 = 100;
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "log", &[b'a'; 10_000]).await;
    b.fs.append(ino, Bytes::from_static(b"b")).await.unwrap();
    let requests = || {
        let [a, b] = [&a, &b].map(|mount| mount.disk.traffic());
        [a.flushes + b.flushes, a.discards + b.discards, a.writes + b.writes]
    };
    let before = requests();
    for number in 0..APPENDS {
        let mount = if number % 2 == 0 { &a } else { &b };
        mount.fs.append(ino, Bytes::from(vec![b'0' + (number % 10) as u8; 64])).await.unwrap();
    }
    let [flushes, discards, writes] = std::array::from_fn(|kind| requests()[kind] - before[kind]);
    assert!(flushes < APPENDS + APPENDS / 10, "{flushes} flushes for {APPENDS} handovers");
    assert!(discards < APPENDS / 10, "{discards} discards for {APPENDS} handovers");
    assert!(writes < 5 * APPENDS, "{writes} writes for {APPENDS} handovers");

    let content = a.content(ino).await;
    assert_eq!(content.len() as u64, 10_001 + 64 * APPENDS);
    let lines = content[10_001..].chunks(64).enumerate();
    assert!(
        lines.into_iter().all(|(i, line)| line.iter().all(|byte| *byte == b'0' + (i % 10) as u8))
    );
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn listing_does_not_flush_a_large_file() {
    let (volume, a, b) = two().await;
    let dir = a.dir(ROOT, "dir").await;
    a.file(dir, "large", &vec![7; 3 << 20]).await;
    assert_eq!(b.names(ROOT).await, ["dir"]);
    assert!(a.fs.stats().dirty_bytes >= 3 << 20);
    close(volume, a, b).await;
}
