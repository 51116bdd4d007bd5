//! Reads through the kernel's page cache while two mounts append to a file and truncate it.

use std::{
    fs::{self, File},
    io::Write as _,
    os::unix::fs::FileExt as _,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant, UNIX_EPOCH},
};

use rustix::fs::{Mode, OFlags};

use crate::{
    harness::{Cluster, kernel_is_at_least},
    linux_calls::{mounted_twice, run_case_as_hidden_caller},
    shell::{Background, sh, shell, wait_until},
    timers::DEADLINE,
};

/// Changes a file from both mounts, while both call `stat` and read it through descriptors that are
/// older than the changes. No zero is ever written.
fn assert_no_zeros(flags: OFlags, change: impl Fn(&File, usize) + Sync) {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    let paths = [cluster.path("mnt/log"), cluster.path("mnt2/log")];
    File::create(&paths[0]).unwrap().set_modified(UNIX_EPOCH).unwrap();
    let open =
        |path| File::from(rustix::fs::open(path, flags | OFlags::CLOEXEC, Mode::empty()).unwrap());
    let readers = paths.each_ref().map(open);
    let (change, has_read) = (&change, &AtomicBool::new(false));
    let (start, sides) = (Instant::now(), paths.iter().zip(&readers));
    let limit = move || if has_read.load(Relaxed) { Duration::from_secs(3) } else { DEADLINE };
    let rounds = move || (0_usize..).take_while(move |_| Instant::now() < start + limit());
    thread::scope(|scope| {
        for (path, reader) in sides {
            scope.spawn(move || {
                let file = File::options().append(true).open(path).unwrap();
                for round in rounds() {
                    change(&file, round);
                    thread::sleep(Duration::from_millis(1));
                }
            });
            let read = move || {
                let mut buffer = [0; 6000];
                for _ in rounds() {
                    let offset = fs::metadata(path).unwrap().len().saturating_sub(3000);
                    let count = reader.read_at(&mut buffer, offset).unwrap();
                    let zero = buffer[..count].iter().position(|byte| *byte == 0);
                    assert_eq!(zero, None, "in {count} bytes at {offset} of {}", path.display());
                    has_read.fetch_or(count > 0, Relaxed);
                    thread::sleep(Duration::from_micros(100));
                }
            };
            scope.spawn(read);
            scope.spawn(read);
        }
    });
    assert!(has_read.load(Relaxed), "no read has returned a byte");
}

fn append(mut file: &File, round: usize) {
    file.write_all(&vec![b'x'; 1 + round * 37 % 300]).unwrap();
}

fn append_or_truncate(file: &File, round: usize) {
    if round % 8 == 7 { file.set_len(0).unwrap() } else { append(file, round) }
}

#[test]
#[ignore = "part of the search"]
fn search_reads_beside_appends_return_no_zeros() {
    assert_no_zeros(OFlags::RDONLY, append);
}

#[test]
#[ignore = "part of the search"]
fn search_reads_beside_truncations_return_no_zeros() {
    assert_no_zeros(OFlags::RDONLY, append_or_truncate);
}

/// Without the page cache, no schedule of the threads permits a zero.
#[test]
fn direct_reads_beside_changes_return_no_zeros() {
    assert_no_zeros(OFlags::DIRECT, append_or_truncate);
}

/// Every sequence of three steps, each of which is an append, a truncation or a read on either mount.
#[test]
fn cached_reads_are_exact_in_every_order_of_changes() {
    let cluster = mounted_twice();
    for order in 0..6 * 6 * 6_usize {
        let paths = ["mnt", "mnt2"].map(|mount| cluster.path(&format!("{mount}/{order}")));
        let mut expected = vec![b'o'; 5000];
        fs::write(&paths[0], &expected).unwrap();
        // A descriptor that can write always uses the page cache.
        let readers =
            paths.each_ref().map(|it| File::options().read(true).write(true).open(it).unwrap());
        let writers = paths.each_ref().map(|it| File::options().append(true).open(it).unwrap());
        for step in [0, 1, order % 6, order / 6 % 6, order / 36, 0, 1] {
            let (reader, mut writer) = (&readers[step % 2], &writers[step % 2]);
            match step / 2 {
                0 => {
                    let mut buffer = [0; 8192];
                    let count = reader.read_at(&mut buffer, 0).unwrap();
                    assert!(buffer[..count] == expected, "order {order}: {count} bytes");
                }
                1 => {
                    expected.extend([step as u8; 300]);
                    writer.write_all(&[step as u8; 300]).unwrap();
                }
                _ => {
                    expected.truncate(expected.len() / 2);
                    writer.set_len(expected.len() as u64).unwrap();
                }
            }
        }
    }
}

