//! Finding and freeing the orphans that their mounts have left behind.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use blockstore::{Fence, VirtualDisk, testing::MemoryDisk};
use fs::{Config, InodeNo, layout::geometry::LOCK_BARRIER, orphans};
use lockservice::{Clerk, Locks, Mode, Span, clerk::NoopHolder};
use world::testing::simulate;

use crate::common::{Mount, ROOT, Volume};

/// A session without a file system, as `fsck` and the sweeper have.
struct Tool {
    clerk: Arc<Clerk>,
    disk: Arc<dyn VirtualDisk>,
}

impl Tool {
    async fn open(volume: &Volume) -> Self {
        let clerk = volume.locks.open("tool").await.unwrap();
        clerk.attach(Arc::new(NoopHolder), None);
        Self { disk: volume.disk.open(Fence(clerk.session().0)), clerk }
    }

    /// What `fsck` reports.
    async fn abandoned(&self, volume: &Volume) -> Vec<InodeNo> {
        let report = fs::check::check(self.disk.clone(), Some(&*self.clerk)).await.unwrap();
        assert!(report.is_clean(), "{report:#?}");
        orphans::abandoned(&volume.world, &*self.disk, &*self.clerk).await.unwrap()
    }
}

/// Creates a file on `deleter`, opens it on `reader`, and deletes it.
async fn delete_open_file(deleter: &Mount, reader: &Mount, name: &str) -> InodeNo {
    let ino = deleter.file(ROOT, name, &[7; 400_000]).await;
    deleter.fs.sync().await.unwrap();
    reader.fs.open(ino, false).await.unwrap();
    deleter.fs.unlink(ROOT, name.as_bytes()).await.unwrap();
    deleter.fs.sync().await.unwrap();
    ino
}

#[test]
fn orphan_of_an_unmounted_deleter_is_freed_only_after_the_last_close() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let (deleter, tool) = (volume.mount().await, Tool::open(&volume).await);
        let reader = volume.mount_with(Config { read_only: true, ..Config::default() }).await;
        let ino = delete_open_file(&deleter, &reader, "f").await;
        deleter.fs.close().await.unwrap();
        let (sweeper, used) = (volume.mount().await, volume.disk.used());
        assert_eq!(orphans::list(&*tool.disk).await.unwrap(), [ino]);
        assert_eq!(tool.abandoned(&volume).await, []);
        assert_eq!(sweeper.fs.free_orphans(&[ino]).await.unwrap(), [ino]);
        sweeper.fs.close().await.unwrap();
        assert_eq!(reader.content(ino).await, [7; 400_000]);

        reader.fs.release(ino);
        world.clock.sleep(Duration::from_millis(100)).await;
        assert_eq!(tool.abandoned(&volume).await, [ino]);
        let sweeper = volume.mount().await;
        assert_eq!(sweeper.fs.free_orphans(&[ino]).await.unwrap(), []);
        sweeper.fs.close().await.unwrap();
        assert_eq!(orphans::list(&*tool.disk).await.unwrap(), []);
        assert!(volume.disk.used() < used - 300_000);
        volume.check().await;
    });
}

/// The segment's owner holds the open locks of all three files. Only the inode's lock shows that
/// the second mount has one of them open.
#[test]
fn only_the_dead_mounts_orphan_is_abandoned() {
    simulate(|world| async move {
        let volume = Volume::in_world(world, MemoryDisk::new()).await;
        let (owner, live, dead) =
            (volume.mount().await, volume.mount().await, volume.mount().await);
        let mut inos = Vec::new();
        for name in ["owner", "live", "dead"] {
            inos.push(owner.file(ROOT, name, b"data").await);
        }
        for (i, (mount, name)) in
            [(&owner, "owner"), (&live, "live"), (&dead, "dead")].into_iter().enumerate()
        {
            mount.fs.open(inos[i], false).await.unwrap();
            mount.fs.unlink(ROOT, name.as_bytes()).await.unwrap();
            mount.fs.sync().await.unwrap();
        }
        volume.locks.kill(dead.clerk.session()).await.unwrap();
        let tool = Tool::open(&volume).await;
        assert_eq!(tool.abandoned(&volume).await, [inos[2]]);
        assert_eq!(live.content(inos[1]).await, b"data");

        let revocations = || [&owner, &live].map(|mount| mount.fs.stats().revocations);
        let before = revocations();
        assert_eq!(orphans::closed(&volume.world, &*tool.clerk, &inos[..2]).await.unwrap(), []);
        assert_eq!(revocations(), before, "a recheck disturbs the mounts");
    });
}

