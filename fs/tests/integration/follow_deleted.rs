//! Files that are deleted while the kernel of a read replica references them.

use std::{sync::Arc, time::Duration};

use blockstore::{Fence, VirtualDisk, ids, testing::MemoryDisk};
use fs::{Config, Error, Fs, InodeNo, Lookup, RenameMode, follow::Follower};
use world::{
    World,
    testing::FakeClock,
    testing::{DEADLINE, test_world, virtual_time},
};

use crate::{
    common::{ROOT, Volume},
    follow::stop_writers,
};

const MAX_LAG: Duration = Duration::from_secs(3600);
const FILE: InodeNo = InodeNo(20);
const FILE_BYTES: usize = 200_000;

struct Replica<'a> {
    volume: &'a Volume,
    follower: Follower,
    fs: Arc<Fs>,
    steps: u64,
}

async fn publish(volume: &Volume) -> Arc<dyn VirtualDisk> {
    stop_writers(volume).await;
    volume.disk.copy().open(Fence(u64::MAX))
}

impl<'a> Replica<'a> {
    async fn start(volume: &'a Volume) -> Self {
        let first = (publish(volume).await, volume.world.clock.now() + MAX_LAG);
        let follower = Follower::start(volume.world.clone(), first, Config::default(), MAX_LAG);
        let mut follower = follower.await.unwrap();
        follower.set_handle(ids::Volume(0));
        Self { volume, fs: Arc::clone(follower.fs()), follower, steps: 0 }
    }

    async fn step(&mut self) {
        let expiry = self.volume.world.clock.now() + MAX_LAG;
        self.follower.step(publish(self.volume).await, expiry).await.unwrap();
        self.steps += 1;
        self.follower.set_handle(ids::Volume(self.steps));
    }

    async fn lookup(&self, parent: InodeNo, name: &str) -> InodeNo {
        match self.fs.lookup(parent, name.as_bytes()).await.unwrap() {
            Lookup::Found(entry) => entry.attributes.ino,
            Lookup::Absent { .. } => panic!("{name} is absent"),
        }
    }

    async fn open(&self, name: &str) -> InodeNo {
        let number = self.lookup(ROOT, name).await;
        self.fs.open(number, false).await.unwrap();
        number
    }

    /// The byte of which the file consists.
    async fn read(&self, number: InodeNo) -> Result<u8, Error> {
        let content = fs::path::read_range(&self.fs, number, 0, u64::MAX).await?;
        assert!(content == vec![content[0]; FILE_BYTES]);
        Ok(content[0])
    }

    fn held(&self) -> Vec<u64> {
        self.fs.snapshots_of_deleted_files().iter().map(|handle| handle.0).collect()
    }
}

/// Replaces "file" by a new one with the inode [`FILE`].
async fn replace(volume: &Volume, byte: u8) {
    let writer = volume.mount().await;
    for name in writer.names(ROOT).await.iter().filter(|name| !name.starts_with('.')) {
        writer.fs.unlink(ROOT, name.as_bytes()).await.unwrap();
    }
    writer.fs.close().await.unwrap();
    // A new mount allocates from the start of the inode segment.
    let writer = volume.mount().await;
    for name in (0..FILE.0).map(|count| count.to_string()) {
        if writer.file(ROOT, &name, b"filler").await == FILE {
            writer.fs.write(FILE, 0, vec![byte; FILE_BYTES].into()).await.unwrap();
            writer
                .fs
                .rename(ROOT, name.as_bytes(), ROOT, b"file", RenameMode::Replace)
                .await
                .unwrap();
            return writer.fs.close().await.unwrap();
        }
    }
    panic!("the inode was not used again");
}

