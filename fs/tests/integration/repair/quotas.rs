//! A repair keeps the usage of quotas exact.

use blockstore::{Offset, PAGE};
use fs::{
    layout::geometry::{Extent, ExtentKind, MAX_CLASS, SegmentNo},
    quota::Limits,
};
use world::testing::virtual_time;

use super::fixture::Fixture;
use crate::common::errno;

/// The index, the record of quota 1, and the first ledger page of slot 0.
const INDEX: u64 = 0;
const RECORD: u64 = 1;
const LEDGER: u64 = 4096;

/// A volume in which `/dir` has a quota.
async fn with_quota() -> Fixture {
    let fixture = Fixture::new().await;
    let mount = fixture.volume.mount().await;
    let limits = Limits { bytes: Some(40_000), inodes: None };
    mount.fs.set_quota(fixture.ino("/dir"), limits, |_| {}).await.unwrap();
    mount.fs.close().await.unwrap();
    fixture
}

async fn damage_quota_page(fixture: &Fixture, page: u64) {
    let segment = SegmentNo::new(0xffff).unwrap();
    let extent = Extent::new(ExtentKind::Metadata, MAX_CLASS, segment, 1).unwrap();
    fixture.make_unreadable(Offset(extent.address().0 + page * PAGE)).await;
}

/// The bytes and inodes that the quota of `/dir` reports.
async fn usage(fixture: &Fixture) -> Option<(u64, u64)> {
    let mount = fixture.volume.mount().await;
    let quota = mount.fs.quota(fixture.ino("/dir")).await.unwrap();
    mount.fs.close().await.unwrap();
    quota.map(|quota| (quota.used_bytes, quota.used_inodes))
}

#[virtual_time]
#[test]
async fn lost_files_and_directories_leave_their_quota() {
    let fixture = with_quota().await;
    let (bytes, inodes) = usage(&fixture).await.unwrap();
    fixture.put(fixture.ino("/dir/b").address(), &[0xaa; 512]).await;
    fixture.remove_entry("/dir/sub").await;
    fixture.edit_inode("/a", |inode| inode.quota = u32::MAX).await;
    let (_, after) = fixture.repair().await;
    assert_eq!(after, fixture.expected(&after, &["/dir/b"], &["/dir/sub"]));
    assert_eq!(usage(&fixture).await, Some((bytes - 20_000, inodes - 2)));

    let mount = fixture.volume.mount().await;
    let file = mount.file(fixture.ino("/dir"), "fits", &[9; 25_000]).await;
    assert_eq!(errno(mount.fs.append(file, vec![9; 20_000].into()).await), 122);
    mount.fs.close().await.unwrap();
    fixture.volume.check().await;
}

#[virtual_time]
#[test]
async fn lost_quota_pages() {
    let fixture = with_quota().await;
    let before = usage(&fixture).await;
    damage_quota_page(&fixture, INDEX).await;
    damage_quota_page(&fixture, LEDGER).await;
    assert_eq!(fixture.repair().await.1, fixture.before);
    assert_eq!(usage(&fixture).await, before);

    damage_quota_page(&fixture, RECORD).await;
    assert_eq!(fixture.repair().await.1, fixture.before);
    assert_eq!(usage(&fixture).await, None);
}
