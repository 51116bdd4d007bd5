//! Prefetching: a scan of another mount's files waits only occasionally instead of once per file,
//! and reads nothing twice.

use std::{collections::VecDeque, time::Duration};

use blockstore::testing::MemoryDisk;
use fs::{Config, InodeNo, Kind};
use lockservice::Locks as _;
use world::{
    World,
    testing::simulate,
    testing::{seeded, sleep, test_world, timeout, virtual_time},
};

use crate::common::{Mount, ROOT, Rng, Volume, close, two};

const DIRECTORIES: u64 = 12;
const FILES: u64 = 10;

/// Creates two levels of directories, with a few files in each leaf.
async fn create_tree(creator: &Mount) {
    for outer in 0..DIRECTORIES {
        let outer = creator.dir(ROOT, &format!("outer-{outer}")).await;
        for inner in 0..DIRECTORIES {
            let inner = creator.dir(outer, &format!("inner-{inner}")).await;
            for file in 0..FILES {
                creator.file(inner, &format!("file-{file}"), b"some").await;
            }
        }
    }
}

/// A volume with a tree whose creator has unmounted.
async fn unmounted_tree() -> Volume {
    let volume = Volume::in_world(seeded(test_world(), 1), MemoryDisk::new()).await;
    let creator = volume.mount().await;
    create_tree(&creator).await;
    creator.fs.close().await.unwrap();
    volume
}

/// Lists all directories with attributes. Returns the number of files that came with attributes.
async fn walk(m: &Mount) -> u64 {
    let (mut pending, mut files): (VecDeque<InodeNo>, u64) = ([ROOT].into(), 0);
    while let Some(dir) = pending.pop_back() {
        for entry in m.fs.readdir(dir, 0, 1000, true).await.unwrap() {
            let has_attributes = entry.entry.is_some();
            match entry.kind {
                Kind::Directory if !entry.name.starts_with(b".") => pending.push_back(entry.ino),
                Kind::File => files += u64::from(has_attributes),
                _ => {}
            }
        }
    }
    files
}

/// Asserts that there were far fewer waits than directories.
fn assert_few_waits(waits: u64) {
    let all = DIRECTORIES * DIRECTORIES;
    assert!(waits < all / 5, "{waits} waits in a tree of {all} directories");
}

#[virtual_time]
#[test]
async fn lookup_scan_rarely_waits() {
    let volume = unmounted_tree().await;
    let other = volume.mount().await;
    let before = other.fs.stats().waits;
    for outer in 0..DIRECTORIES {
        let outer = other.find(ROOT, &format!("outer-{outer}")).await.unwrap().attributes.ino;
        for inner in 0..DIRECTORIES {
            let inner = other.find(outer, &format!("inner-{inner}")).await.unwrap().attributes.ino;
            for file in 0..FILES {
                assert!(other.find(inner, &format!("file-{file}")).await.is_some());
            }
        }
    }
    assert_few_waits(other.fs.stats().waits - before);
    other.fs.close().await.unwrap();
}

#[virtual_time]
#[test]
async fn listing_prefetches_unlocked_neighbours() {
    let volume = Volume::new().await;
    let creator = volume.mount().await;
    let first = creator.dir(ROOT, "first").await;
    creator.file(first, "between", b"").await;
    let mut busy = Vec::new();
    for number in 0..8 {
        busy.push(creator.file(first, &number.to_string(), b"").await);
    }
    creator.dir(ROOT, "second").await;
    creator.fs.close().await.unwrap();
    let (writer, other) = (volume.mount().await, volume.mount().await);
    for ino in busy {
        writer.fs.write(ino, 0, "some".into()).await.unwrap();
    }
    let revocations = writer.fs.stats().revocations;
    other.fs.readdir(ROOT, 0, 10, true).await.unwrap();
    assert_eq!(writer.fs.stats().revocations, revocations);
    let before = other.fs.stats().waits;
    assert!(other.find(first, "between").await.is_some());
    assert_eq!(other.fs.stats().waits, before);
}

#[virtual_time]
#[test]
async fn listing_scan_rarely_waits() {
    let volume = unmounted_tree().await;
    let other = volume.mount().await;
    let before = other.fs.stats().waits;
    let files = walk(&other).await;
    assert_eq!(files, DIRECTORIES * DIRECTORIES * FILES);
    assert_few_waits(other.fs.stats().waits - before);
    other.fs.close().await.unwrap();
}

