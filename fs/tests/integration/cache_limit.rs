//! The cache size limit also holds for dirty entries, which cannot be evicted until they are
//! written.

use fs::{Config, InodeNo};
use futures_util::FutureExt as _;
use world::testing::virtual_time;

use crate::common::{ME, Mount, ROOT, Volume};

const CACHE_LIMIT: u64 = 1 << 20;

async fn mount_with_limit(volume: &Volume) -> Mount {
    volume.mount_with(Config { cache_bytes: CACHE_LIMIT, ..Config::default() }).await
}

/// Each operation does a bounded amount of eviction, so the cache may exceed its limit slightly.
fn assert_within_limit(mount: &Mount) {
    let cached = mount.fs.stats().cached_bytes;
    assert!(cached < CACHE_LIMIT + CACHE_LIMIT / 4, "{cached} bytes are cached");
}

#[virtual_time]
#[test]
async fn dirty_metadata_stays_within_limit() {
    let volume = Volume::new().await;
    let creator = volume.mount().await;
    let file = creator.file(ROOT, "f", b"").await;
    for number in 0..8000 {
        creator.fs.link(file, ROOT, format!("{number:0200}").as_bytes()).await.unwrap();
    }
    creator.fs.close().await.unwrap();
    let small = mount_with_limit(&volume).await;
    for number in 0..2000 {
        small.fs.link(file, ROOT, number.to_string().as_bytes()).await.unwrap();
        assert_within_limit(&small);
    }
    small.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn tiny_files_stay_within_limit() {
    let volume = Volume::new().await;
    let small = mount_with_limit(&volume).await;
    for number in 0..5000 {
        small.file(ROOT, &number.to_string(), b"x").await;
        assert_within_limit(&small);
    }
    small.fs.close().await.unwrap();
    volume.check().await;
}

/// Creates more files than fit the cache as entries, and writes everything to the disk.
async fn create_empty_files(volume: &Volume) -> Vec<InodeNo> {
    let creator = volume.mount().await;
    let mut files = Vec::new();
    for number in 0..1500 {
        files.push(creator.file(ROOT, &number.to_string(), b"").await);
    }
    creator.fs.close().await.unwrap();
    files
}

async fn total_size(mount: &Mount, files: &[InodeNo]) -> u64 {
    let mut total = 0;
    for number in 0..files.len() {
        total += mount.find(ROOT, &number.to_string()).await.unwrap().attributes.size;
    }
    total
}

#[virtual_time]
#[test]
async fn packed_inodes_need_no_read_and_follow_revocations() {
    let volume = Volume::new().await;
    let files = create_empty_files(&volume).await;
    let small = mount_with_limit(&volume).await;
    // The prefetches of the first walk overfill the cache, which evicts pages of the directory.
    for _ in 0..2 {
        assert_eq!(total_size(&small, &files).await, 0);
    }
    let before = small.disk.traffic().read_bytes;
    assert_eq!(total_size(&small, &files).await, 0);
    let read = small.disk.traffic().read_bytes - before;
    assert!(read < 128 << 10, "the last walk read {read} bytes");
    assert_within_limit(&small);

    let writer = volume.mount().await;
    for ino in files.iter().step_by(100) {
        writer.fs.write(*ino, 0, vec![1].into()).await.unwrap();
    }
    writer.fs.close().await.unwrap();
    assert_eq!(total_size(&small, &files).await, 15);
}

#[virtual_time]
#[test]
async fn frontend_memory_counts_against_the_limit() {
    let volume = Volume::new().await;
    let small = mount_with_limit(&volume).await;
    small.fs.set_frontend_memory(CACHE_LIMIT / 2);
    for number in 0..40 {
        small.file(ROOT, &number.to_string(), &[7; 32 << 10]).await;
        assert_within_limit(&small);
    }
    small.fs.set_frontend_memory(0);
    assert!(small.fs.stats().cached_bytes < CACHE_LIMIT / 4 * 3);
}

#[virtual_time]
#[test]
async fn small_file_does_not_wait_behind_a_large_write() {
    const MIB: usize = 1 << 20;
    let volume = Volume::new().await;
    let (mount, disk) = volume.mount_faulty(0, 0).await;
    let large = mount.file(ROOT, "large", b"").await;
    mount.fs.sync().await.unwrap();
    let flushes = disk.flush_replies.lock().await;
    let append = |ino, length| mount.fs.append(ino, vec![1; length].into()).now_or_never();
    let written = (0..1000).take_while(|_| append(large, MIB).is_some()).count();
    assert!(written < 200, "{written} MiB");
    while append(large, 4096).is_some() {}
    let mut saved = 0;
    while saved < 1000 {
        let file = mount.fs.create(ROOT, saved.to_string().as_bytes(), 0o644, ME).await.unwrap();
        if append(file.attributes.ino, 20_000).is_none() {
            break;
        }
        saved += 1;
    }
    assert!((50..200).contains(&saved), "{saved} small files have passed the limit");
    drop(flushes);
}

#[virtual_time]
#[test]
async fn written_data_stays_cached_unless_it_is_a_fast_stream() {
    const MIB: usize = 1 << 20;
    for (steps, step_mib, is_kept) in [(2, 3, true), (12, 1, true), (4, 3, false)] {
        let volume = Volume::new().await;
        let config = Config { cache_bytes: 32 * MIB as u64, ..Config::default() };
        let (mount, _disk) = volume.mount_faulty_with(config).await;
        let ino = mount.file(ROOT, "f", b"").await;
        let step = vec![7; step_mib * MIB + 100];
        for _ in 0..steps {
            mount.fs.append(ino, step.clone().into()).await.unwrap();
            mount.fs.fsync(ino).await.unwrap();
        }
        let reads = mount.disk.traffic().reads;
        mount.fs.append(ino, vec![7].into()).await.unwrap();
        assert_eq!(mount.disk.traffic().reads, reads, "the last page was dropped");
        assert!(mount.content(ino).await == vec![7; steps * step.len() + 1]);
        assert_eq!(mount.disk.traffic().reads == reads, is_kept, "{steps} steps of {step_mib} MiB");
    }
}
