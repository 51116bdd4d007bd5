//! Checks a mount's peak memory use against its cache limit. `cargo xtask soak` runs these tests
//! with a million files and 100 GB.

use std::{fs, io::Write as _, os::unix::fs::FileExt as _, process::Command};

use rustix::fs::{FallocateFlags, fallocate};

use crate::{
    harness::{Cluster, describe, operations, program},
    linux_calls::run_case,
    timers,
};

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
    let cluster = start_with_small_cache();
    let mount = cluster.mount_second();
    (cluster, mount)
}

fn start_with_small_cache() -> Cluster {
    let cluster = Cluster::new();
    cluster.start(&["--replicas", "1"]);
    let mut client =
        fs::File::options().append(true).open(cluster.path("data/run/client.toml")).unwrap();
    writeln!(client, "[cache]\nmib = {}", CACHE_BYTES / MIB).unwrap();
    cluster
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
fn used_page_does_not_pin_its_run() {
    let (cluster, mount) = small_cache_mount();
    let file = fs::File::create_new(cluster.path("mnt2/f")).unwrap();
    let piece = vec![7; MIB as usize];
    for mib in 0..300 {
        file.write_all_at(&piece, mib * MIB).unwrap();
        (0..=mib)
            .for_each(|earlier| file.write_all_at(&piece[..4096], earlier * MIB + 8192).unwrap());
    }
    assert_peak_rss(mount, MAX_RSS);
}

#[test]
fn asynchronous_writes_stay_within_limit() {
    let (cluster, mount) = small_cache_mount();
    run_case("traffic", "write_asynchronously", &[cluster.text("mnt2/f"), "512".to_owned()]);
    assert_peak_rss(mount, MAX_RSS);
    let written = fs::read(cluster.path("mnt/f")).unwrap();
    assert!(written == vec![b'x'; 512 * MIB as usize]);
}

/// Makes the second mount count its allocations in the file `allocations.PID`. Returns that pid.
fn mount_counting_allocations(cluster: &Cluster) -> u32 {
    let (source, library) = (cluster.path("count.c"), cluster.path("count.so"));
    fs::write(&source, include_str!("calls/count_allocations.c")).unwrap();
    let mut build = Command::new("cc");
    build.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source);
    let mut mount = timers::command(program());
    mount.args(["mount", &cluster.text("data"), &cluster.text("mnt2"), "--detach"]);
    mount.env("LD_PRELOAD", library).env("COUNT_FILE", cluster.path("allocations"));
    for mut command in [build, mount] {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", describe(&output));
    }
    cluster.pid("mount-mnt2")
}

#[test]
fn stream_costs_few_allocations_and_faults() {
    const MEASURED_MIB: u64 = 128;
    let cluster = start_with_small_cache();
    let mount = mount_counting_allocations(&cluster);
    let counts = || {
        let allocations = fs::read(cluster.path(&format!("allocations.{mount}"))).unwrap();
        let stat = fs::read_to_string(format!("/proc/{mount}/stat")).unwrap();
        let faults = stat.rsplit_once(')').unwrap().1.split_whitespace().nth(7).unwrap();
        (u64::from_ne_bytes(allocations.try_into().unwrap()), faults.parse::<u64>().unwrap())
    };
    let mut file = fs::File::create_new(cluster.path("mnt2/f")).unwrap();
    let mut write = |mib: u64| {
        let piece = vec![7; MIB as usize];
        (0..mib).for_each(|_| file.write_all(&piece).unwrap());
        file.sync_all().unwrap();
        counts()
    };
    // Without huge pages, filling the cache takes a fault for each page.
    let (before, after) = (write(2 * CACHE_BYTES / MIB), write(MEASURED_MIB));
    let (allocations, faults) =
        ((after.0 - before.0) / MEASURED_MIB, (after.1 - before.1) / MEASURED_MIB);
    eprintln!("for each MiB: {allocations} allocations, {faults} faults");
    assert!((1..=200).contains(&allocations) && faults <= 30);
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
    const PART_MIB: u64 = 256;
    let (cluster, mount) = small_cache_mount();
    let file = fs::File::create_new(cluster.path("mnt2/f")).unwrap();
    let mut read = vec![0; MIB as usize];
    let piece = |mib: u64| mib.to_le_bytes().repeat(MIB as usize / 8);
    for first in (0..operations(2 * PART_MIB)).step_by(PART_MIB as usize) {
        for mib in first..first + PART_MIB {
            file.write_all_at(&piece(mib), mib * MIB).unwrap();
        }
        for mib in first..first + PART_MIB {
            file.read_exact_at(&mut read, mib * MIB).unwrap();
            assert!(read == piece(mib), "MiB {mib}");
        }
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&file, punch, first * MIB, PART_MIB * MIB).unwrap();
    }
    assert_peak_rss(mount, MAX_RSS);
}
