//! `flock` and `fcntl` locks across two mounts: blocking, deadlock detection and release.

use std::{fs::File, os::unix::fs::FileExt as _, path::Path, process::Command};

use rustix::{
    fs::{FlockOperation, fcntl_lock, flock},
    io::Errno,
};

use crate::{
    harness::{Cluster, eventually, kill, operations},
    linux_calls::{mounted_twice, run_case},
    shell::wait_until,
};

/// The increments that each of four threads makes.
const STEPS: u64 = 40;

fn open(path: &Path) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(path).unwrap()
}

fn two_mounts() -> (Cluster, u32) {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let second = cluster.mount_second();
    (cluster, second)
}

/// Retries a non-blocking lock until it succeeds.
fn lock_eventually(file: &File, operation: FlockOperation) {
    eventually(|| fcntl_lock(file, operation).map_err(|error| error.to_string()));
}

#[test]
fn flock_protects_a_shared_counter() {
    let (cluster, _) = two_mounts();
    let paths = [cluster.path("mnt/counter"), cluster.path("mnt2/counter")];
    open(&paths[0]).write_all_at(&0_u64.to_le_bytes(), 0).unwrap();
    std::thread::scope(|scope| {
        for path in [&paths[0], &paths[1], &paths[0], &paths[1]] {
            scope.spawn(move || {
                let file = open(path);
                for _ in 0..STEPS {
                    flock(&file, FlockOperation::LockExclusive).unwrap();
                    let mut bytes = [0; 8];
                    file.read_exact_at(&mut bytes, 0).unwrap();
                    let next = u64::from_le_bytes(bytes) + 1;
                    file.write_all_at(&next.to_le_bytes(), 0).unwrap();
                    flock(&file, FlockOperation::Unlock).unwrap();
                }
            });
        }
    });
    let mut bytes = [0; 8];
    open(&paths[1]).read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(u64::from_le_bytes(bytes), 4 * STEPS);
}

#[test]
fn close_signal_or_crash_releases_locks() {
    let (cluster, second) = two_mounts();
    let (here, there) = (cluster.path("mnt/file"), cluster.path("mnt2/file"));
    let mine = open(&here);

    // The last close of an open file releases its flock.
    let other = open(&there);
    flock(&other, FlockOperation::LockExclusive).unwrap();
    let busy = flock(&mine, FlockOperation::NonBlockingLockExclusive);
    assert_eq!(busy, Err(Errno::WOULDBLOCK));
    let report = cluster.json(&["locks", &cluster.text("data")]).remove(0);
    assert_eq!(report["advisory"][0]["process"], std::process::id(), "{report}");
    drop(other);
    let try_lock = || flock(&mine, FlockOperation::NonBlockingLockExclusive);
    eventually(|| try_lock().map_err(|error| error.to_string()));

    // A signal ends the wait, and the waiter does not get the lock.
    let mut waiting = Command::new("flock").arg(&there).arg("true").spawn().unwrap();
    eventually(|| {
        let report = cluster.json(&["locks", &cluster.text("data")]).remove(0);
        let waits = report["advisory"].as_array().unwrap().iter().any(|row| row["waits"] == true);
        if waits { Ok(()) } else { Err(report.to_string()) }
    });
    kill(waiting.id());
    wait_until("the killed waiter to exit", || waiting.try_wait().unwrap().is_some());
    flock(&mine, FlockOperation::Unlock).unwrap();

    // Closing also releases a shared fcntl lock.
    let reader = File::open(&there).unwrap();
    fcntl_lock(&reader, FlockOperation::LockShared).unwrap();
    let busy = fcntl_lock(&mine, FlockOperation::NonBlockingLockExclusive);
    assert_eq!(busy, Err(Errno::AGAIN));
    drop(reader);
    fcntl_lock(&mine, FlockOperation::NonBlockingLockExclusive).unwrap();
    fcntl_lock(&mine, FlockOperation::Unlock).unwrap();

    // The locks of a killed mount are released when its session expires.
    let other = open(&there);
    fcntl_lock(&other, FlockOperation::LockExclusive).unwrap();
    assert!(fcntl_lock(&mine, FlockOperation::NonBlockingLockExclusive).is_err());
    cluster.crash_second(second);
    lock_eventually(&mine, FlockOperation::NonBlockingLockExclusive);
}

#[test]
fn deadlock_fails_exactly_one_waiter() {
    let (cluster, _) = two_mounts();
    let paths =
        |name: &str| (cluster.path(&format!("mnt/{name}")), cluster.path(&format!("mnt2/{name}")));
    let (a, b) = (paths("a"), paths("b"));
    let (a, b) = ((open(&a.0), open(&a.1)), (open(&b.0), open(&b.1)));
    // A process is a separate lock owner on each mount.
    fcntl_lock(&a.0, FlockOperation::LockExclusive).unwrap();
    fcntl_lock(&b.1, FlockOperation::LockExclusive).unwrap();
    let results: Vec<Result<(), Errno>> = std::thread::scope(|scope| {
        // Each thread unlocks after its call returns, so the one without EDEADLK gets its lock.
        let first = scope.spawn(|| {
            let outcome = fcntl_lock(&b.0, FlockOperation::LockExclusive);
            fcntl_lock(&a.0, FlockOperation::Unlock).unwrap();
            outcome
        });
        let second = scope.spawn(|| {
            let outcome = fcntl_lock(&a.1, FlockOperation::LockExclusive);
            fcntl_lock(&b.1, FlockOperation::Unlock).unwrap();
            outcome
        });
        vec![first.join().unwrap(), second.join().unwrap()]
    });
    let deadlocks = results.iter().filter(|result| **result == Err(Errno::DEADLK)).count();
    assert_eq!(deadlocks, 1, "exactly one waiter must get EDEADLK: {results:?}");
}

/// Runs a case of `calls/locks.py` in a local directory, which checks the case itself, then within
/// one mount, then across two.
fn as_on_a_local_file_system(case: &str, more: &[String]) {
    let cluster = mounted_twice();
    for (here, there) in [("local", "local"), ("mnt/one", "mnt/one"), ("mnt/two", "mnt2/two")] {
        std::fs::create_dir(cluster.path(here)).unwrap();
        run_case("locks", case, &[&[cluster.text(here), cluster.text(there)], more].concat());
    }
}

#[test]
fn random_lock_steps_match_a_local_file() {
    let steps = operations(300).to_string();
    as_on_a_local_file_system("random_steps_match_a_local_file", &[steps]);
}

#[test]
fn any_close_releases_posix_locks() {
    as_on_a_local_file_system("posix_locks_end_at_any_close", &[]);
}

#[test]
fn flock_conversion_releases_old_lock() {
    as_on_a_local_file_system("flock_conversion_releases_the_old_lock", &[]);
}

#[test]
fn only_posix_locks_report_a_deadlock() {
    as_on_a_local_file_system("only_posix_locks_report_a_deadlock", &[]);
}

#[test]
fn an_flock_is_free_after_the_last_close() {
    as_on_a_local_file_system("a_lock_is_free_after_the_last_close", &[]);
}
