//! Who goes through files or a tree that another mount made waits now and then, not at each of them, and nothing is read
//! twice on the way.

use std::{collections::VecDeque, time::Duration};

use fs::{Config, InodeNo, Kind};

use crate::common::{Mount, ROOT, Volume, close, two};

const DIRECTORIES: u64 = 12;
const FILES: u64 = 10;

/// Directories in directories with some files each.
async fn tree(maker: &Mount) {
    for outer in 0..DIRECTORIES {
        let outer = maker.dir(ROOT, &format!("outer-{outer}")).await;
        for inner in 0..DIRECTORIES {
            let inner = maker.dir(outer, &format!("inner-{inner}")).await;
            for file in 0..FILES {
                maker.file(inner, &format!("file-{file}"), b"some").await;
            }
        }
    }
}

/// A tree whose maker is gone.
async fn left_tree() -> Volume {
    let volume = Volume::new().await;
    let maker = volume.mount().await;
    tree(&maker).await;
    maker.fs.close().await.unwrap();
    volume
}

/// Lists all directories with attributes; how many files had them.
async fn walk(m: &Mount) -> u64 {
    let (mut left, mut files): (VecDeque<InodeNo>, u64) = ([ROOT].into(), 0);
    while let Some(dir) = left.pop_back() {
        for entry in m.fs.readdir(dir, 0, 1000, true).await.unwrap() {
            let named = entry.entry.is_some();
            match entry.kind {
                Kind::Directory if !entry.name.starts_with(b".") => left.push_back(entry.ino),
                Kind::File => files += u64::from(named),
                _ => {}
            }
        }
    }
    files
}

/// Far fewer waits than directories.
fn assert_few(waits: u64) {
    let all = DIRECTORIES * DIRECTORIES;
    assert!(waits < all / 5, "{waits} waits in a tree of {all} directories");
}

#[tokio::test]
async fn who_looks_at_each_name_of_a_tree_does_not_wait_in_each_directory() {
    let volume = left_tree().await;
    let other = volume.mount().await;
    let before = other.fs.numbers().waits;
    for outer in 0..DIRECTORIES {
        let outer = other.find(ROOT, &format!("outer-{outer}")).await.unwrap().attributes.ino;
        for inner in 0..DIRECTORIES {
            let inner = other.find(outer, &format!("inner-{inner}")).await.unwrap().attributes.ino;
            for file in 0..FILES {
                assert!(other.find(inner, &format!("file-{file}")).await.is_some());
            }
        }
    }
    assert_few(other.fs.numbers().waits - before);
    other.fs.close().await.unwrap();
}

#[tokio::test]
async fn inodes_between_those_of_a_listing_come_with_them_unless_another_mount_has_them() {
    let volume = Volume::new().await;
    let maker = volume.mount().await;
    let first = maker.dir(ROOT, "first").await;
    maker.file(first, "between", b"").await;
    let mut busy = Vec::new();
    for number in 0..8 {
        busy.push(maker.file(first, &number.to_string(), b"").await);
    }
    maker.dir(ROOT, "second").await;
    maker.fs.close().await.unwrap();
    let (writer, other) = (volume.mount().await, volume.mount().await);
    for ino in busy {
        writer.fs.write(ino, 0, "some".into()).await.unwrap();
    }
    let revocations = writer.fs.numbers().revocations;
    other.fs.readdir(ROOT, 0, 10, true).await.unwrap();
    assert_eq!(writer.fs.numbers().revocations, revocations);
    let before = other.fs.numbers().waits;
    assert!(other.find(first, "between").await.is_some());
    assert_eq!(other.fs.numbers().waits, before);
}

