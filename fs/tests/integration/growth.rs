//! What the commands that concern a whole volume read, at two sizes.

use std::{sync::Arc, time::Duration};

use blockstore::{Fence, VirtualDisk};
use fs::{InodeNo, check::check, permissions::User, scan_tree};
use world::testing::{sleep, virtual_time};

use crate::common::Volume;

/// A volume with `count` directories that each have `files` empty files with long names.
async fn filled(count: u32, files: u32) -> Arc<dyn VirtualDisk> {
    let volume = Volume::new().await;
    let mount = volume.mount().await;
    for number in 0..count {
        let directory = mount.dir(InodeNo::ROOT, &number.to_string()).await;
        for file in 0..files {
            mount.file(directory, &format!("{file:0250}"), b"").await;
        }
    }
    mount.fs.close().await.unwrap();
    volume.disk.open(Fence(u64::MAX))
}

#[virtual_time]
#[test]
async fn usage_reads_each_inode_of_a_large_directory_once() {
    let mut bytes = Vec::new();
    for files in [2000, 20_000] {
        let (disk, mut seen) = (filled(1, files).await, 0);
        let root = User { uid: 0, gid: 0, groups: Vec::new(), umask: 0 };
        scan_tree(&disk, InodeNo::ROOT, &root, &mut |_| seen += 1).await.unwrap();
        assert_eq!(seen, files + 2);
        bytes.push(disk.traffic().read_bytes);
    }
    assert!(bytes[1] <= 12 * bytes[0], "{bytes:?}");
}

#[virtual_time]
#[test]
async fn fsck_reads_directories_in_batches() {
    let mut reads = Vec::new();
    for directories in [200, 2000] {
        let disk = filled(directories, 1).await;
        assert!(check(Arc::clone(&disk), None).await.unwrap().is_clean());
        reads.push(disk.traffic().reads);
    }
    assert!(reads[1] - reads[0] < 180, "{reads:?}");
}

#[virtual_time]
#[test]
async fn statfs_counts_less_often_with_more_segments() {
    let mut counts = Vec::new();
    for segments in [10, 100] {
        let (volume, mut mounts) = (Volume::new().await, Vec::new());
        for number in 0..segments {
            mounts.push(volume.mount().await);
            mounts[number].dir(InodeNo::ROOT, &number.to_string()).await;
        }
        for mount in mounts {
            mount.fs.close().await.unwrap();
        }
        let (mount, mut count) = (volume.mount().await, 0);
        for _ in 0..40 {
            let reads = mount.disk.traffic().reads;
            let stats = mount.fs.statfs().await.unwrap();
            assert_eq!(stats.inodes - stats.free_inodes, segments as u64 + 1);
            count += u32::from(mount.disk.traffic().reads > reads);
            sleep(Duration::from_millis(1100)).await;
        }
        counts.push(count);
    }
    assert!(counts[0] >= 20 && counts[1] <= 4, "{counts:?}");
}
