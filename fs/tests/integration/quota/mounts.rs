//! Several mounts that draw on one quota.

use futures_util::future::join_all;
use world::testing::virtual_time;

use super::{EDQUOT, append, count, limited, limits, resize, set, touch, usage};
use crate::common::{Mount, Volume, close, errno, two};

#[virtual_time]
#[test]
async fn concurrent_mounts_fill_the_quota_exactly() {
    let volume = Volume::new().await;
    let mounts = [volume.mount().await, volume.mount().await, volume.mount().await];
    let dir = limited(&mounts[0], "q", limits(500_000, 400)).await;
    let mut places = Vec::new();
    for (number, m) in mounts.iter().enumerate() {
        let own = m.dir(dir, &number.to_string()).await;
        places.push((m, own, m.file(own, "log", b"").await));
    }
    let fill = async |(m, own, log): (&Mount, _, _)| {
        // Each mount alone would exceed both limits.
        for round in 0..600 {
            let created = touch(m, own, &round.to_string()).await.map(drop);
            for result in [created, append(m, log, 1000).await.map(drop)] {
                assert!(result.is_ok() || errno(result) == EDQUOT);
            }
            if round % 50 == 0 {
                m.fs.fsync(log).await.unwrap();
            }
            tokio::task::yield_now().await;
        }
    };
    join_all(places.into_iter().map(fill)).await;
    assert_eq!(usage(&mounts[1], dir).await, (500_000, 400));
    assert_eq!(count(&mounts[2], dir).await, (500_000, 400));
    for m in &mounts {
        m.fs.close().await.unwrap();
    }
    volume.check().await;
}

#[virtual_time]
#[test]
async fn unused_grant_is_recalled_and_dirty_data_counts() {
    let (volume, a, b) = two().await;
    let dir = limited(&a, "q", limits(100_000, 10)).await;
    let (of_a, of_b) = (a.file(dir, "a", b"").await, b.file(dir, "b", b"").await);
    append(&a, of_a, 30_000).await.unwrap();
    assert_eq!(errno(append(&b, of_b, 70_001).await), EDQUOT);
    append(&b, of_b, 70_000).await.unwrap();
    assert_eq!(errno(append(&a, of_a, 1).await), EDQUOT);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn space_that_another_mount_frees_is_available_at_once() {
    let (volume, a, b) = two().await;
    let dir = limited(&a, "q", limits(100_000, 10)).await;
    let (big, small) = (a.file(dir, "big", &vec![1; 100_000]).await, a.file(dir, "f", b"").await);
    a.fs.sync().await.unwrap();
    resize(&b, big, 60_000).await.unwrap();
    append(&a, small, 40_000).await.unwrap();
    b.fs.unlink(dir, b"big").await.unwrap();
    append(&a, small, 60_000).await.unwrap();
    assert_eq!(usage(&b, dir).await, (100_000, 2));
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn new_limits_apply_to_a_mount_with_a_grant() {
    let (volume, a, b) = two().await;
    let dir = limited(&a, "q", limits(1 << 30, 1000)).await;
    let ino = b.file(dir, "f", &[1; 500]).await;
    set(&a, dir, limits(100, 3)).await;
    assert_eq!(errno(append(&b, ino, 1).await), EDQUOT);
    // Too many bytes prevent neither a new inode nor a truncation.
    touch(&b, dir, "empty").await.unwrap();
    assert_eq!(errno(touch(&b, dir, "more").await), EDQUOT);
    resize(&b, ino, 400).await.unwrap();
    assert!(a.fs.remove_quota(dir).await.unwrap());
    append(&b, ino, 5000).await.unwrap();
    touch(&b, dir, "more").await.unwrap();
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn uncontended_creates_and_writes_send_no_message() {
    let (volume, a, b) = two().await;
    let dir = limited(&a, "q", limits(1 << 30, 1 << 20)).await;
    let places = [(&a, a.dir(dir, "a").await), (&b, b.dir(dir, "b").await)];
    for name in ["warm-up", "grants are divided"] {
        for (m, own) in places {
            m.file(own, name, b"x").await;
        }
    }
    let messages = || a.fs.stats().lock_messages + b.fs.stats().lock_messages;
    let before = messages();
    for number in 0..300 {
        for (m, own) in places {
            m.file(own, &number.to_string(), &[1; 100]).await;
        }
    }
    // Releases of the warm-up may still be in flight.
    assert!(messages() - before < 5, "{} messages", messages() - before);
    close(volume, a, b).await;
}
