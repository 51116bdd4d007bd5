//! Shared writable mappings of one file on two mounts. Python does the mapping, because Rust would
//! need `unsafe`.

use std::{
    fs,
    process::{Command, Stdio},
};

use crate::{
    harness::{Cluster, describe, kernel_is_at_least, operations, program, python, require_kernel},
    linux_calls::{mounted_twice, run_case, script},
};

/// Increments counters in a mapping for two seconds, with one statement before and one after each
/// round, and prints the number of rounds.
const COUNTER: &str = "
import fcntl, mmap, os, sys, time
file, places = os.open(sys.argv[1], os.O_RDWR), list(map(int, sys.argv[4:]))
before, after = (compile(statement, 'statement', 'exec') for statement in sys.argv[2:4])
numbers = memoryview(mmap.mmap(file, 64 * mmap.PAGESIZE)).cast('Q')
counted, end = 0, time.monotonic() + 2
while time.monotonic() < end:
    exec(before)
    for place in places: numbers[place] += 1
    exec(after)
    counted += 1
print(counted)
";

/// The index of the first counter in a page.
fn page(number: usize) -> usize {
    number * fuse::page_size() as usize / size_of::<u64>()
}

/// Runs [`COUNTER`] on each mount with that mount's counter indexes, and checks that the file has
/// lost no increment.
fn run_counters(statements: [&str; 2], indexes: [&[usize]; 2]) {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    let paths = [cluster.path("mnt/f"), cluster.path("mnt2/f")];
    let mut expected = vec![0_u64; page(64)];
    fs::write(&paths[0], vec![0; size_of_val(&expected[..])]).unwrap();
    let counters = [0, 1].map(|which| {
        let mut python = Command::new("python3");
        python.args(["-c", COUNTER]).arg(&paths[which]).args(statements);
        python.args(indexes[which].iter().map(usize::to_string));
        python.stdout(Stdio::piped()).spawn().unwrap()
    });
    for (counter, indexes) in counters.into_iter().zip(indexes) {
        let output = counter.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", describe(&output));
        let counted: u64 = String::from_utf8_lossy(&output.stdout).trim().parse().unwrap();
        indexes.iter().for_each(|index| expected[*index] += counted);
    }
    for path in paths {
        let bytes = fs::read(&path).unwrap();
        let found: Vec<u64> = bytes.as_chunks().0.iter().copied().map(u64::from_ne_bytes).collect();
        for index in indexes.concat() {
            assert_eq!(found[index], expected[index], "counter {index} of {}", path.display());
        }
    }
}

#[test]
fn locked_counter_loses_no_increment() {
    run_counters(
        ["fcntl.lockf(file, fcntl.LOCK_EX, 8)", "fcntl.lockf(file, fcntl.LOCK_UN, 8)"],
        [&[0], &[0]],
    );
}

#[test]
fn stores_to_one_page_are_not_lost() {
    run_counters(["", ""], [&[0], &[1]]);
}

#[test]
fn stores_in_opposite_page_order_not_lost() {
    run_counters(["", ""], [&[0, page(20), page(63)], &[page(63) + 1, page(20) + 1, 1]]);
}

#[test]
fn pwrite_does_not_keep_a_revoked_page() {
    run_counters(["", "os.pwrite(file, b'x', 100)"], [&[0], &[1]]);
}

#[test]
fn truncate_and_revocation_do_not_deadlock() {
    run_counters(["", "os.ftruncate(file, (64 + counted % 2) * mmap.PAGESIZE)"], [&[0], &[1]]);
}

/// Writes through a descriptor that bypasses the page cache, and reads through a mapping that
/// another process keeps faulting in.
const UNCACHED_WRITES: &str = "
import mmap, os, sys
maker = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY)
os.write(maker, bytes(16))
numbers = memoryview(mmap.mmap(os.open(sys.argv[1], os.O_RDWR | os.O_APPEND), 0)).cast('Q')
parent = os.getpid()
if os.fork() == 0:
    while os.getppid() == parent: numbers[0]
    os._exit(0)
for number in range(3000):
    os.pwrite(maker, number.to_bytes(8, sys.byteorder), 0)
    assert (numbers[0], numbers[1]) == (number, number), (number, list(numbers))
    numbers[1] += 1
";

