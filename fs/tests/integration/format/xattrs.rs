//! Extended attributes beyond the first page.

use std::collections::BTreeMap;

use blockstore::testing::MemoryDisk;
use fs::{
    Config, Error, InodeNo, Node, SetAttributes, XattrMode,
    check::{Finding, check},
    layout::{
        text::TextPage,
        xattrs::overflow::{INDEX_PAGES, page_address},
    },
};
use tokio::sync::Semaphore;
use world::testing::virtual_time;

use super::{ENOSPC, crash, raw_disk, stored_inode, write_raw};
use crate::common::{ME, Mount, ROOT, Volume, close, errno, two};

const MAX: usize = 64 << 10;

fn value(seed: usize, length: usize) -> Vec<u8> {
    (0..length).map(|at| (at % 251 + seed) as u8).collect()
}

async fn set(m: &Mount, ino: InodeNo, name: &str, value: &[u8]) -> Result<(), Error> {
    m.fs.setxattr(ino, name.as_bytes(), value, XattrMode::Set, ME).await
}

async fn all(m: &Mount, ino: InodeNo) -> BTreeMap<String, Vec<u8>> {
    let mut all = BTreeMap::new();
    for name in m.fs.listxattr(ino).await.unwrap() {
        let value = m.fs.getxattr(ino, &name).await.unwrap().to_vec();
        assert!(all.insert(String::from_utf8(name).unwrap(), value).is_none());
    }
    all
}

#[virtual_time]
#[test]
async fn large_values_match_a_model() {
    const LENGTHS: [usize; 11] = [MAX, 0, 4064, 256, 4065, 3900, 257, 8128, 2000, 60_000, 1];
    let volume = Volume::new().await;
    let mut writer = volume.mount().await;
    let reader = volume.mount_with(Config { cache_bytes: 32 << 10, ..Config::default() }).await;
    let ino = writer.file(ROOT, "f", b"").await;
    let mut model = BTreeMap::new();
    for step in 0..90 {
        let name = format!("user.{}", step % 7);
        if step % 5 == 4 && model.remove(&name).is_some() {
            writer.fs.removexattr(ino, name.as_bytes()).await.unwrap();
        } else {
            let value = value(step, LENGTHS[step % LENGTHS.len()]);
            set(&writer, ino, &name, &value).await.unwrap();
            model.insert(name, value);
        }
        if step % 30 == 14 {
            writer.fs.fsync(ino).await.unwrap();
            writer = crash(&volume, &writer).await;
        }
        if step % 15 == 14 {
            assert!(all(&reader, ino).await == model, "step {step}");
        }
    }
    let name = model.iter().find(|(_, value)| value.len() > 4064).unwrap().0.as_bytes();
    assert_eq!(errno(writer.fs.setxattr(ino, name, b"", XattrMode::Create, ME).await), 17);
    writer.fs.setxattr(ino, name, b"", XattrMode::Replace, ME).await.unwrap();
    close(volume, writer, reader).await;
}

#[virtual_time]
#[test]
async fn overflow_extent_fills_and_is_freed() {
    let (volume, a, b) = crate::common::two_without_loans().await;
    let ino = a.file(ROOT, "f", b"").await;
    for i in 0..28 {
        set(&a, ino, &format!("user.{i}"), &value(i, MAX)).await.unwrap();
    }
    assert_eq!(errno(set(&a, ino, "user.more", &value(0, MAX)).await), ENOSPC);
    a.fs.removexattr(ino, b"user.9").await.unwrap();
    set(&a, ino, "user.more", &value(99, MAX)).await.unwrap();

    assert_eq!(b.fs.listxattr(ino).await.unwrap().len(), 28);
    let reads = b.disk.traffic().reads;
    assert!(b.fs.getxattr(ino, b"user.more").await.unwrap() == value(99, MAX));
    assert_eq!(b.disk.traffic().reads - reads, 1, "one read for the whole value");

    b.fs.close().await.unwrap();
    let used = volume.disk.used();
    a.fs.unlink(ROOT, b"f").await.unwrap();
    a.fs.close().await.unwrap();
    assert!(volume.disk.used() + 28 * MAX as u64 <= used);
    volume.check().await;
}

