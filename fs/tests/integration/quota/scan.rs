//! Setting a quota on an existing tree, and removing it.

use std::sync::atomic::{AtomicBool, Ordering};

use fs::InodeNo;
use futures_util::future::join;
use lockservice::{Locks as _, Mode, Span};
use tokio::sync::Notify;
use world::testing::virtual_time;

use super::{EDQUOT, EXDEV, append, count, limited, limits, rename, set, touch, usage};
use crate::common::{Mount, ROOT, Rng, Volume, close, errno, patient_config, two};

/// Creates `/tree` with four directories of 300 files each. Returns the directories, `/tree` first.
pub(super) async fn tree(m: &Mount) -> Vec<InodeNo> {
    let mut dirs = vec![m.dir(ROOT, "tree").await];
    for number in 0..4 {
        let dir = m.dir(dirs[number / 2], &format!("d{number}")).await;
        for file in 0..300 {
            m.file(dir, &file.to_string(), &vec![1; file % 3]).await;
        }
        dirs.push(dir);
    }
    dirs
}

/// Starts to set a quota on a [`tree`], and cancels the call during its scan. The file `d0/2` is
/// locked meanwhile, so the scan cannot have charged it.
pub(super) async fn interrupt_set(volume: &Volume, m: &Mount, dirs: &[InodeNo]) {
    let file = Span::one(m.find(dirs[1], "2").await.unwrap().attributes.ino.lock());
    let blocker = volume.mount().await;
    let pin = blocker.clerk.acquire(file, file, Mode::Shared).await.unwrap();
    let scanning = Notify::new();
    tokio::select! {
        biased;
        () = scanning.notified() => {}
        result = m.fs.set_quota(dirs[0], limits(1, 1), |_| scanning.notify_one()) => {
            panic!("the scan ended: {result:?}");
        }
    }
    drop(pin);
    blocker.fs.close().await.unwrap();
}

#[virtual_time]
#[test]
async fn existing_tree_is_counted_with_each_inode_once() {
    let (volume, a, b) = two().await;
    let dirs = tree(&a).await;
    let linked = a.file(dirs[1], "linked", &[1; 50]).await;
    a.fs.link(linked, dirs[2], b"again").await.unwrap();
    a.fs.link(linked, ROOT, b"outside").await.unwrap();
    a.file(ROOT, "unrelated", &[1; 999]).await;
    set(&b, dirs[0], limits(1260, 2000)).await;
    assert_eq!(usage(&a, dirs[4]).await, (1250, 1206));
    assert_eq!(errno(append(&a, linked, 11).await), EDQUOT);
    append(&a, linked, 10).await.unwrap();
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn scan_misses_nothing_in_a_tree_that_changes() {
    let (volume, a, b) = two().await;
    let dirs = tree(&a).await;
    let is_done = AtomicBool::new(false);
    let scan = async {
        set(&b, dirs[0], limits(1 << 30, 1 << 20)).await;
        is_done.store(true, Ordering::SeqCst);
    };
    let change = async {
        let mut rng = Rng::new(3);
        for round in (0..).take_while(|_| !is_done.load(Ordering::SeqCst)) {
            let [from, to] = [0, 1].map(|_| dirs[1 + rng.below(4) as usize]);
            let (old, new) = (rng.below(300).to_string(), format!("new {round}"));
            let moved = rename(&a, (from, &old), (to, &new)).await;
            assert!(moved.is_ok() || [2, EXDEV].contains(&errno(moved)));
            a.file(from, &format!("made {round}"), b"xyz").await;
            tokio::task::yield_now().await;
        }
    };
    join(scan, change).await;
    assert_eq!(usage(&a, dirs[0]).await, count(&a, dirs[0]).await);
    close(volume, a, b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn growing_directory_does_not_prolong_the_scan() {
    let volume = Volume::new().await;
    let a = volume.mount_with(patient_config()).await;
    let b = volume.mount_with(patient_config()).await;
    let dirs = tree(&a).await;
    let (mut charged, mut created) = (0, 0);
    let grow = |entries| {
        charged += entries;
        let create = async {
            for number in created..created + 300 {
                touch(&a, dirs[4], &format!("new {number}")).await.unwrap();
            }
        };
        tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(create));
        created += 300;
    };
    b.fs.set_quota(dirs[0], limits(1 << 30, 1 << 20), grow).await.unwrap();
    // The directory is listed after two batches of directories.
    assert!(charged <= 1204 + 600, "{charged} of {created} new files were scanned");
    assert_eq!(usage(&a, dirs[0]).await, count(&a, dirs[0]).await);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn interrupted_set_limits_nothing_until_it_is_repeated() {
    let (volume, a, b) = two().await;
    let dirs = tree(&a).await;
    interrupt_set(&volume, &b, &dirs).await;
    assert!(!a.fs.quota(dirs[0]).await.unwrap().unwrap().is_complete);
    a.file(dirs[0], "allowed", b"content").await;
    assert_eq!(errno(rename(&a, (dirs[0], "d0"), (dirs[0], "moved")).await), EXDEV);
    // A renamed file is charged at once, because a running scan could have passed its new name.
    let before = usage(&a, dirs[0]).await;
    rename(&a, (dirs[1], "2"), (dirs[0], "file")).await.unwrap();
    assert_eq!(usage(&a, dirs[0]).await, (before.0 + 2, before.1 + 1));

    set(&a, dirs[0], limits(1, 1)).await;
    assert_eq!(usage(&b, dirs[0]).await, (1207, 1206));
    assert_eq!(errno(touch(&b, dirs[4], "refused").await), EDQUOT);
    rename(&a, (dirs[0], "d0"), (dirs[0], "moved")).await.unwrap();
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn files_of_a_removed_quota_join_no_later_one_by_accident() {
    let (volume, a, b) = two().await;
    let old = limited(&a, "old", limits(100, 10)).await;
    let file = a.file(old, "f", &[1; 100]).await;
    assert!(b.fs.remove_quota(old).await.unwrap());
    assert!(!b.fs.remove_quota(old).await.unwrap());
    let new = limited(&b, "new", limits(10, 10)).await;
    append(&a, file, 100).await.unwrap();
    assert_eq!(a.fs.quota(file).await.unwrap(), None);
    assert_eq!(usage(&a, new).await, (0, 1));
    a.fs.link(file, ROOT, b"outside").await.unwrap();
    set(&b, old, limits(200, 10)).await;
    assert_eq!(usage(&a, old).await, (200, 2));
    assert_eq!(errno(append(&a, file, 1).await), EDQUOT);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn nested_quotas_are_refused_without_a_trace() {
    let (volume, a, b) = two().await;
    let dir = limited(&a, "q", limits(100, 10)).await;
    for other in [ROOT, a.dir(dir, "inner").await] {
        let error = b.fs.set_quota(other, limits(1, 1), |_| {}).await.unwrap_err();
        assert!(error.to_string().contains("cannot be nested, and \"/q\""), "{error}");
    }
    assert_eq!(b.fs.quotas().await.unwrap().len(), 1);
    close(volume, a, b).await;
}
