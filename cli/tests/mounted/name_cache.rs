//! The kernel's name cache: coherent between mounts, and harmless to local processes.

use std::fs;

use crate::{
    harness::{Cluster, python, require_kernel},
    linux_calls::run_case,
};

/// Runs `script` with two mounts of a new cluster as `a` and `b`.
fn on_two_mounts(script: &str) {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    let script = format!("import os, sys, time\na, b = sys.argv[1:]\n{script}");
    python(&script, &[cluster.path("mnt"), cluster.path("mnt2")]);
}

const SUBMOUNTS: &str = "
import subprocess
outside = os.path.dirname(a) + '/outside'
os.makedirs(b + '/home/data'), os.mkdir(outside)
for path in b + '/home/hosts', outside + '/marker': open(path, 'w').write(path)
subprocess.run(['mount', '--bind', outside, b + '/home/data'], check=True)
subprocess.run(['mount', '--bind', outside + '/marker', b + '/home/hosts'], check=True)
for directory in '/', '/home/':
    for change in lambda path: open(path, 'w').close(), os.unlink:
        existed = os.path.exists(b + directory + 'unrelated')
        change(a + directory + 'unrelated')
        assert os.path.exists(b + directory + 'unrelated') != existed
        assert os.listdir(b + '/home/data') == ['marker']
        assert open(b + '/home/hosts').read() == outside + '/marker'
";

#[test]
fn submounts_survive_remote_changes() {
    on_two_mounts(SUBMOUNTS);
}

const PROCESS_PATHS: &str = "
import shutil, subprocess
os.makedirs(a + '/home/project')
shutil.copy(shutil.which('cat'), a + '/home/cat')
process = subprocess.Popen([b + '/home/cat'], cwd=b + '/home/project', stdin=subprocess.PIPE)
for round in range(20):
    for directory in '/', '/home/':
        name = f'{directory}{round}'
        assert not os.path.exists(b + name)
        os.mkdir(a + name)
        for path in name, '/home/project', '/home/cat': os.stat(b + path)
        assert os.readlink(f'/proc/{process.pid}/cwd') == b + '/home/project'
        assert os.readlink(f'/proc/{process.pid}/exe') == b + '/home/cat'
process.communicate()
";

#[test]
fn cwd_and_exe_keep_their_paths() {
    on_two_mounts(PROCESS_PATHS);
}

/// Each change gets a directory of its own, because a contended directory caches no names.
const REMOTE_CHANGES: &str = "
def inode(path, **where):
    try: return os.lstat(path, **where).st_ino
    except FileNotFoundError: return None
changes = [
    lambda: open('absent', 'w').close(),
    lambda: os.mkdir('absent'),
    lambda: os.link('file', 'absent'),
    lambda: os.unlink('file'),
    lambda: os.rmdir('directory'),
    lambda: os.rename('file', 'absent'),
    lambda: os.rename('file', 'other'),
    lambda: os.rename('directory', 'absent'),
    lambda: (os.rename('other', '../moved'), os.symlink('file', 'other')),
]
def by_lookup(top): [inode(f'{top}/{name}') for name in names]
def by_listing(top): [entry.stat() for entry in os.scandir(top)]
def by_rename(top):
    for name in names[1:]:
        os.rename(f'{top}/{name}', f'{top}/temporary'), os.rename(f'{top}/temporary', f'{top}/{name}')
names = 'absent', 'file', 'other', 'directory'
for number, change in enumerate(changes):
    for cache in by_lookup, by_listing, by_rename:
        top = f'/{number}-{cache.__name__}'
        os.makedirs(a + top + '/directory'), os.chdir(a + top)
        for name in 'file', 'other': open(name, 'w').close()
        handle = os.open(b + top, os.O_PATH)
        cache(b + top)
        change()
        # Refreshes the directory's attributes by another request than GETATTR.
        if cache is by_listing: os.utime(b + top)
        for name in names:
            assert inode(name, dir_fd=handle) == inode(name), (top, name)
";

#[test]
fn remote_name_changes_are_seen_at_once() {
    on_two_mounts(REMOTE_CHANGES);
}

/// Local writers hold the directory's kernel lock, which the removal of a cached name also needs.
const BUSY_DIRECTORY: &str = "
from concurrent.futures import ThreadPoolExecutor
def churn(path):
    while not done: os.mkdir(path), os.rmdir(path)
for round in range(8):
    top, done = f'/{round}', False
    os.mkdir(b + top)
    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(churn, f'{b}{top}/{number}') for number in range(2)]
        try:
            for name in 'xyz':
                assert not os.path.exists(f'{b}{top}/{name}')
                open(f'{a}{top}/{name}', 'w').close()
                os.stat(f'{b}{top}/{name}')
                os.unlink(f'{a}{top}/{name}')
                assert not os.path.exists(f'{b}{top}/{name}')
        finally:
            done = True
    for writer in writers: writer.result()
";

#[test]
fn a_busy_directory_stays_coherent() {
    on_two_mounts(BUSY_DIRECTORY);
}

/// The number of read calls of a process; a mount makes one for each request of the kernel.
fn reads(pid: u32) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{pid}/io")).unwrap();
    counters.lines().find_map(|line| line.strip_prefix("syscr: ")).unwrap().parse().unwrap()
}

#[test]
fn unchanged_names_stay_cached() {
    const WALKS: u64 = 2000;
    let cluster = Cluster::new();
    cluster.start(&[]);
    let daemon = cluster.mount_second();
    fs::create_dir_all(cluster.path("mnt/a/b/c")).unwrap();
    assert!(cluster.path("mnt2/a/b/c").exists());
    fs::write(cluster.path("mnt/a/unrelated"), "").unwrap();
    let before = reads(daemon);
    for _ in 0..WALKS {
        assert!(cluster.path("mnt2/a/b/c").exists() && !cluster.path("mnt2/a/absent").exists());
    }
    let requests = reads(daemon) - before;
    assert!(requests < WALKS / 2, "{requests} reads for {WALKS} walks");
}

/// Runs a case of `calls/name_cache.py`.
fn run(case: &str) {
    run_with_lease(case, "2s");
}

fn run_with_lease(case: &str, lease: &str) {
    let cluster = Cluster::new();
    cluster.start(&["--lease", lease]);
    let metrics = cluster.mount_second_with_metrics("defaults");
    run_case("name_cache", case, &[cluster.text("mnt"), cluster.text("mnt2"), metrics]);
}

#[test]
fn real_time_linux_6_2_closed_files_stay_cached_beyond_the_lease() {
    require_kernel(6, 2);
    run_with_lease("closed_files_stay_cached_beyond_the_lease", "6s");
}

#[test]
fn real_time_a_stat_between_two_opens_costs_no_extra_request() {
    // Attributes that ended with a short lease would cost requests too.
    run_with_lease("a_stat_between_two_opens_costs_no_extra_request", "60s");
}

#[test]
fn real_time_linux_6_16_a_walk_gets_attributes_with_the_listing() {
    // Older kernels take only 25 entries with each request.
    require_kernel(6, 16);
    run("a_walk_gets_attributes_with_the_listing");
}

#[test]
fn real_time_changed_names_go_while_a_call_holds_the_directory() {
    run("changed_names_go_while_a_call_holds_the_directory");
}

#[test]
fn real_time_an_unreachable_mount_ends_its_long_lifetimes() {
    run("an_unreachable_mount_ends_its_long_lifetimes");
}
