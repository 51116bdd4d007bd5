//! Large syncs use the journal while their write-back is stalled. Time is simulated.

use std::{sync::Arc, time::Duration};

use blockstore::{Fence, PAGE, testing::MemoryDisk};
use bytes::Bytes;
use fs::{Config, InodeNo, RenameMode, SetAttributes};
use lockservice::Locks as _;
use world::{World, testing::simulate};

use crate::common::{FaultyDisk, Mount, ROOT, Volume};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

struct Setup {
    volume: Volume,
    mount: Mount,
    disk: Arc<FaultyDisk>,
    ino: InodeNo,
}

impl Setup {
    /// A mount with a file of `length` ones on the disk.
    async fn new(world: World, length: usize) -> Self {
        let volume = Volume::in_world(world, MemoryDisk::new()).await;
        let (mount, disk) = volume.mount_faulty_with(Config::default()).await;
        let ino = mount.file(ROOT, "file", &vec![1; length]).await;
        mount.fs.sync().await.unwrap();
        Self { volume, mount, disk, ino }
    }

    async fn write(&self, offset: usize, length: usize, byte: u8) {
        self.mount.fs.write(self.ino, offset as u64, vec![byte; length].into()).await.unwrap();
    }

    /// Whether a sync of the file returns within a second.
    async fn syncs(&self) -> bool {
        let world = &self.volume.world;
        let deadline = world.clock.now() + Duration::from_secs(1);
        world.until(deadline, self.mount.fs.fsync(self.ino)).await.map(Result::unwrap).is_ok()
    }

    async fn resize(&self, size: usize) {
        let change = SetAttributes { size: Some(size as u64), ..SetAttributes::default() };
        self.mount.fs.setattr(self.ino, change).await.unwrap();
    }

    /// The content of the file after a crash of the mount and a power loss.
    async fn recovered(&self) -> Vec<u8> {
        self.volume.disk.fence(Fence(self.mount.clerk.session().0));
        self.volume.disk.crash_to_flushed();
        self.volume.locks.kill(self.mount.clerk.session()).await.unwrap();
        let next = self.volume.mount().await;
        let content = next.content(self.ino).await;
        next.fs.close().await.unwrap();
        content
    }

    /// The content of the file after an unmount.
    async fn closed(&self) -> Vec<u8> {
        self.mount.fs.close().await.unwrap();
        self.volume.check().await;
        self.volume.mount().await.content(self.ino).await
    }
}

#[test]
fn sync_of_128_kib_needs_only_the_journal() {
    simulate(|world| async move {
        let setup = Setup::new(world, 64 * KIB).await;
        let _stall = setup.disk.chains.write().await;
        setup.write(100, 128 * KIB, 2).await;
        assert!(setup.syncs().await);
        assert_eq!(*setup.disk.stalled_requests.borrow(), 0);
        assert!(setup.recovered().await == [vec![1; 100], vec![2; 128 * KIB]].concat());
    });
}

#[test]
fn large_syncs_continue_in_a_stall() {
    for crashes in [true, false] {
        simulate(|world| async move {
            let setup = Setup::new(world, MIB).await;
            let stall = setup.disk.chains.write().await;
            let mut expected = vec![1; MIB];
            for (offset, length, byte) in [(KIB, 500 * KIB, 2), (9 * KIB, 5 * MIB, 3), (0, MIB, 4)]
            {
                setup.write(offset, length, byte).await;
                expected.resize(expected.len().max(offset + length), 0);
                expected[offset..offset + length].fill(byte);
                assert!(setup.syncs().await, "{length} bytes");
            }
            let _stall = crashes.then_some(stall);
            let found = if crashes { setup.recovered().await } else { setup.closed().await };
            assert!(found == expected);
        });
    }
}

#[test]
fn sync_does_not_wait_for_background_write_back() {
    simulate(|world| async move {
        let setup = Setup::new(world.clone(), MIB).await;
        let _stall = setup.disk.chains.write().await;
        setup.write(0, 10, 2).await;
        world.clock.sleep(2 * Config::default().data_push_after).await;
        assert!(*setup.disk.stalled_requests.borrow() > 0);
        assert!(setup.syncs().await);
        assert_eq!(setup.recovered().await[..11], [2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 1]);
    });
}

