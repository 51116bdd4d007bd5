//! The memory of a mount's process against the cap of its cache. `cargo xtask soak` runs these with a million files and 100 GB.

use std::{fs, io::Write as _, os::unix::fs::FileExt as _};

use rustix::fs::{FallocateFlags, fallocate};

use crate::harness::{Cluster, operations};

const MIB: u64 = 1 << 20;
/// The cap of the cache.
const CAP: u64 = 32 * MIB;
/// What the process may take: the cache, what is on its way to the disk, and what its allocator has not given back.
const MOST: u64 = 6 * CAP;
/// What it may take besides for each inode that the kernel has not forgotten.
const KNOWN: u64 = 128;

/// A cluster with one copy, and the process of its second mount, which has the small cache.
fn capped() -> (Cluster, u32) {
    let cluster = Cluster::new();
    cluster.start(&["--replicas", "1"]);
    let mut client =
        fs::File::options().append(true).open(cluster.path("data/run/client.toml")).unwrap();
    writeln!(client, "[cache]\nmib = {}", CAP / MIB).unwrap();
    let mount = cluster.mount_again();
    (cluster, mount)
}

fn assert_never_took_more(pid: u32, most: u64) {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    let peak = peak.unwrap().trim().parse::<u64>().unwrap() << 10;
    eprintln!("the mount took {} MiB at most, and may take {}", peak / MIB, most / MIB);
    assert!(peak <= most);
}

#[test]
fn a_page_that_is_left_of_a_long_write_does_not_keep_the_memory_of_all_of_it() {
    let (cluster, mount) = capped();
    let file = fs::File::create_new(cluster.path("mnt2/f")).unwrap();
    let piece = vec![7; MIB as usize];
    (0..500).for_each(|page| file.write_all_at(&piece, page * 4096).unwrap());
    assert_never_took_more(mount, MOST);
}

#[test]
fn a_directory_of_many_more_files_than_the_cache_holds_is_made_and_listed() {
    let (cluster, mount) = capped();
    let count = operations(100_000);
    for number in 0..count {
        fs::File::create_new(cluster.path(&format!("mnt2/{number}"))).unwrap();
    }
    let number = |entry: fs::DirEntry| entry.file_name().to_str()?.parse().ok();
    let mut listed: Vec<u64> =
        fs::read_dir(cluster.path("mnt")).unwrap().map(Result::unwrap).filter_map(number).collect();
    listed.sort_unstable();
    assert!(listed.into_iter().eq(0..count), "the other mount lists each name once");
    assert_never_took_more(mount, MOST + count * KNOWN);
}

#[test]
fn a_stream_much_longer_than_the_cache_is_written_and_read() {
    /// So many MiB are on the disk at a time.
    const STRETCH: u64 = 256;
    let (cluster, mount) = capped();
    let file = fs::File::create_new(cluster.path("mnt2/f")).unwrap();
    let mut read = vec![0; MIB as usize];
    let piece = |mib: u64| mib.to_le_bytes().repeat(MIB as usize / 8);
    for first in (0..operations(2 * STRETCH)).step_by(STRETCH as usize) {
        for mib in first..first + STRETCH {
            file.write_all_at(&piece(mib), mib * MIB).unwrap();
        }
        for mib in first..first + STRETCH {
            file.read_exact_at(&mut read, mib * MIB).unwrap();
            assert!(read == piece(mib), "MiB {mib}");
        }
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&file, punch, first * MIB, STRETCH * MIB).unwrap();
    }
    assert_never_took_more(mount, MOST);
}
