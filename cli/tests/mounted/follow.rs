//! Read replicas (`-o follow`) on real mounts.

use std::{
    fs, io,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::Path,
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};

use rustix::io::Errno;

use crate::{
    harness::{Cluster, Frozen, assert_rejected, describe, eventually, kill, plumeria},
    timers::{DEADLINE, ENDLESS_LEASE},
};

const MAX_LAG_SECONDS: f64 = 3.0;

/// A cluster with a writer on `mnt` and a read replica on `mnt2`.
fn start(flags: &[&str]) -> Cluster {
    let cluster = Cluster::new();
    cluster.start(flags);
    fs::write(cluster.path("mnt/first"), "first").unwrap();
    cluster.run(&[
        "mount",
        &cluster.text("data"),
        &cluster.text("mnt2"),
        "-o",
        "follow=3s",
        "--detach",
    ]);
    assert_eq!(fs::read_to_string(cluster.path("mnt2/first")).unwrap(), "first");
    cluster
}

fn wait_for_text(path: &Path, text: &str) {
    eventually(|| match fs::read_to_string(path) {
        Ok(found) if found == text => Ok(()),
        other => Err(format!("{}: {other:?}", path.display())),
    });
}

fn lag(cluster: &Cluster) -> f64 {
    let mut value = [0; 32];
    let length = rustix::fs::getxattr(cluster.path("mnt2"), "system.plumeria.lag", &mut value);
    str::from_utf8(&value[..length.unwrap()]).unwrap().parse().unwrap()
}

/// The bytes that a process has written, which include its replies to the kernel.
fn replied_bytes(pid: u32) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{pid}/io")).unwrap();
    counters.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
}

#[test]
fn replica_follows_without_a_session_and_keeps_its_cache() {
    let cluster = start(&[]);
    let (path, data) = (|name: &str| cluster.path(name), cluster.text("data"));
    let large = vec![7; 8 << 20];
    fs::write(path("mnt/large"), &large).unwrap();
    fs::write(path("mnt/first"), "second").unwrap();
    wait_for_text(&path("mnt2/first"), "second");
    let replica = cluster.pid("mount-mnt2");
    let cold = replied_bytes(replica);
    assert!(fs::read(path("mnt2/large")).unwrap() == large);
    let warm = replied_bytes(replica);
    assert!(warm - cold >= 8 << 20);

    // A replica that held the file's lock would block this write until the test times out.
    let frozen = Frozen::new(replica);
    fs::write(path("mnt/first"), "third").unwrap();
    drop(frozen);
    wait_for_text(&path("mnt2/first"), "third");
    assert!(fs::read(path("mnt2/large")).unwrap() == large);
    assert!(replied_bytes(replica) - warm < 4 << 20, "the unchanged file was read again");

    let refused = fs::write(path("mnt2/first"), "x").unwrap_err();
    assert_eq!(refused.kind(), io::ErrorKind::ReadOnlyFilesystem);
    assert!(!cluster.status().to_string().contains("mnt2"));
    assert_eq!(cluster.json(&["snapshot", "ls", &data])[0]["snapshots"], serde_json::json!([]));
    assert_rejected(&["mount", &data, "x", "-o", "follow,snapshot=a"], 2, "either");
    cluster.run(&["umount", &cluster.text("mnt2")]);
    cluster.run(&["fsck", &data]);
    cluster.stop();
}

/// The writer replaces or overwrites 20 files in turn. No file may be a whole turn behind an earlier read.
#[test]
fn replica_shows_one_point_in_time() {
    let cluster = start(&[]);
    let path = |mount: &str, number: u64| cluster.path(&format!("{mount}/{}", number % 20));
    let write = |number: u64| {
        let text = format!("{number:08}").repeat(400);
        if number > 20 && number % 2 == 1 {
            let file = fs::File::options().write(true).open(path("mnt", number)).unwrap();
            return file.write_all_at(text.as_bytes(), 0).unwrap();
        }
        fs::write(cluster.path("mnt/new"), text).unwrap();
        fs::rename(cluster.path("mnt/new"), path("mnt", number)).unwrap();
    };
    let read = |slot: u64| {
        let text = fs::read_to_string(path("mnt2", slot)).unwrap();
        assert!(text == text[..8].repeat(400), "file {slot} is mixed");
        let number: u64 = text[..8].parse().unwrap();
        assert_eq!(number % 20, slot, "this is another file's content");
        number
    };
    (0..20).for_each(write);
    fs::write(cluster.path("mnt/first"), "ready").unwrap();
    wait_for_text(&cluster.path("mnt2/first"), "ready");
    let is_done = AtomicBool::new(false);
    let check = || {
        let (mut newest, mut steps) = (0, 0);
        let deadline = std::time::Instant::now() + DEADLINE;
        for slot in (0..20).cycle() {
            let number = read(slot);
            assert!(number + 20 > newest, "{number} was read after {newest}");
            steps += u32::from(number > newest + 20);
            newest = newest.max(number);
            assert!(std::time::Instant::now() < deadline, "only {steps} steps");
            if steps == 6 {
                return;
            }
        }
    };
    thread::scope(|scope| {
        scope.spawn(|| (20..).take_while(|_| !is_done.load(Relaxed)).for_each(write));
        let results = [scope.spawn(check), scope.spawn(check)].map(thread::ScopedJoinHandle::join);
        is_done.store(true, Relaxed);
        assert!(results.iter().all(Result::is_ok));
    });
}