/// Kernels before 6.6 cannot map a descriptor that bypasses the page cache.
const UNCACHED_MAPPING_FAILS: &str = "
import errno, mmap, os, sys
file = os.open(sys.argv[1], os.O_CREAT | os.O_RDWR | os.O_APPEND)
os.write(file, bytes(16))
try: mmap.mmap(file, 0)
except OSError as error: assert error.errno == errno.ENODEV, error
else: sys.exit('the mapping succeeded')
";

#[test]
fn mapping_and_uncached_writes_agree() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let script = if kernel_is_at_least(6, 6) { UNCACHED_WRITES } else { UNCACHED_MAPPING_FAILS };
    python(script, &[cluster.path("mnt/f")]);
}

/// Repeatedly truncates a file and stores to its last page, while another mount keeps calling stat.
const TRUNCATE: &str = "
import mmap, os, sys, time
file = os.open(sys.argv[1], os.O_CREAT | os.O_RDWR)
os.ftruncate(file, 4096)
page, parent, end = mmap.mmap(file, 4096), os.getpid(), time.monotonic() + 4
if os.fork() == 0:
    while os.getppid() == parent: os.stat(sys.argv[2])
    os._exit(0)
while time.monotonic() < end:
    os.ftruncate(file, 65536)
    os.ftruncate(file, 100)
    assert os.lseek(file, 0, os.SEEK_END) == 100, 'the kernel has an old size'
    page[0] = 1
    page.flush()
    assert os.fstat(file).st_size == 100, 'the file has grown'
";

#[test]
fn revocation_does_not_restore_old_size() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    python(TRUNCATE, &[cluster.path("mnt/f"), cluster.path("mnt2/f")]);
}

/// Stops the threads of a daemon that read requests, starts write-back of a mapped page, and reads
/// the page on another mount while that WRITE is queued.
const QUEUED_WRITE_BACK: &str = "
import ctypes, mmap, os, pathlib, sys, threading, time
libc, (mapped, other, daemon) = ctypes.CDLL(None), sys.argv[1:]
SEIZE, INTERRUPT, DETACH, WAIT_ALL, START_WRITE_BACK = 0x4206, 0x4207, 17, 0x40000000, 2
file = os.open(mapped, os.O_CREAT | os.O_RDWR)
os.ftruncate(file, 4096)
page = mmap.mmap(file, 4096)
page[0] = 7
tasks = pathlib.Path(f'/proc/{daemon}/task').iterdir()
threads = [int(task.name) for task in tasks if (task / 'comm').read_text().startswith('fuser-')]
assert threads
for thread in threads:
    assert libc.ptrace(SEIZE, thread, None, None) == libc.ptrace(INTERRUPT, thread, None, None) == 0
    os.waitpid(thread, WAIT_ALL)
zero, seen = ctypes.c_int64(0), []
assert libc.sync_file_range(file, zero, zero, START_WRITE_BACK) == 0
reader = threading.Thread(target=lambda: seen.append(open(other, 'rb').read(1)))
reader.start()
time.sleep(2.5)
for thread in threads: libc.ptrace(DETACH, thread, None, None)
reader.join()
assert seen == [bytes([7])], seen
";

#[test]
fn revocation_waits_for_queued_write_back() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let daemon = cluster.mount_second().to_string();
    python(QUEUED_WRITE_BACK, &[cluster.path("mnt2/f"), cluster.path("mnt/f"), daemon.into()]);
}

/// Sets the mtime of a mapped file after a store, and then once more before a store.
const MTIME: &str = "
import mmap, os, sys
file = os.open(sys.argv[1], os.O_CREAT | os.O_RDWR)
os.ftruncate(file, 4096)
with mmap.mmap(file, 0) as view:
    view[0:4] = b'last'
    os.utime(file, (2000, 2000))
for path in sys.argv[1:3]:
    assert os.stat(path).st_mtime == 2000, 'write-back replaced the mtime that was set'
    assert open(path, 'rb').read(4) == b'last'
with mmap.mmap(file, 0) as view:
    view[0:4] = b'more'
    os.utime(file, (3000, 3000))
    view[0:4] = b'next'
    view.flush()
    for path in sys.argv[1:3]:
        assert os.stat(path).st_mtime > 3000, 'a store did not update the mtime'
";

#[test]
fn later_of_store_and_utimens_sets_mtime() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    python(MTIME, &[cluster.path("mnt/f"), cluster.path("mnt2/f")]);
}

