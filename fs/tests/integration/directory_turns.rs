//! The cost of a directory that several mounts change in turns, in simulated time.

use std::time::Duration;

use blockstore::testing::MemoryDisk;
use fs::{InodeNo, without_lock_prefetch};
use futures_util::future::{join, join_all};
use lockservice::{Locks, Mode};
use world::{World, testing::simulate};

use crate::common::{Mount, ROOT, Rng, Volume, close};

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
fn lock_moves_about_once_for_each_create_among_many_mounts() {
    const MOUNTS: u64 = 16;
    const FILES: u64 = 20;
    // The time between the kernel's requests, which grows with the machine's load.
    for (pause, has_loans) in [(0, true), (1, true), (5, true), (1, false)] {
        simulate(|world| async move {
            let (volume, dir) = large_directory(&world, 10).await;
            let mut mounts = Vec::new();
            for number in 0..MOUNTS {
                let mount = match has_loans {
                    true => volume.mount().await,
                    false => volume.mount_without_loans().await,
                };
                mount.file(ROOT, &format!("own-{number}"), b"").await;
                mounts.push(mount);
            }
            let revocations = || mounts.iter().map(|it| it.fs.stats().revocations).sum::<u64>();
            let sleep = |millis| world.clock.sleep(Duration::from_millis(millis));
            let job = async |(index, mount): (usize, &Mount)| {
                let mut rng = Rng::new(index as u64);
                for name in (0..FILES).map(|number| format!("{index}-{number}")) {
                    sleep(25 + rng.below(50)).await;
                    mount.fs.getattr(dir).await.unwrap();
                    sleep(pause).await;
                    assert!(mount.find(dir, &name).await.is_none());
                    sleep(pause).await;
                    mount.file(dir, &name, b"content").await;
                }
            };
            let before = revocations();
            join_all(mounts.iter().enumerate().map(job)).await;
            let moves = revocations() - before;
            assert!(moves <= MOUNTS * FILES * 3 / 2, "{moves} moves, with pauses of {pause} ms");
        });
    }
}

#[test]
fn unused_guess_leaves_no_exclusive_lock() {
    simulate(|world| async move {
        let (volume, dir) = large_directory(&world, 10).await;
        let mounts = [volume.mount().await, volume.mount().await];
        for number in 0..10 {
            create(&mounts[number % 2], dir, &number.to_string()).await;
        }
        world.clock.sleep(Duration::from_secs(1)).await;
        mounts[1].fs.sync().await.unwrap();
        mounts[0].fs.getattr(dir).await.unwrap();
        world.clock.sleep(Duration::from_secs(1)).await;
        assert!(mounts[0].clerk.held(dir.lock(), Mode::Exclusive).is_none());
    });
}

#[test]
fn caller_that_wants_exact_locks_gets_no_guess() {
    for is_exact in [false, true] {
        simulate(|world| async move {
            let (volume, dir) = large_directory(&world, 10).await;
            let mounts = [volume.mount().await, volume.mount().await];
            for number in 0..10 {
                create(&mounts[number % 2], dir, &number.to_string()).await;
            }
            let read = mounts[0].fs.getattr(dir);
            if is_exact { without_lock_prefetch(read).await } else { read.await }.unwrap();
            assert_eq!(mounts[0].clerk.held(dir.lock(), Mode::Exclusive).is_none(), is_exact);
        });
    }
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

/// The holder of the other lock may be waiting for the directory.
#[test]
fn guess_keeps_nobody_waiting_once_its_mount_needs_another_lock() {
    // Whether a call precedes the lookup, and the name. The other mount has the lock of "9".
    for (checks_first, name) in [(true, "absent"), (true, "9"), (false, "9")] {
        simulate(|world| async move {
            let (volume, dir) = large_directory(&world, 10).await;
            let mounts = [volume.mount_without_loans().await, volume.mount_without_loans().await];
            for number in 0..10 {
                create(&mounts[number % 2], dir, &number.to_string()).await;
            }
            if checks_first {
                mounts[0].fs.getattr(dir).await.unwrap();
            }
            mounts[0].find(dir, name).await;
            assert!(mounts[0].clerk.held(dir.lock(), Mode::Exclusive).is_some(), "no guess");
            let started = world.clock.now();
            mounts[1].fs.getattr(dir).await.unwrap();
            let waited = world.clock.now().since(started);
            let was_held = waited > Duration::from_millis(40);
            assert_eq!(was_held, name == "absent", "{checks_first}, {name}: {waited:?}");
        });
    }
}
