//! Names, and the owners and generations of the files behind them.

use fs::{InodeNo, RenameMode, SetAttributes, permissions::ACCESS_ACL};
use fuse::{Errno, FileSystem as _, Ino, OpenFlags, Process, XattrMode};
use tokio::join;
use world::{
    Time,
    testing::{sleep, virtual_time},
};

use super::{Machines, NAME, OWNER, after, model::Stalls, pause};
use crate::{
    convert::ino_out,
    kernel_cache::{
        kernel::Connection as _,
        names::{Names, Reply, SHORT_LIFETIME, Target},
        timing::REPLY_DELAY,
    },
};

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

/// Adds `count` names for the file, which the kernel then caches.
async fn with_cached_names(count: u32, lends: bool) -> Machines {
    let it = Machines::with_file(1, lends).await;
    for number in 0..count {
        it.other.link(it.file, InodeNo::ROOT, number.to_string().as_bytes()).await.unwrap();
    }
    it.other.sync().await.unwrap();
    // A loan or a recent revocation would allow only short lifetimes.
    for _ in 0..3 {
        it.kernel.resolve(NAME).await;
        pause(4000).await;
    }
    for number in 0..count {
        assert!(it.kernel.resolve(number.to_string().as_bytes()).await.is_some());
    }
    pause(6000).await;
    it
}

/// The transactions that the next path walk causes.
async fn cost_of_a_walk(it: &Machines) -> u64 {
    let operations = || it.kernel.mount.sessions.fs().stats().operations;
    let before = operations();
    assert!(it.kernel.resolve(b"0").await.is_some());
    operations() - before
}

#[virtual_time]
#[test]
async fn new_name_costs_the_same_at_any_size() {
    for lends in [false, true] {
        let mut costs = Vec::new();
        for count in [100, 1000] {
            let (it, mut cost) = (with_cached_names(count, lends).await, 0);
            for name in [b"a", b"b", b"c"] {
                assert_eq!(it.kernel.resolve(name).await, None);
                it.other.make(InodeNo::ROOT, name, fs::Node::file(0o644), OWNER).await.unwrap();
                cost += cost_of_a_walk(&it).await;
                assert!(it.kernel.resolve(name).await.is_some());
            }
            costs.push(cost);
        }
        assert_eq!(costs[0], costs[1], "with loans: {lends}");
    }
}

#[virtual_time]
#[test]
async fn series_of_removals_costs_one_full_check() {
    const COUNT: u32 = 5000;
    for lends in [false, true] {
        let (it, mut cost) = (with_cached_names(COUNT, lends).await, 0);
        for name in (1..10).map(|number| number.to_string().into_bytes()) {
            it.other.unlink(InodeNo::ROOT, &name).await.unwrap();
            cost += cost_of_a_walk(&it).await;
            assert_eq!(it.kernel.resolve(&name).await, None);
        }
        assert!(cost < u64::from(COUNT) * 11 / 10, "{cost} transactions");
    }
}

/// Whatever two mounts do to a directory, and in whichever order, the kernel resolves each name rightly.
#[virtual_time]
#[test]
async fn no_change_hides_behind_the_removal_stamp() {
    const NAMES: [&[u8]; 3] = [b"0", b"1", b"2"];
    const ROOT: InodeNo = InodeNo::ROOT;
    for lends in [false, true] {
        let it = with_cached_names(3, lends).await;
        let mut random = 1_u64;
        let mut below = |end: u64| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (random >> 33) % end
        };
        for step in 0..300 {
            let [name, other] = [below(3), below(3)].map(|index| NAMES[index as usize]);
            // Some of these fail, because a name exists or is missing.
            match below(6) {
                0 => drop(it.other.unlink(ROOT, name).await),
                1 => drop(it.other.rename(ROOT, name, ROOT, other, RenameMode::Replace).await),
                2 => drop(it.other.rename(ROOT, name, ROOT, other, RenameMode::Exchange).await),
                3 => it.set_root_time().await,
                _ => drop(it.other.make(ROOT, name, fs::Node::file(0o644), OWNER).await),
            }
            for name in NAMES.into_iter().filter(|_| step % 3 > 0) {
                let expected = it.other.resolve_name(ROOT, name).await.unwrap();
                let expected = expected.map(|(ino, _)| Ino(ino.0));
                assert_eq!(it.kernel.resolve(name).await, expected, "step {step}");
            }
            // After a change of a cached name, the directory caches none for ten seconds.
            pause([0, 1, 11_000, 11_000][below(4) as usize]).await;
            it.kernel.resolve(name).await;
        }
    }
}

