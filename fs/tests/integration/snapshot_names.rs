//! What a mount lets the kernel cache of `.snapshots`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use blockstore::{Fence, VirtualDisk};
use fs::{Error, OpenedSnapshot, SnapshotSource};
use world::testing::virtual_time;

use crate::{
    common::{ROOT, Volume},
    follow::stop_writers,
};

/// One snapshot with the name "latest".
struct Latest(u32, Arc<dyn VirtualDisk>);

#[async_trait]
impl SnapshotSource for Latest {
    async fn list(&self) -> Result<Vec<(u32, String)>, Error> {
        Ok(vec![(self.0, "latest".to_owned())])
    }

    async fn open(&self, id: u32) -> Result<OpenedSnapshot, Error> {
        let opened = OpenedSnapshot { disk: Arc::clone(&self.1), is_automatic: false };
        if id == self.0 { Ok(opened) } else { Err(Error::Stale) }
    }
}

#[virtual_time]
#[test]
async fn name_of_a_snapshot_is_never_cached() {
    let volume = Volume::new().await;
    let mount = volume.mount().await;
    let mut modified = Vec::new();
    for (id, name) in [(1, "one"), (2, "two")] {
        mount.file(ROOT, name, b"content").await;
        stop_writers(&volume).await;
        mount.fs.show_snapshots(Arc::new(Latest(id, volume.disk.copy().open(Fence(u64::MAX)))));
        let hidden = mount.find(ROOT, ".snapshots").await.unwrap().attributes;
        let latest = mount.find(hidden.ino, "latest").await.unwrap();
        assert!(latest.valid_until <= volume.world.clock.now());
        assert!(mount.find(latest.attributes.ino, name).await.is_some());
        modified.push(hidden.mtime);
    }
    assert!(modified[0] < modified[1]);
}

/// Snapshots of one disk that are named after their ids. The list may be cached for an hour.
struct Numbered {
    disk: Arc<dyn VirtualDisk>,
    count: AtomicU32,
    lists: AtomicU32,
    opens: AtomicU32,
}

#[async_trait]
impl SnapshotSource for Numbered {
    async fn list(&self) -> Result<Vec<(u32, String)>, Error> {
        self.lists.fetch_add(1, SeqCst);
        Ok((1..=self.count.load(SeqCst)).map(|id| (id, id.to_string())).collect())
    }

    async fn open(&self, _: u32) -> Result<OpenedSnapshot, Error> {
        self.opens.fetch_add(1, SeqCst);
        Ok(OpenedSnapshot { disk: Arc::clone(&self.disk), is_automatic: false })
    }

    fn list_lifetime(&self) -> Duration {
        Duration::from_secs(3600)
    }
}

#[virtual_time]
#[test]
async fn many_snapshots_are_listed_and_opened_once() {
    let volume = Volume::new().await;
    let mount = volume.mount().await;
    mount.file(ROOT, "file", b"content").await;
    stop_writers(&volume).await;
    let source = Arc::new(Numbered {
        disk: volume.disk.copy().open(Fence(u64::MAX)),
        count: AtomicU32::new(12),
        lists: AtomicU32::new(0),
        opens: AtomicU32::new(0),
    });
    mount.fs.show_snapshots(source.clone());
    let has_file = async |id: u32| {
        let hidden = mount.find(ROOT, ".snapshots").await.unwrap().attributes.ino;
        let root = mount.find(hidden, &id.to_string()).await.unwrap().attributes.ino;
        mount.find(root, "file").await.is_some()
    };
    for id in (1..=12).chain(1..=12) {
        assert!(has_file(id).await);
    }
    assert_eq!([source.lists.load(SeqCst), source.opens.load(SeqCst)], [1, 12]);
    source.count.store(13, SeqCst);
    assert!(has_file(13).await, "the cached list hides a new snapshot");
}