#[tokio::test]
async fn who_lists_a_tree_does_not_wait_in_each_directory() {
    let volume = left_tree().await;
    let other = volume.mount().await;
    let before = other.fs.numbers().waits;
    let files = walk(&other).await;
    assert_eq!(files, DIRECTORIES * DIRECTORIES * FILES);
    assert_few(other.fs.numbers().waits - before);
    other.fs.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_removes_a_tree_that_another_mount_has_seen_does_not_wait_in_each_directory() {
    let (volume, maker, reader) = two().await;
    tree(&maker).await;
    let seen = walk(&reader).await;
    assert!(seen > DIRECTORIES * DIRECTORIES * FILES / 2, "{seen} files were seen with attributes");
    reader.fs.close().await.unwrap();
    // As `rm -r` does. What it gets back so lies behind the gates of when it was given away.
    walk(&maker).await;
    let before = maker.fs.numbers().waits;
    for outer in 0..DIRECTORIES {
        let above = format!("outer-{outer}");
        let outer = maker.find(ROOT, &above).await.unwrap().attributes.ino;
        for inner in 0..DIRECTORIES {
            let name = format!("inner-{inner}");
            let inner = maker.find(outer, &name).await.unwrap().attributes.ino;
            for file in 0..FILES {
                maker.fs.unlink(inner, format!("file-{file}").as_bytes()).await.unwrap();
            }
            maker.fs.rmdir(outer, name.as_bytes()).await.unwrap();
        }
        maker.fs.rmdir(ROOT, above.as_bytes()).await.unwrap();
    }
    assert_few(maker.fs.numbers().waits - before);
    maker.fs.close().await.unwrap();
    volume.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_being_read_ahead_is_not_read_a_second_time() {
    const SIZE: u64 = 16 << 20;
    const PIECE: u64 = 1 << 20;
    let volume = Volume::new().await;
    let maker = volume.mount().await;
    let ino = maker.file(ROOT, "long", &vec![7; SIZE as usize]).await;
    maker.fs.close().await.unwrap();
    let (reader, disk) = volume.mount_odd(0, 0).await;
    let before = reader.disk.traffic().read_bytes;
    // From now on each read takes a while, so that the reader catches up with what is read ahead of it.
    disk.reads.forget_permits(usize::MAX);
    let slow = tokio::spawn(async move {
        loop {
            disk.reads.add_permits(1);
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    for at in (0..SIZE).step_by(PIECE as usize) {
        let pieces = reader.fs.read(ino, at, PIECE).await.unwrap();
        assert!(pieces.concat().iter().all(|byte| *byte == 7));
    }
    slow.abort();
    let read = reader.disk.traffic().read_bytes - before;
    assert!((SIZE..SIZE + PIECE).contains(&read), "{read} bytes for a file of {SIZE}");
}

#[tokio::test]
async fn a_stream_that_its_reader_keeps_leaves_the_cache_but_for_what_is_not_written_back() {
    const MIB: u64 = 1 << 20;
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let mut content = vec![7; 32 << 20];
    let ino = m.file(ROOT, "long", &content).await;
    m.fs.fsync(ino).await.unwrap();
    m.fs.write(ino, 20 * MIB, vec![8].into()).await.unwrap();
    content[20 << 20] = 8;
    for at in (0..32).map(|mib| mib * MIB) {
        m.fs.read(ino, at, MIB).await.unwrap();
        m.fs.drop_behind(ino, at, MIB);
    }
    assert_eq!(m.fs.numbers().cached_bytes / MIB, 8, "its beginning stays");
    assert!(m.content(ino).await == content);
}

#[tokio::test]
async fn of_a_directory_that_the_cache_cannot_hold_only_a_listing_reads_ahead() {
    let volume = Volume::new().await;
    let maker = volume.mount().await;
    let file = maker.file(ROOT, "f", b"").await;
    for number in 0..4000 {
        maker.fs.link(file, ROOT, format!("{number:0200}").as_bytes()).await.unwrap();
    }
    maker.fs.close().await.unwrap();
    let small = volume.mount_with(Config { cache_bytes: 1 << 20, ..Config::default() }).await;
    assert!(small.names(ROOT).await.len() > 4000);
    let listed = small.disk.traffic();
    assert!(listed.read_bytes > listed.reads * 3 * 4096, "{listed:?}");
    for number in 0..500 {
        assert!(small.find(ROOT, &number.to_string()).await.is_none());
    }
    let now = small.disk.traffic();
    assert!(now.reads > listed.reads + 100);
    assert_eq!(now.read_bytes - listed.read_bytes, (now.reads - listed.reads) * 4096);
}

#[tokio::test]
async fn small_files_are_written_ahead_of_who_looks_at_one_after_the_other_and_a_large_one_is_not()
{
    const MIB: u64 = 1 << 20;
    let (volume, maker, reader) = two().await;
    for number in 0..2000 {
        maker.file(ROOT, &number.to_string(), &[7; 4096]).await;
    }
    maker.file(ROOT, "large", &vec![7; 2 * MIB as usize]).await;
    for number in 0..100 {
        assert!(reader.find(ROOT, &number.to_string()).await.is_some());
    }
    let written = async {
        while maker.fs.numbers().dirty_bytes >= 3 * MIB || maker.fs.numbers().dirty_metadata > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Config::default().data_push_after / 2, written).await.unwrap();
    assert_eq!(maker.fs.numbers().dirty_bytes / MIB, 2);
    close(volume, maker, reader).await;
}