#[virtual_time]
#[test]
async fn removing_a_shared_tree_rarely_waits() {
    let (volume, creator, reader) = two().await;
    create_tree(&creator).await;
    let seen = walk(&reader).await;
    assert!(seen > DIRECTORIES * DIRECTORIES * FILES / 2, "{seen} files were seen with attributes");
    reader.fs.close().await.unwrap();
    // List first, as `rm -r` does. The locks that this reacquires are still covered by the gates of
    // their earlier revocation.
    walk(&creator).await;
    let before = creator.fs.stats().waits;
    for outer in 0..DIRECTORIES {
        let outer_name = format!("outer-{outer}");
        let outer = creator.find(ROOT, &outer_name).await.unwrap().attributes.ino;
        for inner in 0..DIRECTORIES {
            let name = format!("inner-{inner}");
            let inner = creator.find(outer, &name).await.unwrap().attributes.ino;
            for file in 0..FILES {
                creator.fs.unlink(inner, format!("file-{file}").as_bytes()).await.unwrap();
            }
            creator.fs.rmdir(outer, name.as_bytes()).await.unwrap();
        }
        creator.fs.rmdir(ROOT, outer_name.as_bytes()).await.unwrap();
    }
    assert_few_waits(creator.fs.stats().waits - before);
    creator.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn read_ahead_is_not_read_twice() {
    const SIZE: u64 = 16 << 20;
    const READ_BYTES: u64 = 1 << 20;
    let volume = Volume::new().await;
    let creator = volume.mount().await;
    let ino = creator.file(ROOT, "long", &vec![7; SIZE as usize]).await;
    creator.fs.close().await.unwrap();
    let (reader, disk) = volume.mount_faulty(0, 0).await;
    let before = reader.disk.traffic().read_bytes;
    // Slow down each read, so that the reader catches up with the read-ahead.
    disk.reads.forget_permits(usize::MAX);
    let slow = tokio::spawn(async move {
        loop {
            disk.reads.add_permits(1);
            sleep(Duration::from_millis(2)).await;
        }
    });
    for at in (0..SIZE).step_by(READ_BYTES as usize) {
        let buffers = reader.fs.read(ino, at, READ_BYTES).await.unwrap();
        assert!(buffers.concat().iter().all(|byte| *byte == 7));
    }
    slow.abort();
    let read = reader.disk.traffic().read_bytes - before;
    assert!((SIZE..SIZE + READ_BYTES).contains(&read), "{read} bytes for a file of {SIZE}");
}

#[virtual_time]
#[test]
async fn drop_behind_keeps_dirty_pages() {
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
    assert_eq!(m.fs.stats().cached_bytes / MIB, 8, "the start of the file stays cached");
    assert!(m.content(ino).await == content);
}

#[virtual_time]
#[test]
async fn huge_directory_prefetches_only_listings() {
    let volume = Volume::new().await;
    let creator = volume.mount().await;
    let file = creator.file(ROOT, "f", b"").await;
    for number in 0..4000 {
        creator.fs.link(file, ROOT, format!("{number:0200}").as_bytes()).await.unwrap();
    }
    creator.fs.close().await.unwrap();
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

#[virtual_time]
#[test]
async fn scan_triggers_small_file_write_back() {
    const MIB: u64 = 1 << 20;
    let (volume, creator, reader) = crate::common::two_without_loans().await;
    for number in 0..2000 {
        creator.file(ROOT, &number.to_string(), &[7; 4096]).await;
    }
    creator.file(ROOT, "large", &vec![7; 2 * MIB as usize]).await;
    for number in 0..100 {
        assert!(reader.find(ROOT, &number.to_string()).await.is_some());
    }
    let written = async {
        while creator.fs.stats().dirty_bytes >= 3 * MIB || creator.fs.stats().dirty_metadata > 0 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Config::default().data_push_after / 2, written).await.unwrap();
    assert_eq!(creator.fs.stats().dirty_bytes / MIB, 2);
    close(volume, creator, reader).await;
}

#[virtual_time]
#[test]
async fn cold_walk_locks_and_reads_by_region() {
    let volume = unmounted_tree().await;
    let other = volume.mount().await;
    let (messages, reads) = (other.clerk.messages(), other.disk.traffic().reads);
    walk(&other).await;
    let (messages, reads) = (other.clerk.messages() - messages, other.disk.traffic().reads - reads);
    assert!(messages <= 9 && reads <= 50, "{messages} lock messages, {reads} reads");
    other.fs.close().await.unwrap();
}

const SMALL_FILE: usize = 16 << 10;

fn content_of(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(SMALL_FILE / 8)
}

/// A volume with `count` small files, and a new mount that has looked them up.
async fn data_set(world: &World, count: u64, cache_bytes: u64) -> (Volume, Mount, Vec<InodeNo>) {
    let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
    let (creator, mut files) = (volume.mount().await, Vec::new());
    for number in 0..count {
        files.push(creator.file(ROOT, &number.to_string(), &content_of(number)).await);
    }
    creator.fs.close().await.unwrap();
    let reader = volume.mount_with(Config { cache_bytes, ..Config::default() }).await;
    reader.fs.readdir(ROOT, 0, count as usize + 2, true).await.unwrap();
    (volume, reader, files)
}

/// Reads the first `count` files of a random order. Returns the reads and the bytes that this took.
async fn shuffled_epoch(
    world: &World,
    reader: &Mount,
    files: &[InodeNo],
    count: usize,
) -> [u64; 2] {
    let (before, mut rng) = (reader.disk.traffic(), Rng::new(1));
    let mut order: Vec<u64> = (0..files.len() as u64).collect();
    order.sort_by_cached_key(|_| rng.below(u64::MAX));
    for number in order.into_iter().take(count) {
        assert!(reader.content(files[number as usize]).await == content_of(number));
        world.clock.sleep(Duration::from_micros(200)).await;
    }
    let after = reader.disk.traffic();
    [after.reads - before.reads, after.read_bytes - before.read_bytes]
}

#[test]
fn shuffled_small_files_share_reads() {
    for (count, most_reads) in [(100, 400), (2000, 600)] {
        simulate(|world| async move {
            let (_volume, reader, files) = data_set(&world, 2000, 512 << 20).await;
            let [reads, bytes] = shuffled_epoch(&world, &reader, &files, count).await;
            assert!(reads < most_reads, "{reads} reads for {count} files");
            assert!(bytes < 2 * 2000 * SMALL_FILE as u64, "{bytes} bytes for {count} files");
        });
    }
}

#[test]
fn prefetching_stops_for_a_data_set_beyond_the_cache() {
    simulate(|world| async move {
        const SET_BYTES: u64 = 4000 * SMALL_FILE as u64;
        let (_volume, reader, files) = data_set(&world, 4000, SET_BYTES / 4).await;
        let [_, bytes] = shuffled_epoch(&world, &reader, &files, files.len()).await;
        assert!(bytes < 2 * SET_BYTES, "{bytes} bytes for a set of {SET_BYTES}");
    });
}

#[test]
fn neighbour_that_changes_during_a_prefetch_is_not_cached() {
    simulate(|world| async move {
        let (volume, first, files) = data_set(&world, 64, 512 << 20).await;
        let (reader, disk) = volume.mount_faulty(0, 0).await;
        reader.fs.readdir(ROOT, 0, 100, true).await.unwrap();
        // These files are in one group for prefetching.
        let start = files.iter().position(|ino| ino.0 % 8 == 0).unwrap();
        let files = &files[start..];
        reader.content(files[0]).await;
        let replies = disk.read_replies.lock().await;
        let change = async {
            world.clock.sleep(Duration::from_millis(10)).await;
            first.fs.write(files[2], 0, content_of(99).into()).await.unwrap();
            first.fs.close().await.unwrap();
            // Has the lock and the inode again before the prefetch ends.
            drop(replies);
            reader.fs.getattr(files[2]).await.unwrap();
        };
        tokio::join!(reader.content(files[1]), change);
        let reads = reader.disk.traffic().reads;
        assert!(reader.content(files[3]).await == content_of(start as u64 + 3));
        assert_eq!(reader.disk.traffic().reads, reads, "the neighbours were prefetched");
        assert!(reader.content(files[2]).await == content_of(99));
    });
}

/// Reads the MiB of a file of 64 MiB in `order`, as the kernel does. Each must be fetched once.
fn read_in_order(order: Vec<u64>, most_waits: u64) {
    const MIB: u64 = 1 << 20;
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let creator = volume.mount().await;
        let ino = creator.file(ROOT, "large", &vec![7; 64 << 20]).await;
        creator.fs.close().await.unwrap();
        let reader = volume.mount().await;
        reader.fs.getattr(ino).await.unwrap();
        let (waits, bytes) = (reader.fs.stats().waits, reader.disk.traffic().read_bytes);
        for mib in order {
            reader.fs.read(ino, mib * MIB, MIB).await.unwrap();
            reader.fs.drop_behind(ino, mib * MIB, MIB);
            world.clock.sleep(Duration::from_millis(1)).await;
        }
        let waits = reader.fs.stats().waits - waits;
        let mib = (reader.disk.traffic().read_bytes - bytes) / MIB;
        assert!(waits <= most_waits && mib == 64, "{waits} waits, {mib} MiB");
    });
}

#[test]
fn each_stream_in_a_file_gets_read_ahead() {
    read_in_order((0..64).map(|step| step % 4 * 16 + step / 4).collect(), 8);
}

#[test]
fn parts_in_any_order_are_read_once() {
    let parts = [5, 4, 7, 1, 6, 3, 0, 2].into_iter();
    read_in_order(parts.flat_map(|part| 8 * part..8 * part + 8).collect(), 10);
}
