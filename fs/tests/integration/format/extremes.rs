//! Arguments at the limits of their types are stored exactly or rejected, and never cause a panic.

use fs::{Caller, InodeNo, Kind, Node, RenameMode, SetAttributes, SetTime, XattrMode};
use world::{Wall, testing::virtual_time};

use super::{EINVAL, stored_inode, write_raw};
use crate::common::{ME, ROOT, Volume, close, errno, two};

const LIMITS: [u64; 7] = [0, 1 << 24, 32_256, 1 << 40, (1 << 63) - 1, 1 << 63, u64::MAX];

fn times(at: Wall) -> SetAttributes {
    let at = Some(SetTime::At(at));
    SetAttributes { atime: at, mtime: at, ..SetAttributes::default() }
}

#[virtual_time]
#[test]
async fn extreme_times_are_exact_or_rejected() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", b"x").await;
    for seconds in [i64::MIN, -2, -1, i64::MAX] {
        for nanos in [0, 250_000_000, 999_999_999] {
            let at = Wall { seconds, nanos };
            a.fs.setattr(ino, times(at)).await.unwrap();
            let seen = b.fs.getattr(ino).await.unwrap().attributes;
            assert_eq!((seen.atime, seen.mtime), (at, at));
            // A read under the exclusive lock compares the access time with the present.
            a.fs.setattr(ino, times(at)).await.unwrap();
            a.content(ino).await;
        }
    }
    // If stored, such a time would make the inode unreadable.
    let invalid = times(Wall { seconds: 0, nanos: 1_000_000_000 });
    assert_eq!(errno(a.fs.setattr(ino, invalid).await), EINVAL);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn extreme_numbers_are_exact_or_rejected() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", b"x").await;
    for limit in LIMITS {
        let bad = InodeNo(limit);
        let refused = [
            a.fs.getattr(bad).await.map(drop),
            a.fs.statx(bad).await.map(drop),
            a.fs.lookup(bad, b"..").await.map(drop),
            a.fs.lookup_parent(bad).await.map(drop),
            a.fs.readdir(bad, limit, 1, true).await.map(drop),
            a.fs.open(bad, true).await,
            a.fs.create(bad, b"n", 0, ME).await.map(drop),
            a.fs.create_unnamed(bad, 0, ME).await.map(drop),
            a.fs.link(ino, bad, b"n").await.map(drop),
            a.fs.rmdir(bad, b"n").await,
            a.fs.rename(ROOT, b"f", bad, b"n", RenameMode::Replace).await,
            a.fs.setxattr(bad, b"user.n", b"", XattrMode::Set, ME).await,
        ];
        assert!(refused.iter().all(Result::is_err), "{limit}: {refused:?}");
        a.fs.forget(ino, limit);
        a.fs.readdir(ROOT, limit, usize::MAX, true).await.unwrap();
        let resized = a.fs.setattr(ino, SetAttributes { size: Some(limit), ..Default::default() });
        assert_eq!(resized.await.is_ok(), limit <= 1 << 44);
    }
    let max = u32::MAX;
    let node = Node { kind: Kind::BlockDevice, rdev: max, ..Node::file(max) };
    a.fs.make(ROOT, b"n", node, Caller { uid: max, gid: max, umask: 0 }).await.unwrap();
    let seen = b.find(ROOT, "n").await.unwrap().attributes;
    assert_eq!((seen.mode, seen.uid, seen.gid, seen.rdev), (0o7777, max, max, max));
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn maximum_link_count_gives_emlink() {
    const EMLINK: i32 = 31;
    let volume = Volume::new().await;
    let m = volume.mount().await;
    let (dir, file) = (m.dir(ROOT, "d").await, m.file(ROOT, "f", b"").await);
    m.dir(ROOT, "e").await;
    m.fs.close().await.unwrap();
    for ino in [dir, file] {
        let mut inode = stored_inode(&volume, ino).await;
        inode.links = u32::MAX;
        write_raw(&volume, ino.address(), &inode.encode()).await;
    }
    let m = volume.mount().await;
    assert_eq!(errno(m.fs.link(file, ROOT, b"g").await), EMLINK);
    assert_eq!(errno(m.fs.make(dir, b"s", Node::directory(0o755), ME).await), EMLINK);
    assert_eq!(errno(m.fs.rename(ROOT, b"e", dir, b"s", RenameMode::Replace).await), EMLINK);
}
