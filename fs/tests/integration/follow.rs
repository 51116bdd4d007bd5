//! What a read replica drops from its cache at a step. The live disk stands in for the snapshots:
//! the replica reads only while no writer is active.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use blockstore::{Fence, PAGE, VirtualDisk};
use bytes::Bytes;
use fs::{Config, InodeNo, Recovery, follow::Follower, freeze::Freeze};
use lockservice::{Locks as _, clerk::NoopHolder};
use world::testing::{DEADLINE, virtual_time};

use crate::common::{Mount, ROOT, Volume};

const MAX_LAG: Duration = Duration::from_secs(3600);
const FILE_BYTES: usize = 64 * PAGE as usize;

pub(crate) struct Replica<'a> {
    volume: &'a Volume,
    disk: Arc<dyn VirtualDisk>,
    follower: Follower,
}

impl<'a> Replica<'a> {
    pub(crate) async fn start(volume: &'a Volume, disk: Arc<dyn VirtualDisk>) -> Self {
        let first = (Arc::clone(&disk), volume.world.clock.now() + MAX_LAG);
        let follower = Follower::start(volume.world.clone(), first, Config::default(), MAX_LAG);
        Self { volume, disk, follower: follower.await.unwrap() }
    }

    /// Stops the writers as a publication does, which recovers the dead ones, and steps.
    pub(crate) async fn step(&mut self) {
        stop_writers(self.volume).await;
        self.switch().await;
    }

    async fn switch(&mut self) {
        let expiry = self.volume.world.clock.now() + MAX_LAG;
        self.follower.step(Arc::clone(&self.disk), expiry).await.unwrap();
    }

    pub(crate) async fn content(&self, ino: InodeNo) -> Vec<u8> {
        fs::path::read_range(self.follower.fs(), ino, 0, u64::MAX).await.unwrap()
    }

    /// The byte of which the file consists, and whether the replica had it in its cache.
    async fn read(&self, ino: InodeNo) -> (u8, bool) {
        let before = self.disk.traffic().reads;
        let content = self.content(ino).await;
        assert!(content == vec![content[0]; FILE_BYTES]);
        (content[0], self.disk.traffic().reads == before)
    }
}

pub(crate) async fn stop_writers(volume: &Volume) {
    let clerk = volume.locks.open("publisher").await.unwrap();
    let recovery = Recovery::new(volume.world.clone(), volume.disk.open(Fence(clerk.session().0)));
    clerk.attach(Arc::new(NoopHolder), Some(recovery));
    Freeze::prepare(&volume.world, &*clerk).await.unwrap().stop_writers().await.unwrap();
    clerk.close().await.unwrap();
}

/// Starts a replica that has `ino` in its cache and knows its version.
async fn replica_of(volume: &Volume, ino: InodeNo) -> Replica<'_> {
    stop_writers(volume).await;
    let mut replica = Replica::start(volume, volume.disk.open(Fence(u64::MAX))).await;
    replica.content(ino).await;
    replica.step().await;
    assert_eq!(replica.read(ino).await, (1, true));
    replica
}

/// Overwrites a file that a replica has cached. The data is written back, and the inode is not
/// committed.
async fn overwrite_uncommitted(volume: &Volume) -> (Mount, InodeNo, Replica<'_>) {
    let config = Config {
        data_push_after: Duration::from_millis(10),
        log_push_after: MAX_LAG,
        ..Config::default()
    };
    let writer = volume.mount_with(config).await;
    let ino = writer.file(ROOT, "file", &[1; FILE_BYTES]).await;
    let replica = replica_of(volume, ino).await;
    writer.fs.write(ino, 0, Bytes::from(vec![2; FILE_BYTES])).await.unwrap();
    let deadline = volume.world.clock.now() + DEADLINE;
    while writer.fs.stats().dirty_bytes > 0 {
        assert!(volume.world.clock.now() < deadline, "the data was not written back");
        volume.world.clock.sleep(Duration::from_millis(5)).await;
    }
    (writer, ino, replica)
}

#[virtual_time]
#[test]
async fn replica_shows_uncommitted_overwrite_of_dead_writer() {
    let volume = Volume::new().await;
    let (writer, ino, mut replica) = overwrite_uncommitted(&volume).await;
    volume.locks.kill(writer.clerk.session()).await.unwrap();
    replica.step().await;
    assert_eq!(replica.read(ino).await, (2, false));
    replica.step().await;
    assert_eq!(replica.read(ino).await, (2, true));
}

#[virtual_time]
#[test]
async fn replica_shows_overwrite_after_disaster_recovery() {
    let volume = Volume::new().await;
    let (writer, ino, mut replica) = overwrite_uncommitted(&volume).await;
    volume.disk.fence(Fence(writer.clerk.session().0));
    let disk: Arc<dyn VirtualDisk> = volume.disk.open(Fence(u64::MAX));
    fs::salvage::replay_all_journals(&volume.world, &disk).await.unwrap();
    replica.switch().await;
    assert_eq!(replica.read(ino).await, (2, false));
}

#[virtual_time]
#[test]
async fn death_of_idle_writer_keeps_the_replica_cache() {
    let volume = Volume::new().await;
    let writer = volume.mount().await;
    let ino = writer.file(ROOT, "file", &[1; FILE_BYTES]).await;
    let mut replica = replica_of(&volume, ino).await;

    volume.locks.kill(writer.clerk.session()).await.unwrap();
    // This mount needs the dead writer's locks, and so waits for its recovery.
    volume.mount().await.content(ino).await;
    replica.step().await;
    assert_eq!(replica.read(ino).await, (1, true));
}

#[virtual_time]
#[test]
async fn replica_shows_a_write_once_the_disk_has_space() {
    let volume = Volume::new().await;
    let (writer, disk) = volume.mount_faulty(0, 1000).await;
    let ino = writer.file(ROOT, "file", &[1; FILE_BYTES]).await;
    let mut replica = replica_of(&volume, ino).await;

    disk.rejects_data.store(true, Ordering::SeqCst);
    writer.fs.write(ino, 0, Bytes::from(vec![2; FILE_BYTES])).await.unwrap();
    writer.fs.fsync(ino).await.unwrap_err();
    disk.rejects_data.store(false, Ordering::SeqCst);
    replica.step().await;
    assert_eq!(replica.content(ino).await, [2; FILE_BYTES]);
}

#[virtual_time]
#[test]
async fn replica_shows_partial_retry_of_failed_write_back() {
    let volume = Volume::new().await;
    let (writer, disk) = volume.mount_faulty(0, 1000).await;
    let ino = writer.file(ROOT, "file", &[1; FILE_BYTES]).await;
    let mut replica = replica_of(&volume, ino).await;

    // These ranges are too large for the journal, and need two writes and a flush.
    disk.rejects_data.store(true, Ordering::SeqCst);
    for page in [0, 32] {
        writer.fs.write(ino, page * PAGE, Bytes::from(vec![2; FILE_BYTES / 3])).await.unwrap();
    }
    replica.step().await;
    assert_eq!(replica.read(ino).await.0, 1);
    replica.step().await;

    disk.rejects_flushes.store(true, Ordering::SeqCst);
    disk.rejects_data.store(false, Ordering::SeqCst);
    // The first call may only report the earlier error.
    for _ in 0..2 {
        writer.fs.fsync(ino).await.unwrap_err();
    }
    disk.rejects_data.store(true, Ordering::SeqCst);
    disk.rejects_flushes.store(false, Ordering::SeqCst);
    replica.step().await;
    assert_eq!(replica.content(ino).await[0], 2);
}