/// Changes that are lost, as with a session or a lender, can leave the stamp as it was.
#[virtual_time]
#[test]
async fn equal_stamp_covers_only_names_from_under_the_lock() {
    let it = Machines::with_file(1, false).await;
    let file = it.other.getattr(it.file).await.unwrap().attributes;
    it.other.getattr(InodeNo::ROOT).await.unwrap();
    let stamp = it.other.locked_removal_stamp(InodeNo::ROOT);
    let (directory, received) = (Ino::ROOT, Time::ZERO);
    let (target, lease) = (Target::of(&file), SHORT_LIFETIME);
    let reply = Reply { directory, name: NAME, target, received, lease, long: None, stamp };
    let record = |names: &mut Names, reply| assert_eq!(names.record(reply, received), lease);
    for (event, suspects) in [
        ("none", 0),
        ("absent", 1),
        ("loan", 1),
        ("overtaken", 1),
        ("lost session", 1),
        ("rename", 1),
        ("reload", 1),
    ] {
        let mut names = Names::new(0);
        record(&mut names, reply);
        match event {
            "absent" => record(&mut names, Reply { target: Target::Absent, ..reply }),
            "loan" => record(&mut names, Reply { stamp: None, ..reply }),
            "overtaken" => {
                names.removed((directory, NAME), received + REPLY_DELAY);
                record(&mut names, reply);
            }
            "lost session" => names.all_revoked(received),
            "rename" => names.renamed((directory, NAME), (directory, b"new"), false, received),
            "reload" => names.restore(&names.save()),
            _ => {}
        }
        names.stamped(directory, stamp);
        names.revoked(directory, received);
        assert_eq!(names.to_compare(directory, stamp).len(), suspects, "{event}");
    }
}

impl Machines {
    async fn set_root_time(&self) {
        let set = SetAttributes { mtime: Some(fs::SetTime::Now), ..SetAttributes::default() };
        self.other.setattr(InodeNo::ROOT, set).await.unwrap();
    }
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

/// The kernel checked the old owner, and learned the new one while the request was in its queue.
#[virtual_time]
#[test]
async fn delayed_request_of_a_hidden_old_owner_changes_nothing() {
    let it = after_chown().await;
    it.kernel.step(|cache| {
        cache.hides_callers = true;
        cache.is_unreachable = true;
        cache.delays_requests = true;
    });
    let chmod = it.kernel.fchmod(OWNER.uid, Stalls { before_request: 5000, ..Stalls::default() });
    assert_eq!(join!(chmod, after(1, it.kernel.stat(Stalls::default()))).0, Err(Errno::STALE));
    assert_eq!(it.other.getattr(it.file).await.unwrap().attributes.mode, 0o644);
    it.kernel.step(|cache| cache.delays_requests = false);
    assert_eq!(it.kernel.fchmod(NEW_OWNER, Stalls::default()).await, Ok(()));
}

/// The kernel has looked up the successor of the caller's file. A delayed request may have been
/// checked before that, so only a prompt one is left to the kernel.
#[virtual_time]
#[test]
async fn delayed_removal_spares_another_users_file_in_a_sticky_directory() {
    for (is_delayed, expected) in [(false, Ok(())), (true, Err(Errno::PERM))] {
        let it = Machines::with_file(1, false).await;
        let (mount, other) = (&it.kernel.mount, &it.other);
        let made = other.make(InodeNo::ROOT, b"tmp", fs::Node::directory(0o1777), OWNER).await;
        let directory = made.unwrap().attributes.ino;
        mount.lookup(Ino::ROOT, b"tmp").await.unwrap();
        let create = async |uid| {
            let owner = fs::Caller { uid, ..OWNER };
            other.make(directory, NAME, fs::Node::file(0o644), owner).await.unwrap();
            mount.getattr(ino_out(directory), None, Process::UNKNOWN).await.unwrap();
            // After a verification has found a changed name, the directory caches none for a while.
            pause(60_000).await;
            mount.lookup(ino_out(directory), NAME).await.unwrap();
        };
        create(Process::UNKNOWN.caller().uid).await;
        other.unlink(directory, NAME).await.unwrap();
        create(NEW_OWNER).await;
        it.kernel.step(|cache| cache.delays_requests = is_delayed);
        assert_eq!(mount.unlink(ino_out(directory), NAME).await, expected);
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
        let set =
            it.kernel.mount.setxattr(it.kernel.ino, ACCESS_ACL, &acl, XattrMode::Set, owner.into());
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
        mount.getattr(old, None, Process::UNKNOWN).await.err(),
        mount.open(old, OpenFlags::default()).await.err(),
        mount.readlink(old).await.err(),
        mount.listxattr(old).await.err(),
        mount.getxattr(old, b"user.a").await.err(),
        mount.setxattr(old, b"user.a", b"", XattrMode::Set, Process::UNKNOWN).await.err(),
        mount.inode_flags(old).await.err(),
        mount.link(old, Ino::ROOT, b"link").await.err(),
        mount.lookup(old, b"name").await.err(),
    ];
    assert_eq!(errors, [Some(Errno::STALE); 10]);
}
