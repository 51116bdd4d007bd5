//! Truncations whose mount dies before it has freed the extents.

use std::time::Duration;

use blockstore::{Fence, testing::MemoryDisk};
use bytes::Bytes;
use fs::{Config, InodeNo, SetAttributes, truncations};
use lockservice::Locks as _;
use world::testing::simulate;

use crate::common::{Mount, ROOT, Volume};

/// Empties a synced file and fills it again, as `cp` does. The new data stays in the cache, so the
/// old extents stay in use.
async fn truncate_and_refill(volume: &Volume, name: &str) -> (Mount, InodeNo) {
    let data_push_after = Duration::from_secs(3000);
    let mount = volume
        .mount_with(Config { data_push_after, saves_when_idle: false, ..Config::default() })
        .await;
    let ino = mount.file(ROOT, name, &vec![9; 300_000]).await;
    mount.fs.sync().await.unwrap();
    let change = SetAttributes { size: Some(0), ..SetAttributes::default() };
    mount.fs.setattr(ino, change).await.unwrap();
    mount.fs.write(ino, 0, Bytes::from(vec![8; 300_000])).await.unwrap();
    volume.world.clock.sleep(Duration::from_secs(10)).await;
    (mount, ino)
}

/// Kills `mount`, and has it recovered by a mount that loads no inode.
async fn crash(volume: &Volume, mount: Mount) {
    volume.disk.fence(Fence(mount.clerk.session().0));
    volume.locks.kill(mount.clerk.session()).await.unwrap();
    let recoverer = volume.mount().await;
    volume.world.clock.sleep(Duration::from_secs(10)).await;
    recoverer.fs.close().await.unwrap();
}

async fn sweep(volume: &Volume, expected: &[InodeNo]) {
    let sweeper = volume.mount().await;
    let listed = truncations::list(&*sweeper.disk).await.unwrap();
    assert_eq!(listed, expected);
    sweeper.fs.finish_truncations(&listed).await.unwrap();
    sweeper.fs.close().await.unwrap();
    assert_freed(volume).await;
}

/// Asserts that the only extent in use is that of the root directory.
async fn assert_freed(volume: &Volume) {
    let report = fs::check::check(volume.disk.open(Fence(0)), None).await.unwrap();
    assert!(report.findings.is_empty() && report.counts.runs == 1, "{report:#?}");
}

#[test]
fn recovery_lists_the_truncations_in_the_journal() {
    simulate(|world| async move {
        let volume = Volume::in_world(world, MemoryDisk::new()).await;
        let (mount, ino) = truncate_and_refill(&volume, "file").await;
        crash(&volume, mount).await;
        sweep(&volume, &[ino]).await;
    });
}

#[test]
fn trim_lists_the_truncations_that_it_drops() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let (mount, ino) = truncate_and_refill(&volume, "file").await;
        // Freeing a directory's pages trims the journal.
        let dir = mount.dir(ROOT, "dir").await;
        mount.dir(dir, "inner").await;
        mount.fs.rmdir(dir, b"inner").await.unwrap();
        mount.fs.rmdir(ROOT, b"dir").await.unwrap();
        world.clock.sleep(Duration::from_secs(10)).await;
        assert_eq!(truncations::list(&*mount.disk).await.unwrap(), [ino]);
        crash(&volume, mount).await;
        sweep(&volume, &[ino]).await;
    });
}

#[test]
fn second_truncation_of_unwritten_data_frees_the_old_extents() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let (mount, ino) = truncate_and_refill(&volume, "file").await;
        let change = SetAttributes { size: Some(0), ..SetAttributes::default() };
        mount.fs.setattr(ino, change).await.unwrap();
        mount.fs.close().await.unwrap();
        assert_freed(&volume).await;
    });
}
