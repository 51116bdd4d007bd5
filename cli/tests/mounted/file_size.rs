//! The size that the kernel uses for reads, when two mounts extend one file.

use std::{fs, os::unix::fs::FileExt as _, sync::Barrier, thread, time::Duration};

use crate::harness::{Cluster, operations};

/// The kernel discards the reply to a request for the size while a write of its own extends the file.
#[test]
#[ignore = "part of the search"]
fn search_local_write_does_not_hide_a_remote_extension() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    for round in 0..operations(100) {
        let path = |mount: &str| cluster.path(&format!("{mount}/{round}"));
        let remote = fs::File::create(path("mnt")).unwrap();
        let writer = fs::File::options().write(true).open(path("mnt2")).unwrap();
        let (reader, start) = (fs::File::open(path("mnt2")).unwrap(), Barrier::new(2));
        remote.write_all_at(&[2; 100], 0).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| {
                start.wait();
                writer.write_all_at(&[1; 8], 0).unwrap();
            });
            start.wait();
            thread::sleep(Duration::from_micros(round % 10 * 30));
            assert_eq!(reader.read_at(&mut [0; 200], 0).unwrap(), 100, "round {round}");
        });
    }
}
