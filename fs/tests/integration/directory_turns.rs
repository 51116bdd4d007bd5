//! The cost of a directory that two mounts change in turns, in simulated time.

use std::time::Duration;

use blockstore::testing::MemoryDisk;
use fs::InodeNo;
use futures_util::future::join;
use lockservice::{Locks, Mode};
use world::{World, testing::simulate};

use crate::common::{Mount, ROOT, Volume, close};

/// Fills a directory with `count` names, and writes it to the disk.
async fn large_directory(world: &World, count: u32) -> (Volume, InodeNo) {
    let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
    let creator = volume.mount().await;
    let dir = creator.dir(ROOT, "dir").await;
    let file = creator.file(dir, "file", b"").await;
    for number in 0..count {
        creator.fs.link(file, dir, format!("file-{number:06}").as_bytes()).await.unwrap();
    }
    creator.fs.close().await.unwrap();
    (volume, dir)
}

/// Sends the requests with which the kernel creates a file.
async fn create(mount: &Mount, dir: InodeNo, name: &str) {
    mount.fs.getattr(dir).await.unwrap();
    assert!(mount.find(dir, name).await.is_none());
    mount.file(dir, name, b"content").await;
}

#[test]
fn lock_moves_once_for_each_create() {
    simulate(|world| async move {
        let (volume, dir) = large_directory(&world, 2000).await;
        let mounts = [volume.mount().await, volume.mount().await];
        world.clock.sleep(Duration::from_millis(50)).await;
        let revocations = || mounts.iter().map(|mount| mount.fs.stats().revocations).sum::<u64>();
        let mut before = 0;
        for number in 0..110 {
            before = if number == 10 { revocations() } else { before };
            create(&mounts[number % 2], dir, &number.to_string()).await;
        }
        let moves = revocations() - before;
        assert!(moves <= 110, "{moves} revocations for 100 creates");
        let [a, b] = mounts;
        close(volume, a, b).await;
    });
}

#[test]
fn former_writer_that_polls_takes_the_lock_once_and_only_after_turns() {
    for (turns, expected) in [(0, 0), (5, 1)] {
        simulate(|world| async move {
            let (volume, dir) = large_directory(&world, 2000).await;
            let (poller, writer) = (volume.mount().await, volume.mount().await);
            world.clock.sleep(Duration::from_millis(50)).await;
            for number in 0..=2 * turns {
                create([&poller, &writer][number % 2], dir, &format!("turn-{number}")).await;
            }
            let mut taken = 0;
            for number in 0..20 {
                create(&writer, dir, &number.to_string()).await;
                assert!(poller.find(dir, &format!("file-{number:06}")).await.is_some());
                taken += u32::from(poller.clerk.held(dir.lock(), Mode::Exclusive).is_some());
            }
            assert_eq!(taken, expected, "after {turns} turns");
        });
    }
}

#[test]
fn levels_are_read_together() {
    simulate(|world| async move {
        let (volume, dir) = large_directory(&world, 2000).await;
        let (mount, disk) = volume.mount_faulty(0, 0).await;
        mount.fs.getattr(dir).await.unwrap();
        let reads = || mount.disk.traffic().reads;
        let (before, replies) = (reads(), disk.read_replies.lock().await);
        let count_before_any_reply = async {
            world.clock.sleep(Duration::from_millis(100)).await;
            drop(replies);
            reads() - before
        };
        let (found, at_once) = join(mount.find(dir, "absent"), count_before_any_reply).await;
        assert!(found.is_none() && at_once >= 4, "{at_once} reads at once");
        assert_eq!(reads() - before, at_once);
    });
}
