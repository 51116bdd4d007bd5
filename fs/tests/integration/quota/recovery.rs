//! Quotas after crashes, and in `fsck`.

use std::time::Duration;

use blockstore::{Durability, Fence, Offset, PAGE, VirtualDisk as _};
use bytes::Bytes;
use fs::{
    InodeNo,
    check::{Finding, check},
    layout::{
        geometry::{Extent, ExtentKind, SegmentNo},
        inode::InodeBlock,
    },
};

use lockservice::Locks as _;
use world::testing::{timeout, virtual_time};

use super::{
    EDQUOT, append, count, limited, limits, resize,
    scan::{interrupt_set, tree},
    set, touch, usage,
};
use crate::common::{Mount, ROOT, Volume, errno};

/// Kills `m` together with the disk's unflushed writes. Returns the mount that recovered it.
async fn crash(volume: &Volume, m: &Mount, seed: u64) -> Mount {
    let dead = m.clerk.session();
    m.clerk.abandon();
    volume.disk.fence(Fence(dead.0));
    volume.disk.crash(seed);
    let other = volume.mount().await;
    volume.locks.kill(dead).await.unwrap();
    other
}

async fn findings(volume: &Volume) -> Vec<Finding> {
    let mut findings = check(volume.disk.open(Fence(u64::MAX)), None).await.unwrap().findings;
    findings.retain(Finding::is_damage);
    findings
}

#[virtual_time]
#[test]
async fn usage_is_exact_after_a_crash_at_any_request() {
    for requests in (0..60).step_by(3) {
        let volume = Volume::new().await;
        let m = volume.mount().await;
        let dir = limited(&m, "q", limits(1 << 20, 100)).await;
        volume.disk.break_after(requests);
        let work = async {
            for round in 0..12 {
                let synced = touch(&m, dir, &format!("synced {round}")).await?;
                let dirty = touch(&m, dir, &format!("dirty {round}")).await?;
                append(&m, synced, 3000 * round).await?;
                append(&m, dirty, 777).await?;
                m.fs.fsync(synced).await?;
                resize(&m, synced, 100).await?;
                if round % 3 == 2 {
                    m.fs.sync().await?;
                }
            }
            Ok::<_, fs::Error>(())
        };
        // The work hangs once the disk stops responding. The crash ends it.
        let _ = timeout(Duration::from_millis(150), work).await;
        let other = crash(&volume, &m, requests).await;
        assert_eq!(usage(&other, dir).await, count(&other, dir).await, "{requests} requests");
        other.fs.close().await.unwrap();
        assert_eq!(findings(&volume).await, [], "{requests} requests");
    }
}

#[virtual_time]
#[test]
async fn grant_and_lost_data_of_a_dead_mount_return_to_the_quota() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let dir = limited(&m, "q", limits(100_000, 10)).await;
    let file = m.file(dir, "f", &[1; 10_000]).await;
    m.fs.fsync(file).await.unwrap();
    append(&m, file, 90_000).await.unwrap();
    m.fs.sync_metadata().await.unwrap();
    let other = crash(&volume, &m, 1).await;
    assert_eq!(usage(&other, dir).await, (10_000, 2));
    // This mount takes over the dead mount's journal slot, and with it the ledger.
    let successor = volume.mount().await;
    append(&other, file, 50_000).await.unwrap();
    append(&successor, file, 40_000).await.unwrap();
    assert_eq!(errno(append(&successor, file, 1).await), EDQUOT);
    crate::common::close(volume, other, successor).await;
}

#[virtual_time]
#[test]
async fn set_is_repeated_after_a_crash_during_its_scan() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let dirs = tree(&m).await;
    m.fs.close().await.unwrap();
    let tool = volume.mount().await;
    interrupt_set(&volume, &tool, &dirs).await;
    tool.fs.sync_metadata().await.unwrap();
    let other = crash(&volume, &tool, 1).await;
    assert!(!other.fs.quota(dirs[0]).await.unwrap().unwrap().is_complete);
    assert_eq!(findings(&volume).await, []);
    set(&other, dirs[0], limits(5000, 5000)).await;
    assert_eq!(usage(&other, dirs[0]).await, (1200, 1205));
    other.fs.close().await.unwrap();
    volume.check().await;
}

async fn edit_inode(volume: &Volume, ino: InodeNo, edit: impl FnOnce(&mut InodeBlock)) {
    let disk = volume.disk.open(Fence(u64::MAX));
    let block = disk.read(ino.address(), 512).await.unwrap();
    let mut inode = InodeBlock::decode(&block).unwrap().unwrap();
    edit(&mut inode);
    let block = Bytes::copy_from_slice(&inode.encode());
    disk.write(ino.address(), vec![block], Durability::Now).await.unwrap();
}

#[virtual_time]
#[test]
async fn fsck_reports_wrong_usage_and_its_remedy_works() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let dir = limited(&m, "q", limits(5000, 10)).await;
    let (file, inner) = (m.file(dir, "f", &[1; 100]).await, m.dir(dir, "inner").await);
    let outside = m.file(ROOT, "outside", b"").await;
    m.fs.close().await.unwrap();
    let texts = async || findings(&volume).await.iter().map(Finding::to_string).collect::<Vec<_>>();

    edit_inode(&volume, file, |inode| inode.size += 1).await;
    let found = texts().await;
    assert!(found.len() == 1 && found[0].contains("recorded usage"), "{found:?}");
    edit_inode(&volume, inner, |inode| inode.quota = 0).await;
    let found = texts().await;
    assert!(found.len() == 2 && found[1].contains("that of its parent"), "{found:?}");

    let m = volume.mount().await;
    m.fs.remove_quota(dir).await.unwrap();
    set(&m, dir, limits(5000, 10)).await;
    assert_eq!(usage(&m, dir).await, (101, 3));
    m.fs.close().await.unwrap();
    volume.check().await;

    for (number, text) in [(77, "number that is free"), (u32::MAX, "invalid quota number")] {
        edit_inode(&volume, outside, |inode| inode.quota = number).await;
        let found = texts().await;
        assert!(found.len() == 1 && found[0].contains(text), "{found:?}");
    }
}

#[virtual_time]
#[test]
async fn quota_with_a_damaged_page_can_be_set_again() {
    let extent = Extent::new(ExtentKind::Metadata, 28, SegmentNo::new(65_535).unwrap(), 1).unwrap();
    // The record of quota 1, and the first ledger page of journal slot 0.
    for page in [1, 4096] {
        let volume = Volume::new().await;
        let m = volume.mount().await;
        let dir = limited(&m, "q", limits(100, 10)).await;
        let file = m.file(dir, "f", &[1; 60]).await;
        m.fs.close().await.unwrap();
        let at = Offset(extent.address().0 + page * PAGE);
        let noise = vec![Bytes::from(vec![0xa5; PAGE as usize])];
        volume.disk.open(Fence(u64::MAX)).write(at, noise, Durability::Now).await.unwrap();
        let is_reported =
            |it: &Finding| matches!(it, Finding::BadBlock { at: bad, .. } if *bad == at);
        assert!(findings(&volume).await.iter().any(is_reported), "page {page}");

        let m = volume.mount().await;
        assert!(m.fs.remove_quota(dir).await.unwrap());
        set(&m, dir, limits(100, 10)).await;
        assert_eq!(usage(&m, dir).await, (60, 2));
        assert_eq!(errno(append(&m, file, 41).await), EDQUOT);
        m.fs.close().await.unwrap();
        assert_eq!(findings(&volume).await, [], "page {page}");
    }
}
