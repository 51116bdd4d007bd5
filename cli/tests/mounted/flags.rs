//! The guarantees of `open(2)` flags, and the file size limit, across two mounts.

use std::{
    fs,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _, PermissionsExt as _},
    os::unix::process::CommandExt as _,
    path::Path,
    process::Command,
};

use rustix::fs::{AtFlags, OFlags, StatxFlags, statx};

use crate::harness::{Cluster, eventually};

const PAGE: usize = 4096;
const EFBIG: i32 = 27;

fn open(path: &Path, flags: OFlags) -> fs::File {
    let flags = i32::try_from(flags.bits()).unwrap();
    let mut options = fs::File::options();
    options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .custom_flags(flags)
        .open(path)
        .unwrap()
}

/// A page-aligned buffer, as O_DIRECT requires on other file systems.
struct Aligned {
    bytes: Vec<u8>,
    from: usize,
    length: usize,
}

impl Aligned {
    fn new(pages: usize, fill: u8) -> Self {
        let bytes = vec![fill; (pages + 1) * PAGE];
        let from = bytes.as_ptr().align_offset(PAGE);
        Self { bytes, from, length: pages * PAGE }
    }

    fn bytes(&mut self) -> &mut [u8] {
        &mut self.bytes[self.from..self.from + self.length]
    }
}

#[test]
fn direct_and_buffered_io_are_coherent() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    let (one, two) = (cluster.path("mnt/f"), cluster.path("mnt2/f"));
    fs::write(&two, vec![1; 8 * PAGE]).unwrap();
    let direct = open(&one, OFlags::DIRECT);
    for round in 2..30_u8 {
        let at = usize::from(round % 7) * PAGE;
        direct.write_all_at(Aligned::new(1, round).bytes(), at as u64).unwrap();
        // The other mount's kernel has cached this page in the previous round.
        let seen = fs::read(&two).unwrap();
        assert_eq!(seen[at..at + PAGE], vec![round; PAGE], "round {round}: stale buffered read");
        let buffered = open(&two, OFlags::empty());
        buffered.write_all_at(&vec![round + 100; PAGE], 7 * PAGE as u64).unwrap();
        let mut page = Aligned::new(1, 0);
        direct.read_exact_at(page.bytes(), 7 * PAGE as u64).unwrap();
        assert_eq!(page.bytes(), vec![round + 100; PAGE], "round {round}: stale direct read");
    }
}

#[test]
fn o_sync_writes_survive_a_mount_kill() {
    let cluster = Cluster::new();
    cluster.start(&["--processes"]);
    let victim = cluster.mount_second();
    let flags = [("sync", OFlags::SYNC), ("dsync", OFlags::DSYNC)];
    for (name, flag) in flags {
        let file = open(&cluster.path("mnt2").join(name), flag);
        for part in 0..10_u64 {
            file.write_all_at(&[part as u8; 3000], part * 3000).unwrap();
        }
    }
    cluster.crash_second(victim);
    for (name, _) in flags {
        let content = eventually(|| {
            fs::read(cluster.path("mnt").join(name)).map_err(|error| error.to_string())
        });
        let expected: Vec<u8> = (0..10_u8).flat_map(|part| [part; 3000]).collect();
        assert!(content == expected, "{name}: wrong content ({} bytes)", content.len());
    }
}

#[test]
fn maximum_file_size_is_16_tib() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    let file = open(&cluster.path("mnt/f"), OFlags::empty());
    let last = (16_u64 << 40) - 3;
    file.write_all_at(b"end", last).unwrap();
    file.sync_all().unwrap();
    let other = open(&cluster.path("mnt2/f"), OFlags::empty());
    assert_eq!(other.metadata().unwrap().len(), 16 << 40);
    let mut bytes = [9; 6];
    other.read_exact_at(&mut bytes, last - 3).unwrap();
    assert_eq!(&bytes, b"\0\0\0end");
    let error = file.set_len(1 << 62).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(EFBIG), "{error}");
    other.set_len(5).unwrap();
    assert_eq!(file.metadata().unwrap().len(), 5);
}

#[test]
fn append_clears_cached_setuid_bit() {
    const NOBODY: u32 = 65534;
    let cluster = Cluster::new();
    cluster.start(&[]);
    let file = open(&cluster.path("mnt/program"), OFlags::APPEND);
    file.set_permissions(fs::Permissions::from_mode(0o4777)).unwrap();
    let mut echo = Command::new("/bin/echo");
    if rustix::process::geteuid().is_root() {
        echo.uid(NOBODY);
    }
    assert!(echo.stdout(file.try_clone().unwrap()).status().unwrap().success());
    // Request only the mode, as exec does. Requesting the size too would make the kernel refresh
    // its attributes.
    let mode = statx(&file, "", AtFlags::EMPTY_PATH, StatxFlags::MODE).unwrap().stx_mode;
    assert_eq!(mode & 0o7777, 0o777);
}
