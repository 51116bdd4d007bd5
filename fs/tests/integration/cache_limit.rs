//! The cap of the cache holds also for what cannot leave it before it is written.

use fs::Config;

use crate::common::{Mount, ROOT, Volume};

const CAP: u64 = 1 << 20;

async fn capped(volume: &Volume) -> Mount {
    volume.mount_with(Config { cache_bytes: CAP, ..Config::default() }).await
}

/// Eviction takes a bounded effort for each operation, so it may be a little behind.
fn assert_kept(mount: &Mount) {
    let cached = mount.fs.numbers().cached_bytes;
    assert!(cached < CAP + CAP / 4, "{cached} bytes are cached");
}

#[tokio::test]
async fn pages_that_are_changed_a_little_each_keep_to_the_cap() {
    let volume = Volume::new().await;
    let maker = volume.mount().await;
    let file = maker.file(ROOT, "f", b"").await;
    for number in 0..8000 {
        maker.fs.link(file, ROOT, format!("{number:0200}").as_bytes()).await.unwrap();
    }
    maker.fs.close().await.unwrap();
    let small = capped(&volume).await;
    for number in 0..2000 {
        small.fs.link(file, ROOT, number.to_string().as_bytes()).await.unwrap();
        assert_kept(&small);
    }
    small.fs.close().await.unwrap();
    volume.check().await;
}

#[tokio::test]
async fn files_of_one_byte_keep_to_the_cap() {
    let volume = Volume::new().await;
    let small = capped(&volume).await;
    for number in 0..5000 {
        small.file(ROOT, &number.to_string(), b"x").await;
        assert_kept(&small);
    }
    small.fs.close().await.unwrap();
    volume.check().await;
}