#[test]
fn open_file_never_shows_the_next_file_with_its_number() {
    let cluster = start(&[]);
    let path = |name: &str| cluster.path(name);
    fs::write(path("mnt/old"), "old").unwrap();
    wait_for_text(&path("mnt2/old"), "old");
    let mut direct = fs::OpenOptions::new();
    std::os::unix::fs::OpenOptionsExt::custom_flags(
        &mut direct,
        rustix::fs::OFlags::DIRECT.bits() as i32,
    );
    let old = direct.read(true).open(path("mnt2/old")).unwrap();
    let number = old.metadata().unwrap().ino();
    fs::remove_file(path("mnt/old")).unwrap();

    // A new mount allocates from the start of the inode segment.
    cluster.stop();
    cluster.start(&[]);
    let create = |name: &String| {
        fs::write(path("mnt").join(name), "new").unwrap();
        fs::metadata(path("mnt").join(name)).unwrap().ino() == number
    };
    let new =
        (0..100).map(|index| format!("new{index}")).find(create).expect("the number is reused");
    fs::write(path("mnt/first"), "ready").unwrap();
    wait_for_text(&path("mnt2/first"), "ready");
    let read_old = || {
        let mut bytes = [0; 4096];
        let length = old.read_at(&mut bytes, 0).unwrap();
        bytes[..length].to_vec()
    };
    assert_eq!(read_old(), b"old");
    let new_file = fs::File::open(path("mnt2").join(&new)).unwrap();
    assert_eq!(io::read_to_string(&new_file).unwrap(), "new");
    assert_eq!(read_old(), b"old");
    let (old, new_file) = (old.metadata().unwrap(), new_file.metadata().unwrap());
    assert!(old.ino() == number && old.nlink() == 0 && new_file.ino() != number);

    // The kernel's cache of the new file is still invalidated.
    fs::write(path("mnt").join(&new), "newer").unwrap();
    wait_for_text(&path("mnt2").join(&new), "newer");
}

#[test]
fn replaced_files_stay_readable_until_their_time_ends() {
    let cluster = start(&[]);
    let path = |name: &str| cluster.path(name);
    let (data, brief) = (cluster.text("data"), cluster.text("brief"));
    fs::create_dir(&brief).unwrap();
    fs::copy("/bin/bash", path("mnt/program")).unwrap();
    fs::write(path("mnt/shard"), vec![1; 4 << 20]).unwrap();
    fs::write(path("mnt/first"), "written").unwrap();
    cluster.run(&["mount", &data, &brief, "-o", "follow=3s,keep_deleted=1s", "--detach"]);
    let wait_for = |text| ["mnt2/first", "brief/first"].map(|it| wait_for_text(&path(it), text));
    wait_for("written");
    let mut program = Command::new(path("mnt2/program"));
    let program = program.args(["-c", "read line; printf '%q' $line"]);
    let mut program = program.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let [kept, expiring] =
        ["mnt2/shard", "brief/shard"].map(|it| fs::File::open(path(it)).unwrap());
    for name in ["program", "shard"] {
        fs::write(path("mnt/new"), "replaced").unwrap();
        fs::rename(path("mnt/new"), path("mnt").join(name)).unwrap();
    }
    fs::write(path("mnt/first"), "replaced").unwrap();
    wait_for("replaced");

    eventually(|| expiring.metadata().err().ok_or_else(String::new));
    let error = expiring.read_at(&mut [0; 4096], 0).unwrap_err();
    assert_eq!(Errno::from_io_error(&error), Some(Errno::STALE));
    let mut content = vec![0; 4 << 20];
    kept.read_exact_at(&mut content, 0).unwrap();
    assert!(content == vec![1; 4 << 20]);
    io::Write::write_all(program.stdin.as_mut().unwrap(), b"word\n").unwrap();
    assert_eq!(program.wait_with_output().unwrap().stdout, b"word");
    assert_eq!(fs::read_to_string(path("mnt2/shard")).unwrap(), "replaced");
    drop(expiring);
    cluster.run(&["umount", &brief]);
}

