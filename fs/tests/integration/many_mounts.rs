//! More mounts than a new volume has journal slots.

use std::sync::Arc;

use blockstore::{Fence, VirtualDisk, testing::MemoryDisk};
use fs::layout::geometry::JOURNAL_SLOTS;
use futures_util::future::BoxFuture;
use world::{Task, Tasks, World};

use crate::{
    clock::simulate,
    common::{ROOT, Volume},
};

/// Runs dedicated work on the shared runtime. A runtime for each mount would exceed the limit on
/// open files.
struct SharedRuntime(Arc<dyn Tasks>);

impl Tasks for SharedRuntime {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        self.0.spawn(name, future)
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    fn thread(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) {
        self.0.thread(name, work);
    }
}

#[test]
fn slots_grow_and_a_late_mount_starts_with_few_requests() {
    simulate(|world| write_from(world, JOURNAL_SLOTS as usize + 44));
}

#[test]
#[ignore = "takes minutes"]
fn ten_thousand_mounts_write_at_once() {
    simulate(|world| write_from(world, 10_000));
}

#[expect(clippy::print_stdout, reason = "the capacity guide quotes these counts")]
async fn write_from(world: World, count: usize) {
    let world = World { tasks: Arc::new(SharedRuntime(Arc::clone(&world.tasks))), ..world };
    // Each mount gets a space grant of 256 MiB, and no time passes in which to return it.
    let volume = Volume::in_world(world, MemoryDisk::with_capacity(4 << 40)).await;
    let mut mounts = Vec::new();
    for number in 0..count {
        let mount = volume.mount().await;
        mount.file(ROOT, &number.to_string(), b"data").await;
        mount.fs.sync().await.unwrap();
        let messages = mount.fs.stats().lock_messages;
        // Every slot of a new volume is tried before more are added, which locks out version 4.
        let search = if number <= JOURNAL_SLOTS as usize { u64::from(JOURNAL_SLOTS) } else { 0 };
        assert!(messages < 200 + search, "mount {number} sent {messages} lock requests");
        if (number + 1).is_multiple_of(1000) {
            println!("mount {number}: {messages} lock requests");
        }
        mounts.push(mount);
    }
    let disk: Arc<dyn VirtualDisk> = volume.disk.open(Fence(0));
    assert!(fs::mkfs::superblock(&disk).await.unwrap().log_slots as usize >= count);
    assert_eq!(mounts[0].names(ROOT).await.len(), mounts.len());
    for mount in mounts {
        mount.fs.close().await.unwrap();
    }
    volume.check().await;
}