#[test]
fn only_a_file_that_changes_elsewhere_bypasses_the_cache() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let io = format!("/proc/{}/io", cluster.mount_second());
    let sent = || -> usize {
        let text = fs::read_to_string(&io).unwrap();
        text.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
    };
    let contents = vec![7; 1 << 20];
    let is_cached = |name: &str| {
        let (file, mut buffer) = (File::open(cluster.path(name)).unwrap(), contents.clone());
        let before = sent();
        (0..20).for_each(|_| file.read_exact_at(&mut buffer, 0).unwrap());
        assert!(buffer == contents);
        sent() - before < 20 * contents.len()
    };
    let write = |name: &str| {
        fs::write(cluster.path(name), &contents).unwrap();
        File::options().write(true).open(cluster.path(name)).unwrap()
    };
    write("mnt2/own");
    assert!(is_cached("mnt2/own"));
    write("mnt/old").set_modified(UNIX_EPOCH).unwrap();
    assert!(is_cached("mnt2/old"));
    write("mnt/new");
    assert_eq!(is_cached("mnt2/new"), !maps_direct_files());
}

/// Whether a read of an old file leaves its pages in the kernel.
fn caches_old_files(cluster: &Cluster) -> bool {
    sh(cluster, "seq 9999 > mnt/old; touch -d @0 mnt/old");
    let script = "import ctypes, mmap
with open('mnt2/old', 'rb') as file, open('mnt2/old', 'r+b') as mapped:
    view = mmap.mmap(mapped.fileno(), 0)
    assert file.read().endswith(b'9999\\n')
    is_resident = ctypes.c_byte()
    first = ctypes.byref(ctypes.c_byte.from_buffer(view))
    assert ctypes.CDLL(None).mincore(first, 1, ctypes.byref(is_resident)) == 0
    print(is_resident.value & 1)";
    sh(cluster, &format!("python3 -c \"{script}\"")) == "1"
}

#[test]
fn readers_bypass_the_cache_if_hidden_or_on_request() {
    let cluster = mounted_twice();
    let doctor = || String::from_utf8(shell(&cluster, "$P doctor data --json").stdout).unwrap();
    assert!(caches_old_files(&cluster));
    sh(&cluster, "$P umount mnt2; $P mount data mnt2 --detach -o direct_read; $P reload mnt2");
    assert!(!caches_old_files(&cluster));
    assert!(doctor().contains("mnt2: reads bypass the page cache, because of the option"));
    sh(&cluster, "$P umount mnt2");
    let daemon = Background::mount_in_container(&cluster, true);
    assert_eq!(caches_old_files(&cluster), !maps_direct_files());
    let notice = if maps_direct_files() {
        "mnt2: reads bypass the page cache for"
    } else {
        "it opens truncated files itself"
    };
    assert!(doctor().contains(notice), "{}", doctor());
    sh(
        &cluster,
        "mkdir bound; mount --make-private mnt2; mount --bind mnt2 bound; mount -t tmpfs cover mnt2",
    );
    let warns = || doctor().contains("unmount what covers");
    wait_until("the warning", warns);
    sh(&cluster, "umount mnt2");
    wait_until("the end of the warning", || !warns());
    sh(&cluster, "umount bound");
    daemon.unmount(&cluster);
}

#[test]
fn hidden_readers_of_a_truncated_file_get_no_zeros() {
    for is_privileged in [false, true] {
        let case = "short_reads_after_a_truncation_return_no_zeros";
        run_case_as_hidden_caller("page_cache", case, is_privileged);
    }
}

fn maps_direct_files() -> bool {
    kernel_is_at_least(6, 6) && std::env::var_os("PLUMERIA_KERNEL").is_none()
}
