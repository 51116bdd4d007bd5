//! Hand-overs at an awkward moment: a lock goes while something under it is half done. Each test
//! holds the disk at that moment, so that the order is always the same.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use fs::RenameMode;
use lockservice::{Holder, Name, Span};

use crate::common::{ROOT, Volume, close, two};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mount_that_closes_while_it_frees_a_file_of_another_does_not_wait_for_a_deadline() {
    let volume = Volume::new().await;
    let maker = volume.mount().await;
    let ino = maker.file(ROOT, "f", &[7; 20_000]).await;
    maker.fs.fsync(ino).await.unwrap();
    let (closer, held) = volume.mount_odd(0, 0).await;
    closer.fs.unlink(ROOT, b"f").await.unwrap();
    held.begun.subscribe().wait_for(|begun| *begun > 0).await.unwrap();
    // The bitmap that says that the run is in use is the maker's, who wants it back now, when all of the closer's locks
    // are about to go: it stays until the run is freed.
    let wanted = tokio::spawn(async move {
        let other = maker.file(ROOT, "g", &[8; 20_000]).await;
        maker.fs.fsync(other).await.unwrap();
        maker.fs.unlink(ROOT, b"g").await.unwrap();
        maker
    });
    let fs = Arc::clone(&closer.fs);
    let mut closed = tokio::spawn(async move { fs.close().await });
    let early = tokio::time::timeout(Duration::from_millis(200), &mut closed).await;
    assert!(early.is_err(), "it closed with a file half freed");
    held.go.add_permits(1000);
    let closed = tokio::time::timeout(Duration::from_secs(5), closed).await;
    closed.expect("closing waits for itself").unwrap().unwrap();
    let wanted = tokio::time::timeout(Duration::from_secs(5), wanted).await;
    let maker = wanted.expect("the bitmap does not come back").unwrap();
    maker.fs.close().await.unwrap();
    volume.check().await;
}

/// Found by the model (two mounts, seed 367). To take a segment of inodes, a mount gives up what it shares there; that
/// waits for the log, the log for the data of a file that was renamed, and that for a segment of runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_takes_a_segment_of_inodes_can_write_back_meanwhile_what_was_renamed() {
    let volume = Volume::new().await;
    let maker = volume.mount().await;
    let old = maker.file(ROOT, "old", b"").await;
    let read = maker.file(ROOT, "read", b"shared").await;
    maker.fs.close().await.unwrap();

    let mount = volume.mount().await;
    assert_eq!(mount.content(read).await, b"shared");
    mount.fs.write(old, 0, Bytes::from(vec![7; 20_000])).await.unwrap();
    mount.fs.rename(ROOT, b"old", ROOT, b"renamed", RenameMode::Replace).await.unwrap();
    let made = tokio::time::timeout(Duration::from_secs(5), mount.file(ROOT, "new", b"new")).await;
    made.expect("the segment waits for itself");
    mount.fs.close().await.unwrap();
    volume.check().await;
}

/// Found by `sim fs`, seed 461: two mounts changed one directory. Many inodes are held by one grant; whoever is given a pin
/// for one of them may not take from it that he still has its neighbour.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pin_does_not_open_the_gate_of_a_neighbour_whose_lock_is_going() {
    let volume = Volume::new().await;
    let (mount, holder) = volume.mount_lingering().await;
    let other = volume.mount().await;
    let going = mount.file(ROOT, "going", b"old").await;
    let staying = mount.file(ROOT, "staying", b"").await;
    let both = Span::new(going.lock(), Name(staying.lock().0 + 1)).unwrap();
    let wanted = tokio::spawn(async move {
        other.fs.write(going, 0, Bytes::from_static(b"new")).await.unwrap();
        other
    });
    holder.given_up.subscribe().wait_for(|given_up| *given_up > 0).await.unwrap();
    // As if all had gone and come back, so that the clerk must be asked for what is cached no more.
    mount.fs.revoke(both, None).await;
    assert_eq!(mount.fs.getattr(staying).await.unwrap().attributes.size, 0);
    let mut late = Box::pin(mount.content(going));
    let early = tokio::time::timeout(Duration::from_millis(200), &mut late).await;
    assert!(early.is_err(), "it was read under a lock that is on its way out");
    holder.go.add_permits(1000);
    let read = tokio::time::timeout(Duration::from_secs(5), late).await;
    assert_eq!(read.expect("the lock does not come back"), b"new");
    close(volume, mount, wanted.await.unwrap()).await;
}

