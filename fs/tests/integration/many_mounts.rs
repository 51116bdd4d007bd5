//! More mounts than a new volume has journal slots.

use blockstore::{Fence, VirtualDisk};
use fs::layout::geometry::JOURNAL_SLOTS;

use crate::common::{ROOT, Volume};

#[tokio::test]
async fn slots_grow_and_a_late_mount_starts_with_few_requests() {
    let volume = Volume::new().await;
    let (mut mounts, mut messages) = (Vec::new(), 0);
    for number in 0..JOURNAL_SLOTS + 44 {
        let mount = volume.mount().await;
        mount.file(ROOT, &number.to_string(), b"data").await;
        mount.fs.sync().await.unwrap();
        messages = mount.fs.stats().lock_messages;
        mounts.push(mount);
    }
    assert!(messages < 200, "the last mount sent {messages} lock requests");
    let disk: std::sync::Arc<dyn VirtualDisk> = volume.disk.open(Fence(0));
    assert!(fs::mkfs::superblock(&disk).await.unwrap().log_slots > JOURNAL_SLOTS);
    assert_eq!(mounts[0].names(ROOT).await.len(), mounts.len());
    for mount in mounts {
        mount.fs.close().await.unwrap();
    }
    volume.check().await;
}