#[virtual_time]
#[test]
async fn open_files_outlive_their_inode_number() {
    let volume = Volume::new().await;
    replace(&volume, 0).await;
    let mut replica = Replica::start(&volume).await;
    let mut numbers = vec![replica.open("file").await];
    for byte in 1..=3 {
        replace(&volume, byte).await;
        replica.step().await;
        numbers.push(replica.open("file").await);
    }
    for (byte, number) in (0..).zip(&numbers) {
        assert_eq!(replica.read(*number).await, Ok(byte));
        let attributes = replica.fs.getattr(*number).await.unwrap().attributes;
        assert_eq!((attributes.ino, attributes.nlink), (*number, u32::from(byte == 3)));
    }
    let listed = replica.fs.readdir(ROOT, 0, 100, true).await.unwrap();
    let listed = listed.iter().find(|it| it.name == "file").unwrap();
    assert_eq!((listed.ino, listed.entry.unwrap().attributes.ino), (numbers[3], numbers[3]));
    assert_eq!(replica.held(), [0, 1, 2]);

    replica.fs.release(numbers[1]);
    assert_eq!(replica.held(), [0, 2]);
    for (index, number) in numbers.iter().enumerate() {
        if index != 1 {
            replica.fs.release(*number);
        }
        replica.fs.forget(*number, 1 + u64::from(index == 3));
    }
    replica.step().await;
    assert_eq!((replica.held(), replica.open("file").await), (vec![], FILE));
    assert_eq!(replica.read(FILE).await, Ok(3));
}

#[virtual_time]
#[test]
async fn step_may_fall_between_lookup_and_open() {
    let volume = Volume::new().await;
    let writer = volume.mount().await;
    let (dir, ino) = (writer.dir(ROOT, "dir").await, writer.file(ROOT, "file", b"").await);
    let mut replica = Replica::start(&volume).await;
    assert_eq!((replica.lookup(ROOT, "dir").await, replica.lookup(ROOT, "file").await), (dir, ino));
    // This step takes the file out of the replica's cache.
    writer.fs.write(ino, 0, vec![1; FILE_BYTES].into()).await.unwrap();
    replica.step().await;
    writer.fs.unlink(ROOT, b"file").await.unwrap();
    writer.fs.rmdir(ROOT, b"dir").await.unwrap();
    replica.step().await;

    assert_eq!(replica.held(), [0_u64; 0]);
    replica.fs.open(ino, false).await.unwrap();
    assert_eq!((replica.read(ino).await, replica.held()), (Ok(1), vec![1]));
    assert_eq!(replica.fs.lookup(dir, b"name").await.err(), Some(Error::Stale));
}

#[virtual_time]
#[test]
async fn deleted_file_is_stale_after_its_time() {
    let volume = Volume::new().await;
    replace(&volume, 0).await;
    let mut replica = Replica::start(&volume).await;
    let old = replica.open("file").await;
    replace(&volume, 1).await;
    replica.step().await;
    let new = replica.open("file").await;
    assert_eq!(replica.read(old).await, Ok(0));

    replica.follower.keep_deleted(Duration::from_millis(1));
    let deadline = volume.world.clock.now() + DEADLINE;
    while !replica.held().is_empty() {
        assert!(volume.world.clock.now() < deadline, "the snapshot is still held");
        volume.world.clock.sleep(Duration::from_millis(10)).await;
    }
    assert_eq!((replica.read(old).await, replica.read(new).await), (Err(Error::Stale), Ok(1)));
    assert_eq!(replica.fs.open(old, false).await, Err(Error::Stale));
}

#[virtual_time]
#[test]
async fn deleted_file_is_kept_for_an_hour_by_default() {
    let world = test_world();
    // A scenario may take an hour.
    let clock = FakeClock::accelerated(&world.clock, 2);
    let volume = Volume::in_world(World { clock, ..world }, MemoryDisk::new()).await;
    replace(&volume, 0).await;
    let mut replica = Replica::start(&volume).await;
    let old = replica.open("file").await;
    replace(&volume, 1).await;
    replica.step().await;
    volume.world.clock.sleep(Duration::from_secs(59 * 60)).await;
    replica.step().await;
    assert_eq!((replica.read(old).await, replica.held()), (Ok(0), vec![0]));
    volume.world.clock.sleep(Duration::from_secs(2 * 60)).await;
    assert_eq!((replica.read(old).await, replica.held()), (Err(Error::Stale), vec![]));
}

#[virtual_time]
#[test]
async fn failure_ends_the_calls_that_wait_for_a_step() {
    let volume = Volume::new().await;
    let expired = (publish(&volume).await, volume.world.clock.now());
    let follower = Follower::start(volume.world.clone(), expired, Config::default(), MAX_LAG);
    let follower = follower.await.unwrap();
    let fail = async {
        volume.world.clock.sleep(Duration::from_millis(50)).await;
        follower.fail("the volume was deleted");
    };
    let (found, ()) = tokio::join!(follower.fs().lookup(ROOT, b"name"), fail);
    let error = found.unwrap_err();
    assert!(error.errno() == 5 && !matches!(error, Error::Late(_)), "{error}");
}