/// Each inode has a lock of its own, but whoever goes through what another mount made does not ask for one at a time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tree_of_another_mount_is_looked_through_and_removed_with_few_hand_overs() {
    const FILES: usize = 1000;
    let (volume, maker, other) = two().await;
    let dir = maker.dir(ROOT, "dir").await;
    let name = |number: usize| format!("file-{number}");
    for number in 0..FILES {
        maker.file(dir, &name(number), name(number).as_bytes()).await;
    }
    for number in 0..FILES {
        let found = other.find(dir, &name(number)).await.unwrap();
        assert_eq!(found.attributes.size, name(number).len() as u64);
    }
    let looked = maker.fs.numbers().revocations;
    assert!(looked < 40, "{looked} revocations for a look at {FILES} files");
    assert_eq!(
        other.content(other.find(dir, "file-7").await.unwrap().attributes.ino).await,
        b"file-7"
    );

    for number in 0..FILES {
        other.fs.unlink(dir, name(number).as_bytes()).await.unwrap();
    }
    other.fs.rmdir(ROOT, b"dir").await.unwrap();
    let removed = maker.fs.numbers().revocations - looked;
    assert!(removed < 60, "{removed} revocations to remove {FILES} files");
    assert!(maker.find(ROOT, "dir").await.is_none());
    close(volume, maker, other).await;
}

/// As above, where what lies in one directory has numbers far from each other: they are asked for together all the same.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_that_were_made_in_many_directories_in_turn_are_taken_together_too() {
    const DIRECTORIES: usize = 50;
    const FILES: usize = 60;
    let (volume, maker, other) = two().await;
    let mut dirs = Vec::new();
    for number in 0..DIRECTORIES {
        dirs.push(maker.dir(ROOT, &format!("dir-{number}")).await);
    }
    let name = |number: usize| format!("file-{number}");
    for number in 0..FILES {
        for dir in &dirs {
            maker.file(*dir, &name(number), b"").await;
        }
    }
    let before = other.fs.numbers().waits;
    for dir in &dirs {
        for number in 0..FILES {
            assert!(other.find(*dir, &name(number)).await.is_some());
        }
    }
    let waits = other.fs.numbers().waits - before;
    let files = (DIRECTORIES * FILES) as u64;
    assert!(waits < files / 4, "{waits} waits for a look at {files} files");
    close(volume, maker, other).await;
}

/// A hand-over waits for its writes one after the other: of the log, and in place, where one flush covers inode and data.
/// Nothing is discarded that is written over anyway.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_to_which_two_mounts_append_in_turn_is_handed_over_with_few_requests() {
    const APPENDS: u64 = 100;
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "log", &[b'a'; 10_000]).await;
    b.fs.append(ino, Bytes::from_static(b"b")).await.unwrap();
    let spent = || {
        let [a, b] = [&a, &b].map(|mount| mount.disk.traffic());
        [a.flushes + b.flushes, a.discards + b.discards, a.writes + b.writes]
    };
    let before = spent();
    for number in 0..APPENDS {
        let mount = if number % 2 == 0 { &a } else { &b };
        mount.fs.append(ino, Bytes::from(vec![b'0' + (number % 10) as u8; 64])).await.unwrap();
    }
    let [flushes, discards, writes] = std::array::from_fn(|kind| spent()[kind] - before[kind]);
    assert!(flushes < APPENDS + APPENDS / 10, "{flushes} flushes for {APPENDS} hand-overs");
    assert!(discards < APPENDS / 10, "{discards} discards for {APPENDS} hand-overs");
    assert!(writes < 5 * APPENDS, "{writes} writes for {APPENDS} hand-overs");

    let content = a.content(ino).await;
    assert_eq!(content.len() as u64, 10_001 + 64 * APPENDS);
    let lines = content[10_001..].chunks(64).enumerate();
    assert!(
        lines.into_iter().all(|(i, line)| line.iter().all(|byte| *byte == b'0' + (i % 10) as u8))
    );
    close(volume, a, b).await;
}

#[tokio::test]
async fn who_lists_a_directory_does_not_wait_for_a_large_file_that_is_being_written_elsewhere() {
    let (volume, a, b) = two().await;
    let dir = a.dir(ROOT, "dir").await;
    a.file(dir, "large", &vec![7; 4 << 20]).await;
    assert_eq!(b.names(ROOT).await, ["dir"]);
    assert!(a.fs.numbers().dirty_bytes >= 4 << 20);
    close(volume, a, b).await;
}
