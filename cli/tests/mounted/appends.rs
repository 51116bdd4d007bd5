//! Appends that one mount performs for others.

use std::{
    fs,
    io::Write as _,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use crate::{
    harness::{Cluster, eventually},
    sessions::crash,
};

fn open_log(path: &Path) -> fs::File {
    fs::File::options().append(true).create(true).open(path).unwrap()
}

#[test]
fn forwarded_record_is_visible_and_outlives_its_mount() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let appender = cluster.mount_second();
    let paths = [cluster.path("mnt/log"), cluster.path("mnt2/log")];
    let (mut files, mut expected) = (paths.each_ref().map(|path| open_log(path)), String::new());
    for number in 0..200 {
        let record = format!("{number} {}\n", "x".repeat(number));
        files[number % 2].write_all(record.as_bytes()).unwrap();
        expected += &record;
        assert_eq!(fs::read_to_string(&paths[0]).unwrap(), expected);
        assert_eq!(files[1].metadata().unwrap().len(), expected.len() as u64);
    }
    // Truncation takes the lock, in case a timeout has moved it.
    files[0].set_len(0).unwrap();
    files[1].write_all(b"unsynced").unwrap();
    cluster.crash_second(appender);
    assert_eq!(fs::read_to_string(&paths[0]).unwrap(), "unsynced");
}

#[test]
fn each_record_appears_once_when_the_holder_is_killed() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let holder = cluster.mount_second();
    let [data, mnt2] = ["data", "mnt2"].map(|name| cluster.text(name));
    fs::create_dir(cluster.path("mnt3")).unwrap();
    cluster.run(&["mount", &cluster.text("data"), &cluster.text("mnt3"), "--detach"]);
    let held = open_log(&cluster.path("mnt2/log"));
    held.sync_all().unwrap();
    let (stop, counts) = (AtomicBool::new(false), [AtomicU64::new(0), AtomicU64::new(0)]);
    let wait_for_more = || {
        let before = counts.each_ref().map(|count| count.load(Ordering::SeqCst));
        eventually(|| {
            let now = counts.each_ref().map(|count| count.load(Ordering::SeqCst));
            let has_grown = now[0] > before[0] + 100 && now[1] > before[1] + 100;
            has_grown.then_some(()).ok_or(format!("{now:?} records"))
        });
    };
    let mounts = ["mnt", "mnt3"];
    let files = mounts.map(|mount| open_log(&cluster.path(mount).join("log")));
    std::thread::scope(|scope| {
        for ((mount, mut file), count) in mounts.into_iter().zip(files).zip(&counts) {
            let stop = &stop;
            scope.spawn(move || {
                while !stop.load(Ordering::SeqCst) {
                    let record = format!("{mount} {}\n", count.load(Ordering::SeqCst));
                    file.write_all(record.as_bytes()).unwrap();
                    count.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        let progress = std::panic::catch_unwind(|| {
            wait_for_more();
            crash(&data, holder, &mnt2);
            wait_for_more();
        });
        stop.store(true, Ordering::SeqCst);
        progress.unwrap();
    });
    let log = fs::read_to_string(cluster.path("mnt/log")).unwrap();
    let counts = counts.map(AtomicU64::into_inner);
    for (mount, count) in mounts.into_iter().zip(counts) {
        let number = |line: &str| line.strip_prefix(mount)?.strip_prefix(' ')?.parse::<u64>().ok();
        assert!(log.lines().filter_map(number).eq(0..count), "the records of {mount}");
    }
    assert_eq!(log.lines().count() as u64, counts.iter().sum::<u64>());
}