#[virtual_time]
#[test]
async fn names_fit_the_listxattr_limit() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", b"").await;
    let name = |i: usize| format!("user.{i:0250}");
    for i in 0..256 {
        set(&a, ino, &name(i), b"v").await.unwrap();
    }
    assert_eq!(errno(set(&a, ino, "u", b"").await), ENOSPC);
    set(&a, ino, &name(200), b"replaced").await.unwrap();
    let names = b.fs.listxattr(ino).await.unwrap();
    assert_eq!(names.iter().map(|name| name.len() + 1).sum::<usize>(), MAX);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn large_acls_inherit_and_follow_chmod() {
    let (volume, a, b) = two().await;
    let entry = |tag: u8, id: u32| [[tag, 0, 7, 0], id.to_le_bytes()].concat();
    let users = (0..400).flat_map(|id| entry(2, id));
    let classes = [4, 0x10, 0x20].into_iter().flat_map(|tag| entry(tag, u32::MAX));
    let acl: Vec<u8> =
        [2, 0, 0, 0].into_iter().chain(entry(1, u32::MAX)).chain(users).chain(classes).collect();
    set(&a, ROOT, "system.posix_acl_default", &acl).await.unwrap();
    // The two inherited lists together are the first use of an overflow extent.
    let dir = a.fs.make(ROOT, b"d", Node::directory(0o777), ME).await.unwrap().attributes.ino;
    assert!(all(&b, dir).await.into_values().eq([acl.clone(), acl.clone()]));

    let ino = a.file(dir, "f", b"").await;
    a.fs.removexattr(ino, b"system.posix_acl_access").await.unwrap();
    set(&a, ino, "user.filler", &[0; 4040]).await.unwrap();
    set(&a, ino, "system.posix_acl_access", &acl).await.unwrap();
    set(&a, ino, "security.capability", &[1; 20]).await.unwrap();
    b.fs.setattr(ino, SetAttributes { mode: Some(0o770), ..Default::default() }).await.unwrap();
    b.fs.kill_privileges(ino, true).await.unwrap();
    let left = all(&a, ino).await;
    assert_eq!((left.len(), left["system.posix_acl_access"][acl.len() - 6]), (2, 0));
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn full_disk_rejects_only_new_values() {
    let volume = Volume::on(MemoryDisk::with_capacity(17 << 20)).await;
    let (m, _) = volume.mount_faulty(16 << 20, Semaphore::MAX_PERMITS).await;
    let ino = m.file(ROOT, "f", b"").await;
    let mut count = 0;
    let full = loop {
        match set(&m, ino, &format!("user.{count}"), &value(count, MAX)).await {
            Ok(()) => count += 1,
            Err(error) => break error,
        }
        // Metadata counts against the disk only once it is journaled.
        m.fs.sync_metadata().await.unwrap();
    };
    assert!(full.errno() == ENOSPC && (2..28).contains(&count), "{full} after {count} values");
    set(&m, ino, "user.0", &value(77, MAX)).await.unwrap();
    m.fs.removexattr(ino, b"user.1").await.unwrap();
    m.fs.close().await.unwrap();
    volume.check().await;
    let left = all(&volume.mount().await, ino).await;
    assert!(left.len() == count - 1 && left["user.0"] == value(77, MAX));
}

#[virtual_time]
#[test]
async fn damaged_xattrs_are_detected() {
    for page in [0, INDEX_PAGES + 1] {
        let volume = Volume::new().await;
        let m = volume.mount().await;
        let ino = m.file(ROOT, "f", b"").await;
        set(&m, ino, "user.v", &value(0, 10_000)).await.unwrap();
        m.fs.close().await.unwrap();
        let extent = stored_inode(&volume, ino).await.xattr_overflow.unwrap();
        write_raw(&volume, page_address(extent, page), TextPage::of(b"cut").bytes()).await;

        let findings = check(raw_disk(&volume), None).await.unwrap().findings;
        assert!(matches!(findings[..], [Finding::BadInode { ino: bad, .. }] if bad == ino));
        let read = volume.mount().await.fs.getxattr(ino, b"user.v").await;
        assert!(matches!(read, Err(Error::Damaged(_))), "{read:?}");
    }
}
