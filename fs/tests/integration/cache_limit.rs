//! The cache size limit also holds for dirty entries, which cannot be evicted until they are
//! written.

use fs::Config;

use crate::common::{Mount, ROOT, Volume};

const CACHE_LIMIT: u64 = 1 << 20;

async fn mount_with_limit(volume: &Volume) -> Mount {
    volume.mount_with(Config { cache_bytes: CACHE_LIMIT, ..Config::default() }).await
}

/// Each operation does a bounded amount of eviction, so the cache may exceed its limit slightly.
fn assert_within_limit(mount: &Mount) {
    let cached = mount.fs.stats().cached_bytes;
    assert!(cached < CACHE_LIMIT + CACHE_LIMIT / 4, "{cached} bytes are cached");
}

#[tokio::test]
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

#[tokio::test]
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
