//! Names that another mount removes or makes while the kernel is on its way through them.

use std::{fs, io::ErrorKind, os::unix::fs::MetadataExt as _};

use rustix::fs::{AtFlags, Mode, OFlags, open, unlinkat};

use crate::harness::{Cluster, python};

#[test]
fn a_file_that_two_mounts_keep_making_and_removing_can_always_be_opened() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_again();
    std::thread::scope(|scope| {
        for path in [cluster.path("mnt/f"), cluster.path("mnt2/f")] {
            scope.spawn(move || {
                for _ in 0..400 {
                    fs::File::create(&path).unwrap();
                    let removed = fs::remove_file(&path).map_err(|error| error.kind());
                    assert!(matches!(removed, Ok(()) | Err(ErrorKind::NotFound)), "{removed:?}");
                }
            });
        }
    });
}

#[test]
fn a_removed_working_directory_does_not_become_the_next_one_of_its_number() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_again();
    fs::create_dir(cluster.path("mnt2/old")).unwrap();
    let number = fs::metadata(cluster.path("mnt2/old")).unwrap().ino();
    // As of a working directory, the mount hears nothing of this.
    let old = open(cluster.path("mnt/old"), OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).unwrap();
    fs::remove_dir(cluster.path("mnt2/old")).unwrap();
    // Numbers come round within a segment.
    let new = cluster.path("mnt2/new");
    let has_it = |_| {
        let _ = fs::remove_dir(&new);
        fs::create_dir(&new).unwrap();
        fs::metadata(&new).unwrap().ino() == number
    };
    assert!((0..100_000).any(has_it), "the number is not used again");
    fs::write(new.join("precious"), "").unwrap();
    assert_eq!(unlinkat(&old, "precious", AtFlags::empty()), Err(rustix::io::Errno::STALE));
    assert!(cluster.path("mnt/new/precious").exists());
}

/// Writes to new files while a process that seldom gets its processor has a first look at each on another mount.
const FIRST_LOOK: &str = "
import os, sys, time
os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
parent, end = os.getpid(), time.monotonic() + 3
if os.fork() == 0:
    while os.getppid() == parent: pass
    os._exit(0)
while (now := time.monotonic()) < end:
    here, there = (f'{mount}/{now}' for mount in sys.argv[1:])
    file, size = os.open(here, os.O_CREAT | os.O_WRONLY), 0
    if (looker := os.fork()) == 0:
        os.nice(10)
        os.stat(there)
        os._exit(0)
    while os.waitpid(looker, os.WNOHANG)[0] == 0: size += os.write(file, b'x')
    os.close(file)
    assert os.stat(there).st_size == size, (os.stat(there).st_size, size)
";

#[test]
fn an_invalidation_that_overtakes_the_first_look_up_of_a_file_is_not_lost() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_again();
    python(FIRST_LOOK, &[cluster.path("mnt"), cluster.path("mnt2")]);
}
