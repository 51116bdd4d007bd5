//! Crashes, lost sessions and full disks.

use blockstore::{Fence, testing::MemoryDisk};
use lockservice::{Holder as _, Locks as _};
use world::testing::virtual_time;

use super::{Gateway, MIB, Volume, pattern, start};
use crate::error::Error;

/// Ends the gateway's session as the expiry of its lease does.
fn expire(volume: &Volume, s3: &Gateway) {
    s3.clerk.abandon();
    volume.disk.fence(Fence(s3.clerk.session().0));
    s3.objects.fs().expired();
}

#[virtual_time]
#[test]
async fn acknowledged_changes_survive_a_power_loss() {
    let (volume, s3) = Volume::new().await;
    volume.mount.close().await.unwrap();
    volume.mount_clerk.close().await.unwrap();
    s3.put("/data/deleted", "x").await.ok();
    s3.delete("/data/deleted").await.ok();
    let large = s3.put("/data/a/large", pattern(MIB + 1)).await.ok();
    s3.put("/data/small", "hello").await.ok();
    let crash = async {
        expire(&volume, &s3);
        volume.disk.crash_to_flushed();
    };
    s3.put_during("/data/small", &[], crash).await.fails(503, "ServiceUnavailable");

    let next = volume.gateway().await;
    volume.locks.kill(s3.clerk.session()).await.unwrap();
    assert_eq!(next.keys().await, ["a/large", "small"]);
    assert_eq!(next.get("/data/small").await.ok().text(), "hello");
    let got = next.get("/data/a/large").await.ok();
    assert!(got.body == pattern(MIB + 1) && got.header("etag") == large.header("etag"));
}

#[virtual_time]
#[test]
async fn gateway_continues_in_a_new_session() {
    let (volume, s3) = Volume::new().await;
    s3.put("/data/old", "").await.ok();
    assert_eq!(s3.keys().await, ["old"]);
    expire(&volume, &s3);
    volume.locks.kill(s3.clerk.session()).await.unwrap();
    volume.write("/data/new", b"").await;
    s3.get("/data/old").await.fails(503, "ServiceUnavailable");

    let (next, _clerk) = start(&volume.world, &volume.disk, &volume.locks).await;
    s3.objects.switch_to(next);
    assert_eq!(s3.keys().await, ["new", "old"]);
}

#[virtual_time]
#[test]
async fn full_disk_keeps_the_old_object() {
    let (volume, s3) = Volume::on(MemoryDisk::with_capacity(24 * MIB as u64)).await;
    s3.put("/data/x", "old").await.ok();
    s3.put("/data/x", vec![1; 32 * MIB]).await.fails(507, "InsufficientStorage");
    assert_eq!(volume.read("/data/x").await, b"old");
}

#[test]
fn damage_is_no_reason_to_try_again() {
    let status =
        |error| s3s::S3Error::from(Error::Fs(fs::Error::Disk(error))).status_code().unwrap();
    assert_eq!(status(blockstore::Error::Damaged { offset: 0 }), 500);
    assert_eq!(status(blockstore::Error::Unreachable), 503);
}
