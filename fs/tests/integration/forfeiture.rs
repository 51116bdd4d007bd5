//! The locks that a silent mount could forfeit, and the end of its session.

use std::time::Duration;

use blockstore::{Fence, VirtualDisk as _, testing::MemoryDisk};
use lockservice::{Holder as _, Locks as _, Mode, Span};
use world::testing::{DEADLINE, virtual_time};

use crate::common::{ROOT, Volume, two_without_loans};

#[virtual_time]
#[test]
async fn directory_that_was_only_read_does_not_stay_exclusive_with_its_segment() {
    let volume = Volume::new().await;
    let first = volume.mount().await;
    let dir = first.dir(ROOT, "dir").await;
    first.fs.close().await.unwrap();

    let (mount, clock) = (volume.mount().await, &volume.world.clock);
    mount.fs.set_outage_timeout(Duration::from_secs(900));
    mount.find(ROOT, "dir").await.unwrap();
    let file = mount.file(dir, "file", b"unsaved").await;
    assert_eq!(file.lock().segment(), ROOT.lock().segment());
    let deadline = clock.now() + DEADLINE;
    while mount.clerk.held(ROOT.lock(), Mode::Exclusive).is_some() {
        assert!(clock.now() < deadline, "the root is still held exclusively");
        clock.sleep(Duration::from_millis(5)).await;
    }
    assert!(mount.clerk.held(dir.lock(), Mode::Exclusive).is_some());
}

#[virtual_time]
#[test]
async fn open_file_is_forfeited_only_with_its_open_lock() {
    let (_volume, a, b) = two_without_loans().await;
    let file = a.file(ROOT, "file", b"text").await;
    let lock = Span::one(file.lock());
    b.fs.open(file, false).await.unwrap();
    assert!(!b.fs.forfeit(lock).await);
    // A revocation takes the open lock.
    b.clerk.give_up(lock).await.unwrap();
    b.fs.getattr(file).await.unwrap();
    assert!(b.fs.forfeit(lock).await);
}

/// A mount that returns from an outage can learn of its end from the disk, in any background task.
#[test]
fn fenced_mount_can_reconnect() {
    for seconds in (0..50).step_by(2) {
        world::testing::simulate(|world| async move {
            let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
            let mount = volume.mount().await;
            mount.fs.fsync(mount.file(ROOT, "file", b"text").await).await.unwrap();
            mount.clerk.give_up(Span::one(ROOT.lock())).await.unwrap();
            world.clock.sleep(Duration::from_secs(seconds)).await;
            volume.disk.open(Fence(99)).fence(Fence(mount.clerk.session().0)).await.unwrap();
            world.clock.sleep(Duration::from_secs(60)).await;
            volume.locks.kill(mount.clerk.session()).await.unwrap();
            mount.fs.wait_until_failed().await;
            assert_eq!(mount.fs.getattr(ROOT).await.err(), Some(fs::Error::Expired), "{seconds} s");
        });
    }
}
