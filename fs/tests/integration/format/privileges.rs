//! When the set-group-id bit is cleared for a caller outside the file's group.

use fs::{Caller, InodeFlags, InodeNo, SetAttributes, XattrMode};
use world::testing::virtual_time;

use super::EPERM;
use crate::common::{Mount, ROOT, Volume, errno};

async fn chmod(m: &Mount, ino: InodeNo, mode: u32) {
    m.fs.setattr(ino, SetAttributes { mode: Some(mode), ..Default::default() }).await.unwrap();
}

async fn mode(m: &Mount, ino: InodeNo) -> u32 {
    m.fs.getattr(ino).await.unwrap().attributes.mode
}

#[virtual_time]
#[test]
async fn acl_clears_setgid_only_on_request() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let dir = m.dir(ROOT, "team").await;
    let entries = [[1, 0, 7, 0], [4, 0, 7, 0], [0x20, 0, 0, 0]].map(|entry| [entry, [0xff; 4]]);
    let acl = [&[2, 0, 0, 0], entries.as_flattened().as_flattened()].concat();
    let name = b"system.posix_acl_access";
    for (clear, expected) in [(false, 0o2770), (true, 0o770)] {
        chmod(&m, dir, 0o2755).await;
        m.fs.setxattr_as(dir, name, &acl, XattrMode::Set, clear).await.unwrap();
        assert_eq!(mode(&m, dir).await, expected);
    }
    chmod(&m, dir, 0o2755).await;
    m.fs.setxattr_as(dir, b"user.a", b"", XattrMode::Set, true).await.unwrap();
    m.fs.setxattr(dir, name, &acl, XattrMode::Set, Caller::default()).await.unwrap();
    assert_eq!(mode(&m, dir).await, 0o2770);
}

#[virtual_time]
#[test]
async fn non_member_write_clears_setgid() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let ino = m.file(ROOT, "f", b"x").await;
    for (before, group, after) in
        [(0o6666, 100, 0o2666), (0o2666, 5, 0o666), (0o2676, 100, 0o676), (0o666, 5, 0o666)]
    {
        chmod(&m, ino, before).await;
        let changed = m.fs.strip_privileges(ino, |gid| gid == group).await.unwrap();
        assert_eq!((mode(&m, ino).await, changed), (after, before != after));
    }
    chmod(&m, ino, 0o4777).await;
    m.fs.set_flags(ino, InodeFlags::IMMUTABLE).await.unwrap();
    assert_eq!(errno(m.fs.kill_privileges(ino, true).await), EPERM);
    assert_eq!(mode(&m, ino).await, 0o4777);
}
