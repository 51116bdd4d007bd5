//! More mounts than a new volume has journal slots.

use std::sync::Arc;

use blockstore::{Fence, VirtualDisk, testing::MemoryDisk};
use fs::layout::geometry::JOURNAL_SLOTS;
use world::{World, testing::simulate};

use crate::common::{ROOT, Volume};

#[test]
fn slots_grow_and_a_late_mount_starts_with_few_requests() {
    simulate(|world| write_from(world, JOURNAL_SLOTS as usize + 44));
}

/// Run it with `make t T=ten_thousand PROFILE=ci ARGS=--ignored`.
#[test]
#[ignore = "takes minutes"]
fn ten_thousand_mounts_write_at_once() {
    simulate(|world| write_from(world, 10_000));
}

async fn write_from(world: World, count: usize) {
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
