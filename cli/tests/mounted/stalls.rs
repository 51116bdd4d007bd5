//! Large and long workloads finish without a stall.

use std::{fs, io::Write as _, os::unix::fs::FileExt as _};

use crate::harness::Cluster;

const MIB: usize = 1 << 20;
/// The default size of the cache.
const FILE_MIB: usize = 512;

/// The second file meets a cache whose eviction queue is full of entries of the first.
#[test]
fn cache_sized_file_can_be_rewritten() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let write = |byte| {
        let block = vec![byte; MIB];
        let mut file = fs::File::create(cluster.path("mnt/large")).unwrap();
        for _ in 0..FILE_MIB {
            file.write_all(&block).unwrap();
        }
        file.sync_all().unwrap();
        file
    };
    // No other mount touches the first file: a revocation would change the state of the cache.
    let first = write(1);
    fs::remove_file(cluster.path("mnt/large")).unwrap();
    drop(first);
    drop(write(2));
    cluster.mount_second();
    let mut last = vec![0; MIB];
    let other = fs::File::open(cluster.path("mnt2/large"));
    other.unwrap().read_exact_at(&mut last, ((FILE_MIB - 1) * MIB) as u64).unwrap();
    assert!(last == vec![2; MIB], "the other mount reads old data");
    cluster.run(&["umount", &cluster.text("mnt2")]);
    cluster.stop();
}