/// Changes a file in all the ways that an open for reading and writing allows, and reads each change
/// on another mount. The further arguments are a command that it runs in between.
const CHANGES_UNDER_LOANS: &str = "
import mmap, os, random, subprocess, sys
file = os.open(sys.argv[1], os.O_CREAT | os.O_RDWR)
expected, rng = bytearray(3 * mmap.PAGESIZE), random.Random(1)
os.write(file, expected)
view, reader = mmap.mmap(file, 0), os.open(sys.argv[2], os.O_RDONLY)
for step in range(600):
    if step % 200 == 100: subprocess.run(sys.argv[3:], check=True, stdout=subprocess.DEVNULL)
    for _ in range(rng.randint(1, 2)):
        at, value, kind = rng.randrange(len(expected)), rng.randrange(256), rng.randrange(4)
        if kind == 0: view[at] = expected[at] = value
        elif kind == 1: assert view[at] == expected[at], (step, at)
        else:
            length = 1 if kind == 2 else mmap.PAGESIZE
            at -= at % length
            expected[at:at + length] = bytes([value]) * length
            os.pwrite(file, expected[at:at + length], at)
    assert os.pread(reader, len(expected), 0) == expected, step
";

#[test]
fn stores_and_writes_are_seen_under_loans_and_across_reloads() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    let paths = [cluster.path("mnt2/f"), cluster.path("mnt/f")];
    let reload = [program(), "reload".into(), cluster.path("mnt2")];
    python(CHANGES_UNDER_LOANS, &[&paths[..], &reload[..]].concat());
}

#[test]
fn mappings_outlive_random_changes_on_another_mount() {
    let cluster = mounted_twice();
    let arguments = [cluster.text("mnt"), cluster.text("mnt2"), operations(30).to_string()];
    run_case("mappings", "random_changes_beside_mappings", &arguments);
}

#[test]
fn records_behind_a_mapped_header_survive() {
    let cluster = mounted_twice();
    let mounts = [cluster.text("mnt"), cluster.text("mnt2")];
    run_case("mappings", "records_behind_a_mapped_header", &mounts);
}

fn race_on_two_mounts(case: &str) {
    let cluster = mounted_twice();
    run_case("mappings", case, &[cluster.text("mnt"), cluster.text("mnt2")]);
}

#[test]
fn write_beside_a_store_keeps_appended_bytes() {
    race_on_two_mounts("write_beside_a_store");
}

#[test]
fn direct_write_beside_a_store_loses_nothing() {
    race_on_two_mounts("direct_write_beside_a_store");
}

#[test]
fn stores_and_overwrites_of_one_page_undo_nothing() {
    race_on_two_mounts("stores_beside_overwrites");
}

/// Prints the size of the kernel's folios. Fails if they are larger than the mount assumes, as they
/// would be on an older kernel with a backport.
#[test]
fn folios_are_no_larger_than_the_mount_assumes() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let metrics = cluster.mount_second_with_metrics("defaults");
    let is_large = fuse::has_large_folios().to_string();
    let arguments = [cluster.text("mnt"), cluster.text("mnt2"), metrics, is_large];
    let output = script("mappings").arg("folio_size").args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", describe(&output));
    print!("{}", String::from_utf8_lossy(&output.stdout));
}

/// Runs a case of `calls/traffic.py`.
fn run_traffic_case(case: &str, options: &str) {
    let cluster = Cluster::new();
    cluster.start(&["--processes", "--replicas", "1"]);
    let metrics = cluster.mount_second_with_metrics(options);
    run_case("traffic", case, &[cluster.text("mnt"), cluster.text("mnt2"), metrics]);
}

#[test]
fn fresh_file_is_fetched_once_for_many_mappings() {
    run_traffic_case("fresh_file_is_fetched_once", "defaults");
}

#[test]
fn linux_6_2_kernels_dirty_limit_follows_the_cache() {
    require_kernel(6, 2);
    run_traffic_case("dirty_limit_follows_the_cache", "cache=16MiB");
}

#[test]
fn lock_moves_only_after_slow_write_back() {
    run_traffic_case("lock_moves_only_after_slow_write_back", "cache=16MiB");
}

#[test]
fn lock_moves_away_from_endless_stores() {
    run_traffic_case("lock_moves_away_from_endless_stores", "defaults");
}

#[test]
fn stores_beside_writes_move_with_the_lock() {
    run_traffic_case("stores_beside_writes_move_with_the_lock", "defaults");
}
