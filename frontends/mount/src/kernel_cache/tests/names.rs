//! Names, and the owners and generations of the files behind them.

use fs::{InodeNo, RenameMode, SetAttributes, permissions::ACCESS_ACL};
use fuse::{Errno, FileSystem as _, Ino, OpenFlags, Process, XattrMode};
use tokio::join;
use world::internal::testing::{sleep, virtual_time};

use super::{Machines, NAME, OWNER, after, model::Stalls, pause};
use crate::kernel_cache::{kernel::Connection as _, names::SHORT_LIFETIME};

const NEW_OWNER: u32 = 8;

async fn after_chown() -> Machines {
    let it = Machines::with_file(1, false).await;
    it.set_elsewhere(SetAttributes { uid: Some(NEW_OWNER), ..SetAttributes::default() }).await;
    it
}

#[virtual_time]
#[test]
async fn changed_names_are_seen_at_once() {
    let it = Machines::with_file(1, false).await;
    assert_eq!(it.kernel.resolve(b"new").await, None);
    it.other
        .rename(InodeNo::ROOT, NAME, InodeNo::ROOT, b"new", RenameMode::NoReplace)
        .await
        .unwrap();
    assert_eq!(it.kernel.resolve(NAME).await, None);
    assert_eq!(it.kernel.resolve(b"new").await, Some(it.kernel.ino));
}

#[virtual_time]
#[test]
async fn new_owner_is_refused_only_briefly() {
    for (is_hidden, is_unreachable) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let it = after_chown().await;
        it.kernel.step(|cache| cache.hides_callers = is_hidden);
        it.kernel.step(|cache| cache.is_unreachable = is_unreachable);
        sleep(SHORT_LIFETIME).await;
        it.kernel.resolve(NAME).await;
        assert_eq!(it.kernel.fchmod(NEW_OWNER, Stalls::default()).await, Ok(()));
    }
}

#[virtual_time]
#[test]
async fn old_owner_changes_nothing() {
    // The earlier `stat` overtakes the request, after the kernel's check.
    for (is_hidden, stat_at, errno) in
        [(false, 500, Errno::PERM), (false, 1, Errno::PERM), (true, 500, Errno::STALE)]
    {
        let it = after_chown().await;
        it.kernel.step(|cache| cache.hides_callers = is_hidden);
        let chmod =
            it.kernel.fchmod(OWNER.uid, Stalls { before_request: 200, ..Stalls::default() });
        assert_eq!(join!(chmod, after(stat_at, it.kernel.stat(Stalls::default()))).0, Err(errno));
        assert_eq!(it.other.getattr(it.file).await.unwrap().attributes.mode, 0o644);
    }
}

#[virtual_time]
#[test]
async fn hidden_old_owner_wins_no_race() {
    let it = Machines::with_file(1, false).await;
    it.kernel.step(|cache| cache.hides_callers = true);
    let delays = [0, 1, 60, 500];
    for number in 0..2 * delays.len().pow(4) {
        let [stat_at, after_reply, chmod_at, before_request] =
            [0, 2, 4, 6].map(|shift| delays[number >> shift & 3]);
        let (old, new) = (OWNER.uid + number as u32, NEW_OWNER + number as u32);
        it.set_elsewhere(SetAttributes { uid: Some(new), ..SetAttributes::default() }).await;
        let before = it.other.getattr(it.file).await.unwrap().attributes;
        let stat = it.kernel.stat(Stalls { after_reply, ..Stalls::default() });
        let chmod = it.kernel.fchmod(old, Stalls { before_request, ..Stalls::default() });
        let discard_reply = async {
            if number >> 8 == 1 {
                it.kernel.expire_attributes(it.kernel.ino);
            }
        };
        let (changed, ..) =
            join!(after(chmod_at, chmod), after(stat_at, stat), after(stat_at + 1, discard_reply));
        assert!(matches!(changed, Err(Errno::PERM | Errno::STALE)), "{number}: {changed:?}");
        it.kernel.stat(Stalls::default()).await;
        assert_eq!(it.other.getattr(it.file).await.unwrap().attributes, before, "{number}");
        assert_eq!(it.kernel.fchmod(new, Stalls::default()).await, Ok(()), "{number}");
    }
}

#[virtual_time]
#[test]
async fn acl_keeps_setgid_only_for_the_group_at_its_change() {
    // The owner, the group and the others may read and write.
    let acl = [2, 0x6_0001, !0, 0x6_0004, !0, 0x6_0020, !0].map(u32::to_le_bytes).concat();
    let owner = fuse::Caller { uid: OWNER.uid, gid: OWNER.gid };
    for head_start in 0..100 {
        let it = Machines::with_file(1, false).await;
        it.set_elsewhere(SetAttributes { mode: Some(0o2644), ..SetAttributes::default() }).await;
        let set = it.kernel.mount.setxattr(it.kernel.ino, ACCESS_ACL, &acl, XattrMode::Set, owner);
        let chgrp = async {
            for _ in 0..head_start {
                tokio::task::yield_now().await;
            }
            let change = SetAttributes { gid: Some(99), ..SetAttributes::default() };
            it.other.setattr(it.file, change).await.unwrap().attributes.mode
        };
        let (set, mode_at_chgrp) = join!(set, chgrp);
        assert_eq!(set, Ok(()));
        let mode = it.other.getattr(it.file).await.unwrap().attributes.mode;
        assert_eq!(mode, if mode_at_chgrp == 0o2644 { 0o666 } else { 0o2666 }, "{head_start}");
    }
}

#[virtual_time]
#[test]
async fn reused_number_is_stale() {
    let it = Machines::with_file(1, false).await;
    it.other.release(it.file);
    it.other.unlink(InodeNo::ROOT, NAME).await.unwrap();
    pause(10_000).await;
    for attempt in 0.. {
        assert!(attempt < 100_000, "the inode number was never reused");
        let new = it.other.make(InodeNo::ROOT, NAME, fs::Node::file(0o644), OWNER).await.unwrap();
        if new.attributes.ino == it.file {
            break;
        }
        it.other.unlink(InodeNo::ROOT, NAME).await.unwrap();
    }
    let mount = &it.kernel.mount;
    let old = it.kernel.ino;
    let errors = [
        it.kernel.fchmod(OWNER.uid, Stalls::default()).await.err(),
        mount.getattr(old, None).await.err(),
        mount.open(old, OpenFlags::default()).await.err(),
        mount.readlink(old).await.err(),
        mount.listxattr(old).await.err(),
        mount.getxattr(old, b"user.a").await.err(),
        mount.setxattr_by(old, b"user.a", b"", XattrMode::Set, Process::UNKNOWN).await.err(),
        mount.inode_flags(old).await.err(),
        mount.link(old, Ino::ROOT, b"link").await.err(),
        mount.lookup(old, b"name").await.err(),
    ];
    assert_eq!(errors, [Some(Errno::STALE); 10]);
}
