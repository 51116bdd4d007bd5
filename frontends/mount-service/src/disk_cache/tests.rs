//! Tests of the disk cache, in front of a disk in memory.

use std::{
    fs,
    os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _},
    path::PathBuf,
};

use blockstore::{PAGE, testing::MemoryDisk};

use super::*;

const MIB: u64 = 1 << 20;
/// The data crosses the end of a chunk.
const START: u64 = CHUNK - 2 * MIB;

fn content(seed: u64, range: Range<u64>) -> Vec<u8> {
    range.step_by(8).flat_map(|at| (at ^ seed).to_le_bytes()).collect()
}

async fn source(seed: u64, length: u64) -> Arc<dyn VirtualDisk> {
    let disk = MemoryDisk::new().open(Fence(1));
    let data = vec![content(seed, START..START + length).into()];
    disk.write(Offset(START), data, Durability::Now).await.unwrap();
    disk
}

async fn open(directory: &Path) -> Outcome<Option<DiskCache>> {
    let options = [format!("disk_cache={}", directory.display()), "disk_cache_size=16MiB".into()];
    let options = MountOptions::read(&options, false).unwrap();
    DiskCache::open(&World::real(), &options, Path::new("/mount/point")).await
}

/// Reads and checks the data through a new cache, in steps of `step` bytes. Returns the bytes that
/// the source has served.
async fn epoch(directory: &Path, seed: u64, length: u64, step: u64) -> u64 {
    let cache = open(directory).await.unwrap().unwrap();
    let disk = cache.wrap(format!("image-{seed}"), source(seed, length).await).await;
    for at in (START..START + length).step_by(step as usize) {
        let end = (at + step).min(START + length);
        assert!(
            disk.read(Offset(at), end - at).await.unwrap() == content(seed, at..end),
            "at {at}"
        );
    }
    disk.traffic().read_bytes
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = |path: PathBuf| fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    entries(directory.to_owned()).flat_map(entries).flat_map(entries).collect()
}

#[tokio::test]
async fn second_epoch_reads_nothing_whatever_its_requests() {
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(epoch(directory.path(), 1, 4 * MIB, 3 * PAGE).await, 4 * MIB);
    assert_eq!(epoch(directory.path(), 1, 4 * MIB, MIB + 512).await, 0);
}

#[tokio::test]
async fn damaged_and_foreign_blocks_are_read_again() {
    let directory = tempfile::tempdir().unwrap();
    epoch(directory.path(), 1, 4 * MIB, MIB).await;
    let first = files(directory.path());
    for path in &first {
        let file = fs::File::options().write(true).open(path).unwrap();
        file.write_all_at(b"damage", file.metadata().unwrap().len() - 2 * BLOCK).unwrap();
    }
    let read = |seed| epoch(directory.path(), seed, 4 * MIB, MIB);
    assert_eq!(read(1).await, 2 * BLOCK);
    let other = first[0].parent().unwrap().with_file_name("image-2");
    fs::rename(first[0].parent().unwrap(), other).unwrap();
    assert_eq!(read(2).await, 4 * MIB);
    for path in files(directory.path()) {
        fs::File::options().write(true).open(path).unwrap().set_len(100).unwrap();
    }
    assert_eq!([read(2).await, read(2).await], [4 * MIB, 0]);
}

#[tokio::test]
async fn full_cache_keeps_its_blocks_until_another_image_needs_the_room() {
    let directory = tempfile::tempdir().unwrap();
    let used =
        || files(directory.path()).iter().map(|it| it.metadata().unwrap().blocks() * 512).sum();
    epoch(directory.path(), 1, 40 * MIB, MIB).await;
    assert_eq!(epoch(directory.path(), 1, 40 * MIB, MIB).await, 25 * MIB);
    assert!((15 * MIB..=16 * MIB).contains(&used()));
    let cache = open(directory.path()).await.unwrap().unwrap();
    let in_use = cache.wrap("image-1".into(), source(1, MIB).await).await;
    epoch(directory.path(), 2, 4 * MIB, MIB).await;
    assert_eq!(epoch(directory.path(), 2, 4 * MIB, MIB).await, 4 * MIB);
    drop(in_use);
    epoch(directory.path(), 2, 4 * MIB, MIB).await;
    assert_eq!(epoch(directory.path(), 2, 4 * MIB, MIB).await, 0);
}

#[tokio::test]
async fn full_cache_does_not_enlarge_reads() {
    let directory = tempfile::tempdir().unwrap();
    let read_bytes = epoch(directory.path(), 1, 24 * MIB, 4 * PAGE).await;
    assert!(read_bytes < 25 * MIB, "{read_bytes} bytes");
}

#[tokio::test]
async fn only_a_private_directory_outside_the_mount_is_used() {
    let directory = tempfile::tempdir().unwrap();
    epoch(directory.path(), 1, MIB, MIB).await;
    let own = fs::read_dir(directory.path()).unwrap().next().unwrap().unwrap().path();
    assert_eq!(own.metadata().unwrap().mode() & 0o777, 0o700);
    fs::set_permissions(&own, fs::Permissions::from_mode(0o750)).unwrap();
    assert!(open(directory.path()).await.is_err());
    assert!(open(Path::new("/mount/point/cache")).await.is_err());
    assert!(open(Path::new("/dev/null/cache")).await.unwrap().is_none());
}

#[tokio::test]
async fn removed_or_hung_cache_costs_only_speed() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path()).await.unwrap().unwrap();
    let disk = cache.wrap("image".into(), source(1, MIB).await).await;
    fs::remove_dir_all(directory.path()).unwrap();
    let is_right =
        async || disk.read(Offset(START), MIB).await.unwrap() == content(1, START..START + MIB);
    assert!(is_right().await);
    let _hung = cache.calls.permits.acquire_many(MAX_CONCURRENT_CALLS as u32).await;
    assert!(is_right().await && is_right().await);
}
