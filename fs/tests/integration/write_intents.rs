//! What a crash leaves in free extents, and what it costs to clear.

use std::{sync::atomic::Ordering, time::Duration};

use blockstore::{Fence, testing::MemoryDisk};
use bytes::Bytes;
use fs::{
    Config, SetAttributes, dirty_segments,
    layout::geometry::{Extent, ExtentKind, SegmentNo},
};
use lockservice::Locks as _;
use world::{World, testing::simulate};

use crate::common::{Mount, ROOT, Volume};

const NEVER: Duration = Duration::from_secs(3000);

/// A mount that commits only on request, and writes data back after a second.
async fn lazy_mount(volume: &Volume) -> Mount {
    let (log_push_after, data_push_after) = (NEVER, Duration::from_secs(1));
    volume
        .mount_with(Config {
            log_push_after,
            data_push_after,
            saves_when_idle: false,
            ..Config::default()
        })
        .await
}

/// Kills `mount`, and returns the mount that has recovered it.
async fn crash(volume: &Volume, mount: Mount) -> Mount {
    volume.disk.fence(Fence(mount.clerk.session().0));
    volume.locks.kill(mount.clerk.session()).await.unwrap();
    let next = volume.mount().await;
    next.names(ROOT).await;
    next
}

/// A volume with files of nine size classes, and 200 gaps among the smallest.
async fn fragmented(world: &World) -> (Volume, Mount) {
    let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
    let mount = lazy_mount(&volume).await;
    for class in 1..9 {
        mount.file(ROOT, &format!("class {class}"), &vec![1; 4096 << class]).await;
    }
    for i in 0..400 {
        mount.file(ROOT, &i.to_string(), b"old").await;
    }
    mount.fs.sync().await.unwrap();
    for i in (0..400).step_by(2) {
        mount.fs.unlink(ROOT, i.to_string().as_bytes()).await.unwrap();
    }
    world.clock.sleep(Duration::from_secs(1)).await;
    mount.fs.sync().await.unwrap();
    world.clock.sleep(Duration::from_secs(65)).await;
    (volume, mount)
}

/// How many of the first 2 MiB of the first segment's extents of each class are `byte`.
async fn count_bytes(mount: &Mount, byte: u8) -> usize {
    let mut count = 0;
    for class in 0..10 {
        let first = Extent::new(ExtentKind::Data, class, SegmentNo::default(), 0).unwrap();
        let bytes = mount.disk.read(first.address(), 2 << 20).await.unwrap();
        count += bytes.iter().map(|it| usize::from(*it == byte)).sum::<usize>();
    }
    count
}

#[test]
fn requests_after_a_crash_follow_what_was_in_flight() {
    for (in_flight, max_discards) in [(false, 0), (true, 1)] {
        simulate(|world| async move {
            let (volume, mount) = fragmented(&world).await;
            if in_flight {
                mount.file(ROOT, "lost", &vec![9; 100_000]).await;
                world.clock.sleep(Duration::from_secs(3)).await;
            }
            let next = crash(&volume, mount).await;
            next.fs.fsync(next.file(ROOT, "new", b"four").await).await.unwrap();
            let traffic = next.disk.traffic();
            assert_eq!(traffic.discards, max_discards, "{traffic:?}");
            assert!(traffic.reads + traffic.writes < 60, "{traffic:?}");
        });
    }
}

#[test]
fn recovery_clears_what_was_in_flight() {
    simulate(|world| async move {
        let (volume, mount) = fragmented(&world).await;
        // Each round leaves the advance range of the round before, and `large` has several extents.
        for round in 0..3 {
            for i in 0..30 {
                mount.file(ROOT, &format!("lost {round} {i}"), &[9; 4096]).await;
            }
            world.clock.sleep(Duration::from_secs(40)).await;
        }
        let large = mount.file(ROOT, "large", &[9; 8192]).await;
        world.clock.sleep(Duration::from_secs(3)).await;
        mount.fs.write(large, 8192, Bytes::from(vec![9; 300_000])).await.unwrap();
        world.clock.sleep(Duration::from_secs(100)).await;
        mount.file(ROOT, "last", &vec![9; 1 << 20]).await;
        world.clock.sleep(Duration::from_secs(3)).await;
        assert_eq!(count_bytes(&mount, 9).await, 90 * 4096 + 8192 + 300_000 + (1 << 20));

        let next = crash(&volume, mount).await;
        assert!(next.find(ROOT, "large").await.is_none());
        assert_eq!(count_bytes(&next, 9).await, 0);
        assert_eq!(count_bytes(&next, 1).await, 4096 * 510, "committed files are intact");
        assert!(!dirty_segments::need_cleaning(&*next.disk).await.unwrap());
        next.fs.close().await.unwrap();
        volume.check().await;
    });
}

#[test]
fn recovery_discards_the_extents_of_an_old_truncated_file() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let writer = volume.mount().await;
        let ino = writer.file(ROOT, "file", &vec![9; 300_000]).await;
        writer.fs.close().await.unwrap();
        // The discard never ends, while the truncation is committed and checkpointed.
        let (mount, disk) = volume.mount_faulty(0, 0).await;
        let change = SetAttributes { size: Some(0), ..SetAttributes::default() };
        mount.fs.setattr(ino, change).await.unwrap();
        world.clock.sleep(Duration::from_secs(100)).await;
        assert_eq!((*disk.discards_started.borrow(), count_bytes(&mount, 9).await), (1, 300_000));

        let next = crash(&volume, mount).await;
        assert_eq!(count_bytes(&next, 9).await, 0);
        next.fs.close().await.unwrap();
        volume.check().await;
    });
}

#[test]
fn failed_write_back_waits_for_its_other_writes() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let (mount, disk) = volume.mount_faulty_with(Config::default()).await;
        // Two size classes, and so two writes. The first is slow, and the second finds its server full.
        mount.file(ROOT, "small", &[9; 40_000]).await;
        mount.file(ROOT, "large", &[9; 90_000]).await;
        *disk.delays_next_data.lock() = Some(world.clone());
        disk.rejects_data.store(true, Ordering::SeqCst);
        mount.fs.sync().await.unwrap_err();
        world.clock.sleep(Duration::from_secs(2)).await;
        assert_eq!(count_bytes(&mount, 9).await, 0, "a free extent has data");
    });
}

#[test]
fn session_without_intents_leaves_segments_for_the_sweeper() {
    simulate(|world| async move {
        let (volume, mount) = fragmented(&world).await;
        mount.file(ROOT, "lost", &vec![9; 100_000]).await;
        world.clock.sleep(Duration::from_secs(3)).await;
        mount.erase_write_intents().await;

        let next = crash(&volume, mount).await;
        assert_eq!(count_bytes(&next, 9).await, 100_000);
        assert!(dirty_segments::need_cleaning(&*next.disk).await.unwrap());
        next.fs.clean_dirty_segments().await.unwrap();
        assert_eq!((count_bytes(&next, 9).await, count_bytes(&next, 1).await), (0, 4096 * 510));
        assert!(!dirty_segments::need_cleaning(&*next.disk).await.unwrap());
        next.fs.close().await.unwrap();
        volume.check().await;
    });
}
