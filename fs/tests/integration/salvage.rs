//! Journal replay without a lock table, and the names of affected files.

use std::{collections::BTreeMap, sync::Arc};

use blockstore::{Fence, VirtualDisk};
use bytes::Bytes;
use fs::salvage::{Journals, find_files, replay_all_journals};
use lockservice::Locks as _;
use world::testing::virtual_time;

use crate::common::{Mount, ROOT, Volume, two};

/// Loses the lock service with the sessions of `mounts`, and replays the journals.
async fn salvage(volume: &Volume, mounts: &[&Mount]) -> (Volume, Journals) {
    for mount in mounts {
        volume.disk.fence(Fence(mount.clerk.session().0));
    }
    let copy = Volume::on(volume.disk.clone()).await;
    // The new lock service must not reuse the fenced session IDs.
    for _ in mounts {
        copy.locks.open("fenced").await.unwrap().close().await.unwrap();
    }
    let disk: Arc<dyn VirtualDisk> = volume.disk.open(Fence(u64::MAX));
    // The first run is interrupted before it clears the journals.
    replay_all_journals(&volume.world, &disk).await.unwrap();
    let result = replay_all_journals(&volume.world, &disk).await.unwrap();
    result.clear(&disk).await.unwrap();
    volume.disk.crash_to_flushed();
    copy.check().await;
    (copy, result)
}

#[virtual_time]
#[test]
async fn synced_changes_are_replayed_and_named() {
    let (volume, a, b) = two().await;
    let directory = a.dir(ROOT, "directory").await;
    let file = a.file(directory, "file", b"only in the journal").await;
    a.fs.fsync(file).await.unwrap();
    let (volume, result) = salvage(&volume, &[&a, &b]).await;
    assert_eq!((result.journals.len(), result.undecided.len()), (1, 0));
    assert!(result.replayed.contains(&file));
    assert_eq!(volume.mount().await.content(file).await, b"only in the journal");

    let disk: Arc<dyn VirtualDisk> = volume.disk.open(Fence(u64::MAX));
    let by_inode = BTreeMap::from([(directory, 1)]);
    let is_data = |at| fs::layout::geometry::is_data_page(at).then_some(2);
    let found = find_files(&disk, &by_inode, is_data, 3, || {}).await.unwrap();
    let expected = [("/directory".to_owned(), 1), ("/directory/file".to_owned(), 2)];
    assert_eq!(found, expected.into());
}

#[virtual_time]
#[test]
async fn released_grant_does_not_undo_a_later_write() {
    // The second writer's change is in its journal, or only in place.
    for closes in [false, true] {
        let (volume, a, b) = two().await;
        let file = a.file(ROOT, "file", b"first").await;
        a.fs.fsync(file).await.unwrap();
        b.fs.write(file, 0, Bytes::from(vec![7; 100_000])).await.unwrap();
        b.fs.fsync(file).await.unwrap();
        if closes {
            b.fs.close().await.unwrap();
        }
        let (volume, result) = salvage(&volume, &[&a, &b]).await;
        assert_eq!(result.journals.len(), if closes { 1 } else { 2 });
        assert!(volume.mount().await.content(file).await == vec![7; 100_000], "closes: {closes}");
    }
}