#[test]
fn running_replica_allows_revert_and_repair_but_not_deletion() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let (data, mnt2) = (cluster.text("data"), cluster.text("mnt2"));
    cluster.run(&["volume", "create", &data, "other"]);
    cluster.run(&["snapshot", "create", &data, "empty", "--volume", "other"]);
    cluster.run(&["mount", &data, &mnt2, "-o", "volume=other,follow=3s", "--detach"]);
    cluster.run(&["snapshot", "revert", &data, "empty", "--volume", "other"]);
    cluster.run(&["fsck", &data, "--repair", "--volume", "other"]);
    let delete = ["volume", "delete", &data, "other", "--with-snapshots"];
    assert_rejected(&delete, 1, "read replica");

    // A replica that misses the deletion fails its calls, and does not let them wait.
    let frozen = Frozen::new(cluster.pid("mount-mnt2"));
    cluster.run(&delete);
    drop(frozen);
    eventually(|| {
        fs::metadata(cluster.path("mnt2/name"))
            .err()
            .filter(|it| Errno::from_io_error(it) == Some(Errno::IO))
            .ok_or_else(String::new)
    });
    cluster.run(&["umount", &mnt2]);
}

#[test]
fn calls_wait_while_the_lag_exceeds_its_bound() {
    let cluster = start(&["--processes", "--lease", ENDLESS_LEASE]);
    let frozen = Frozen::new(cluster.pid("coordinator-1"));
    eventually(|| (lag(&cluster) > MAX_LAG_SECONDS).then_some(()).ok_or_else(String::new));
    thread::scope(|scope| {
        let reader = scope.spawn(|| fs::read_to_string(cluster.path("mnt2/first")).unwrap());
        thread::sleep(Duration::from_millis(500));
        let has_waited = !reader.is_finished();
        drop(frozen);
        assert_eq!((has_waited, reader.join().unwrap().as_str()), (true, "first"));
    });
    eventually(|| (lag(&cluster) < MAX_LAG_SECONDS).then_some(()).ok_or_else(String::new));
}

#[test]
fn health_names_a_replica_while_it_waits() {
    let cluster = start(&["--processes", "--lease", ENDLESS_LEASE]);
    let await_health = |is_waiting: bool| {
        eventually(|| {
            let health = describe(&plumeria(&["health", &cluster.text("data")]));
            let is_named = health.contains("is waiting for a newer snapshot");
            if is_named == is_waiting { Ok(()) } else { Err(health) }
        });
    };
    // A frozen writer keeps the barrier, so nothing can be published.
    let frozen = eventually(|| {
        fs::write(cluster.path("mnt/first"), "second").unwrap();
        let frozen = Frozen::new(cluster.pid("mount-mnt"));
        thread::sleep(Duration::from_secs_f64(MAX_LAG_SECONDS + 1.0));
        if lag(&cluster) > MAX_LAG_SECONDS {
            Ok(frozen)
        } else {
            Err("it froze too late".to_owned())
        }
    });
    await_health(true);
    drop(frozen);
    await_health(false);
}

#[test]
fn dead_publisher_keeps_no_locks_for_its_lease() {
    let cluster = start(&["--processes", "--lease", ENDLESS_LEASE]);
    let sessions = || format!("{:?}", cluster.json(&["sessions", &cluster.text("data")]));
    // A writer that is frozen with unpublished changes keeps the publisher's session open.
    let frozen = eventually(|| {
        fs::write(cluster.path("mnt/busy"), "busy").unwrap();
        let frozen = Frozen::new(cluster.pid("mount-mnt"));
        thread::sleep(Duration::from_secs(2));
        let listed = sessions();
        if listed.contains("snapshot for") { Ok(frozen) } else { Err(listed) }
    });
    kill(cluster.pid("coordinator-1"));
    drop(frozen);
    eventually(|| (lag(&cluster) < MAX_LAG_SECONDS).then_some(()).ok_or_else(String::new));
    fs::write(cluster.path("mnt/first"), "second").unwrap();
    wait_for_text(&cluster.path("mnt2/first"), "second");
}