#[test]
fn renamed_file_does_not_hold_up_commits() {
    simulate(|world| async move {
        let setup = Setup::new(world, KIB).await;
        let _stall = setup.disk.chains.write().await;
        setup.mount.file(ROOT, "new", &vec![2; MIB]).await;
        setup.mount.fs.rename(ROOT, b"new", ROOT, b"other", RenameMode::Replace).await.unwrap();
        setup.write(0, 1, 2).await;
        assert!(setup.syncs().await);
    });
}

#[test]
fn growth_in_a_stall_exposes_no_truncated_data() {
    simulate(|world| async move {
        let setup = Setup::new(world, 64 * KIB).await;
        let _stall = setup.disk.chains.write().await;
        setup.resize(4 * KIB).await;
        // With this, the last page lies beyond a hole.
        setup.write(60 * KIB, 4 * KIB, 2).await;
        assert!(setup.syncs().await);
        let expected = [vec![1; 4 * KIB], vec![0; 56 * KIB], vec![2; 4 * KIB]].concat();
        assert!(setup.recovered().await == expected);
    });
}

#[test]
fn crash_keeps_no_part_of_a_large_append() {
    simulate(|world| async move {
        let setup = Setup::new(world, KIB).await;
        let _stall = setup.disk.chains.write().await;
        setup.mount.fs.append(setup.ino, Bytes::from(vec![2; 3 * MIB])).await.unwrap();
        assert!(!setup.syncs().await);
        assert_eq!(setup.recovered().await.len(), KIB);
    });
}

#[test]
fn sync_that_does_not_fit_leaves_the_journal_to_others() {
    simulate(|world| async move {
        let setup = Setup::new(world, KIB).await;
        let stall = setup.disk.chains.write().await;
        for index in 0..40 {
            setup.write(index * MIB, MIB, 2).await;
        }
        assert!(!setup.syncs().await);
        let other = setup.mount.file(ROOT, "other", &vec![3; MIB]).await;
        setup.mount.fs.fsync(other).await.unwrap();
        drop(stall);
        assert!(setup.closed().await == vec![2; 40 * MIB]);
    });
}

#[test]
fn synced_file_is_not_throttled_behind_stalled_data() {
    simulate(|world| async move {
        let setup = Setup::new(world.clone(), KIB).await;
        assert!(setup.syncs().await);
        let _stall = setup.disk.chains.write().await;
        let bulk = setup.mount.file(ROOT, "bulk", b"").await;
        let block = Bytes::from(vec![2; 64 * KIB]);
        for offset in (0..).step_by(block.len()) {
            let write = setup.mount.fs.write(bulk, offset, block.clone());
            if world.until(world.clock.now() + Duration::from_secs(1), write).await.is_err() {
                break;
            }
        }
        setup.write(0, 128 * KIB, 3).await;
        assert!(setup.syncs().await);
    });
}

#[test]
fn late_write_does_not_undo_a_sync() {
    simulate(|world| async move {
        let setup = Setup::new(world.clone(), 256 * KIB).await;
        *setup.disk.delays_next_data.lock() = Some(world);
        setup.write(0, 256 * KIB, 2).await;
        assert!(setup.syncs().await);
        setup.write(0, PAGE as usize, 3).await;
        setup.mount.fs.sync().await.unwrap();
        assert!(setup.closed().await == [vec![3; 4 * KIB], vec![2; 252 * KIB]].concat());
    });
}

#[test]
fn lock_stays_until_a_late_write_has_arrived() {
    simulate(|world| async move {
        let setup = Setup::new(world.clone(), 256 * KIB).await;
        let other = setup.volume.mount().await;
        *setup.disk.delays_next_data.lock() = Some(world);
        setup.write(0, 256 * KIB, 2).await;
        assert!(setup.syncs().await);
        other.fs.write(setup.ino, 0, vec![3; 256 * KIB].into()).await.unwrap();
        other.fs.close().await.unwrap();
        assert!(setup.closed().await == vec![3; 256 * KIB]);
    });
}