#[test]
fn orphan_that_its_mount_is_about_to_free_is_not_abandoned() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let (deleter, reader) = (volume.mount().await, volume.mount().await);
        let tool = Tool::open(&volume).await;
        let ino = delete_open_file(&deleter, &reader, "f").await;
        // The deleter has found the file open, and checks again in a few seconds.
        world.clock.sleep(Duration::from_millis(500)).await;
        reader.fs.release(ino);
        fs::check::write_back_all(&tool.disk, &*tool.clerk).await.unwrap();
        assert_eq!(orphans::closed(&world, &*tool.clerk, &[ino]).await.unwrap(), [ino]);
        assert_eq!(orphans::list(&*tool.disk).await.unwrap(), [ino]);
        assert_eq!(tool.abandoned(&volume).await, []);
    });
}

/// Taking the barrier would make the publisher take a new snapshot for the read replicas.
#[test]
fn open_orphan_does_not_count_as_a_change() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let (deleter, reader) = (volume.mount().await, volume.mount().await);
        delete_open_file(&deleter, &reader, "f").await;
        world.clock.sleep(Duration::from_secs(1)).await;
        deleter.clerk.give_up(Span::one(LOCK_BARRIER)).await.unwrap();
        world.clock.sleep(Duration::from_secs(70)).await;
        assert!(deleter.clerk.held(LOCK_BARRIER, Mode::Shared).is_none());
    });
}

/// A replay of the directory's records would overwrite the next owner of its pages.
#[test]
fn directory_is_not_freed_while_the_journal_has_its_pages() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let data_push_after = Duration::from_secs(1);
        let (mount, disk) =
            volume.mount_faulty_with(Config { data_push_after, ..Config::default() }).await;
        disk.rejects_trims.store(true, Ordering::SeqCst);
        let dir = mount.dir(ROOT, "dir").await;
        mount.file(dir, "file", b"").await;
        mount.fs.unlink(dir, b"file").await.unwrap();
        mount.fs.rmdir(ROOT, b"dir").await.unwrap();
        world.clock.sleep(Duration::from_secs(20)).await;
        assert!(orphans::list(&*mount.disk).await.unwrap().contains(&dir));

        disk.rejects_trims.store(false, Ordering::SeqCst);
        world.clock.sleep(Duration::from_secs(20)).await;
        assert_eq!(orphans::list(&*mount.disk).await.unwrap(), []);
        mount.fs.close().await.unwrap();
        volume.check().await;
    });
}

#[test]
fn close_leaves_a_long_backlog_to_the_sweeper() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let (deleter, disk) = volume.mount_faulty_with(Config::default()).await;
        for number in 0..8000 {
            deleter.file(ROOT, &number.to_string(), &[7; 1000]).await;
        }
        deleter.fs.sync().await.unwrap();
        disk.discard_permits.forget_permits(usize::MAX);
        for number in 0..8000 {
            deleter.fs.unlink(ROOT, number.to_string().as_bytes()).await.unwrap();
        }
        let clock = world.clock.clone();
        world.spawn("slow discards", async move {
            loop {
                clock.sleep(Duration::from_secs(6)).await;
                disk.discard_permits.add_permits(1);
            }
        });
        deleter.fs.close().await.unwrap();
        let left = orphans::list(&*Tool::open(&volume).await.disk).await.unwrap();
        assert!(!left.is_empty());
        let sweeper = volume.mount().await;
        assert_eq!(sweeper.fs.free_orphans(&left).await.unwrap(), []);
        sweeper.fs.close().await.unwrap();
        volume.check().await;
    });
}

#[test]
fn large_removal_postpones_freeing_but_not_for_long() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let mount = volume.mount().await;
        for number in 0..2500 {
            mount.file(ROOT, &number.to_string(), b"content").await;
        }
        mount.fs.sync().await.unwrap();
        let free_inodes = async || mount.fs.statfs().await.unwrap().free_inodes;
        let before = free_inodes().await;
        let began = world.clock.now();
        for (numbers, is_freeing) in [(0..1500, false), (1500..2500, true)] {
            for number in numbers {
                mount.fs.unlink(ROOT, number.to_string().as_bytes()).await.unwrap();
                world.clock.sleep_until(began + Duration::from_millis(number)).await;
            }
            assert_eq!(
                free_inodes().await > before,
                is_freeing,
                "{:?}",
                world.clock.now().since(began)
            );
        }
        world.clock.sleep(Duration::from_secs(1)).await;
        assert_eq!(free_inodes().await, before + 2500);
    });
}
