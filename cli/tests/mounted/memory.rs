//! Checks a mount's peak memory use against its cache limit. `cargo xtask soak` runs these tests
//! with a million files and 100 GB.

use std::{fs, io::Write as _, os::unix::fs::FileExt as _};

use rustix::fs::{FallocateFlags, fallocate};

use crate::harness::{Cluster, operations};

const MIB: u64 = 1 << 20;
/// The configured cache size.
const CACHE_BYTES: u64 = 32 * MIB;
/// The allowed peak RSS: the cache, writes in flight, and memory that the allocator has not
/// released.
const MAX_RSS: u64 = 6 * CACHE_BYTES;
/// The additional bytes allowed for each inode that the kernel references.
const BYTES_PER_INODE: u64 = 128;

/// Starts a cluster with one replica. Also returns the pid of a second mount with the small cache.
fn small_cache_mount() -> (Cluster, u32) {
    let cluster = Cluster::new();
    cluster.start(&["--replicas", "1"]);
    let mut client =
        fs::File::options().append(true).open(cluster.path("data/run/client.toml")).unwrap();
    writeln!(client, "[cache]\nmib = {}", CACHE_BYTES / MIB).unwrap();
    let mount = cluster.mount_second();
    (cluster, mount)
}

fn assert_peak_rss(pid: u32, limit: u64) {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    let peak = peak.unwrap().trim().parse::<u64>().unwrap() << 10;
    eprintln!("peak RSS of the mount: {} MiB; limit: {} MiB", peak / MIB, limit / MIB);
    assert!(peak <= limit);
}

#[test]
fn page_does_not_pin_its_write_buffer() {
    let (cluster, mount) = small_cache_mount();
    let file = fs::File::create_new(cluster.path("mnt2/f")).unwrap();
    let piece = vec![7; MIB as usize];
    (0..500).for_each(|page| file.write_all_at(&piece, page * 4096).unwrap());
    assert_peak_rss(mount, MAX_RSS);
}

#[test]
fn huge_directory_stays_within_limit() {
    let (cluster, mount) = small_cache_mount();
    let count = operations(100_000);
    for number in 0..count {
        fs::File::create_new(cluster.path(&format!("mnt2/{number}"))).unwrap();
    }
    let number = |entry: fs::DirEntry| entry.file_name().to_str()?.parse().ok();
    let mut listed: Vec<u64> =
        fs::read_dir(cluster.path("mnt")).unwrap().map(Result::unwrap).filter_map(number).collect();
    listed.sort_unstable();
    assert!(listed.into_iter().eq(0..count), "the other mount must list each name once");
    assert_peak_rss(mount, MAX_RSS + count * BYTES_PER_INODE);
}

#[test]
fn long_stream_stays_within_limit() {
    /// The MiB that are on disk at any one time.
    const WINDOW_MIB: u64 = 256;
    let (cluster, mount) = small_cache_mount();
    let file = fs::File::create_new(cluster.path("mnt2/f")).unwrap();
    let mut read = vec![0; MIB as usize];
    let piece = |mib: u64| mib.to_le_bytes().repeat(MIB as usize / 8);
    for first in (0..operations(2 * WINDOW_MIB)).step_by(WINDOW_MIB as usize) {
        for mib in first..first + WINDOW_MIB {
            file.write_all_at(&piece(mib), mib * MIB).unwrap();
        }
        for mib in first..first + WINDOW_MIB {
            file.read_exact_at(&mut read, mib * MIB).unwrap();
            assert!(read == piece(mib), "MiB {mib}");
        }
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&file, punch, first * MIB, WINDOW_MIB * MIB).unwrap();
    }
    assert_peak_rss(mount, MAX_RSS);
}
