//! Inode flags and birth time. Flags are set on one mount and take effect on the other.

use fs::{Allocate, InodeFlags, InodeNo, Node, RenameMode, SetAttributes, SetTime, XattrMode};
use world::{
    Wall,
    testing::{sleep, virtual_time},
};

use super::{EPERM, crash};
use crate::common::{ME, Mount, ROOT, Volume, close, errno, two};

fn set(change: impl FnOnce(&mut SetAttributes)) -> SetAttributes {
    let mut set = SetAttributes::default();
    change(&mut set);
    set
}

fn touch() -> SetAttributes {
    set(|set| (set.atime, set.mtime) = (Some(SetTime::Now), Some(SetTime::Now)))
}

/// Asserts that everything both flags forbid fails for `ino`. The file is named "f", next to
/// "other".
async fn assert_protected(m: &Mount, ino: InodeNo) {
    let epoch = Some(SetTime::At(Wall { seconds: 0, nanos: 0 }));
    for change in [
        set(|set| set.size = Some(0)),
        set(|set| set.mode = Some(0o600)),
        set(|set| set.uid = Some(1)),
        set(|set| set.gid = Some(1)),
        set(|set| set.mtime = epoch),
    ] {
        assert_eq!(errno(m.fs.setattr(ino, change).await), EPERM, "{change:?}");
    }
    assert_eq!(errno(m.fs.check_open_for_write(ino, false).await), EPERM);
    assert_eq!(errno(m.fs.write(ino, 0, "x".into()).await), EPERM);
    assert_eq!(errno(m.fs.write_mapped(ino, 0, "x".into()).await), EPERM);
    assert_eq!(errno(m.fs.allocate(ino, 0, 1, Allocate::Punch).await), EPERM);
    assert_eq!(errno(m.fs.allocate(ino, 0, 1, Allocate::Zero { keep_size: true }).await), EPERM);
    assert_eq!(errno(m.fs.setxattr(ino, b"user.b", b"", XattrMode::Set, ME).await), EPERM);
    assert_eq!(errno(m.fs.removexattr(ino, b"user.a").await), EPERM);
    assert_eq!(errno(m.fs.link(ino, ROOT, b"g").await), EPERM);
    assert_eq!(errno(m.fs.unlink(ROOT, b"f").await), EPERM);
    for mode in [RenameMode::Replace, RenameMode::Exchange] {
        assert_eq!(errno(m.fs.rename(ROOT, b"f", ROOT, b"other", mode).await), EPERM);
        assert_eq!(errno(m.fs.rename(ROOT, b"other", ROOT, b"f", mode).await), EPERM);
    }
    assert!(m.fs.create_or_open(ROOT, b"f", 0o644, ME, true).await.is_err());
}

#[virtual_time]
#[test]
async fn flags_protect_files_on_every_mount() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", b"kept").await;
    a.file(ROOT, "other", b"").await;
    a.fs.setxattr(ino, b"user.a", b"", XattrMode::Set, ME).await.unwrap();
    let reserve = Allocate::Reserve { keep_size: true };

    a.fs.set_flags(ino, InodeFlags::APPEND).await.unwrap();
    assert_protected(&b, ino).await;
    b.fs.check_open_for_write(ino, true).await.unwrap();
    b.fs.append(ino, "+".into()).await.unwrap();
    b.fs.write(ino, 5, "+".into()).await.unwrap();
    b.fs.allocate(ino, 0, 9000, reserve).await.unwrap();
    b.fs.setattr(ino, touch()).await.unwrap();

    a.fs.set_flags(ino, InodeFlags::IMMUTABLE).await.unwrap();
    assert_protected(&b, ino).await;
    assert_eq!(errno(b.fs.check_open_for_write(ino, true).await), EPERM);
    assert_eq!(errno(b.fs.append(ino, "+".into()).await), EPERM);
    assert_eq!(errno(b.fs.allocate(ino, 0, 9000, reserve).await), EPERM);
    assert_eq!(errno(b.fs.setattr(ino, touch()).await), EPERM);
    let more = InodeFlags::IMMUTABLE | InodeFlags::NODUMP;
    assert_eq!(errno(b.fs.set_flags(ino, more).await), EPERM);
    assert_eq!(b.content(ino).await, b"kept++");

    b.fs.set_flags(ino, InodeFlags::default()).await.unwrap();
    a.fs.unlink(ROOT, b"f").await.unwrap();
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn flags_protect_directory_entries() {
    let (volume, a, b) = two().await;
    let dir = a.dir(ROOT, "d").await;
    let inside = a.file(dir, "f", b"").await;
    a.dir(dir, "sub").await;
    for (flag, can_add) in [(InodeFlags::IMMUTABLE, false), (InodeFlags::APPEND, true)] {
        let outside = a.file(ROOT, &format!("o{can_add}"), b"").await;
        a.fs.set_flags(dir, flag).await.unwrap();
        let replace = RenameMode::Replace;
        assert_eq!(errno(b.fs.unlink(dir, b"f").await), EPERM);
        assert_eq!(errno(b.fs.rmdir(dir, b"sub").await), EPERM);
        assert_eq!(errno(b.fs.rmdir(ROOT, b"d").await), EPERM);
        assert_eq!(errno(b.fs.rename(dir, b"f", ROOT, b"g", replace).await), EPERM);
        let name = format!("o{can_add}");
        assert_eq!(errno(b.fs.rename(ROOT, name.as_bytes(), dir, b"f", replace).await), EPERM);
        let added = [
            b.fs.create(dir, b"1", 0o644, ME).await.map(drop),
            b.fs.make(dir, b"2", Node::directory(0o755), ME).await.map(drop),
            b.fs.link(outside, dir, b"3").await.map(drop),
            b.fs.rename(ROOT, name.as_bytes(), dir, b"4", replace).await,
            b.fs.create_unnamed(dir, 0o644, ME).await.map(drop),
        ];
        let expected = if can_add { Ok(()) } else { Err(EPERM) };
        assert_eq!(added.map(|added| added.map_err(|error| error.errno())), [expected; 5]);
        b.fs.write(inside, 0, "contents are not protected".into()).await.unwrap();
    }
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn inherited_flags_and_btime_survive_crash() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let inherited = InodeFlags::NODUMP | InodeFlags::NOATIME;
    m.fs.set_flags(ROOT, inherited | InodeFlags::APPEND).await.unwrap();
    let created = m.fs.create(ROOT, b"f", 0o644, ME).await.unwrap().attributes;
    sleep(std::time::Duration::from_millis(1)).await;
    m.fs.write(created.ino, 0, "x".into()).await.unwrap();
    m.content(created.ino).await;
    m.fs.fsync(created.ino).await.unwrap();

    let m = crash(&volume, &m).await;
    let statx = m.fs.statx(created.ino).await.unwrap();
    assert_eq!((statx.flags, statx.btime), (inherited, created.ctime));
    assert_eq!(statx.entry.attributes.atime, created.atime);
    assert_ne!(statx.entry.attributes.ctime, created.ctime);
}
