//! What a block server lacks on its disk and its kernel.

use std::path::Path;

use fuse::KernelVersion;
use monitor::Limitation;
use rustix::{
    fs::{Mode, OFlags, major, minor},
    io::Errno,
};
use world::{OpenMode, World};

const CACHESTAT_SINCE: KernelVersion = KernelVersion(6, 5);
/// The types that `statfs` reports.
const BTRFS: u32 = 0x9123_683e;
const ZFS: u32 = 0x2fc1_2fc1;
const TMPFS: u32 = 0x0102_1994;
const RAMFS: u32 = 0x8584_58f6;

/// Examines the formatted directory `dir`. Blocks.
pub(super) fn report(world: &World, dir: &Path) {
    let file = dir.join("format");
    let found = [file_system(dir), direct_io(&file), direct_reads(world, &file)];
    found.into_iter().flatten().for_each(Limitation::report);
}

/// The risk of the file system on which `dir` is, or would be created.
pub(crate) fn file_system(dir: &Path) -> Option<Limitation> {
    let dir = std::path::absolute(dir).ok()?;
    let stat = dir.ancestors().find_map(|it| rustix::fs::statfs(it).ok())?;
    Some(Limitation {
        detail: format!("the disk {} is on {}", dir.display(), risk_of(stat.f_type as u32)?),
        remedy: Some("use ext4 or XFS, or never let this disk get nearly full".to_owned()),
    })
}

/// Says what is wrong if a restart of the machine would empty `fast`, but not `disk`.
pub(crate) fn volatile_half(fast: &Path, disk: &Path) -> Option<String> {
    (is_in_memory(fast) && !is_in_memory(disk)).then(|| {
        format!(
            "{} is in memory, so a reboot would delete the index without which the disk {} is useless",
            fast.display(),
            disk.display()
        )
    })
}

/// Whether `dir` is, or would be created, on tmpfs, on ramfs, or on a RAM disk.
fn is_in_memory(dir: &Path) -> bool {
    let dir = std::path::absolute(dir).unwrap_or_default();
    let Some(dir) = dir.ancestors().find(|it| it.exists()) else { return false };
    let is_ram_disk = |device: u64| {
        let link = format!("/sys/dev/block/{}:{}", major(device), minor(device));
        let target = std::fs::read_link(link).unwrap_or_default();
        let name = target.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with("zram") || name.starts_with("ram")
    };
    rustix::fs::statfs(dir).is_ok_and(|it| [TMPFS, RAMFS].contains(&(it.f_type as u32)))
        || rustix::fs::stat(dir).is_ok_and(|it| is_ram_disk(it.st_dev))
}

const fn risk_of(file_system: u32) -> Option<&'static str> {
    match file_system {
        BTRFS => Some("btrfs, which may not return deleted space, so a full disk can stay full"),
        ZFS => Some(
            "ZFS, which reserves no space for accepted writes, so a full disk stops the server",
        ),
        _ => None,
    }
}

fn direct_io(file: &Path) -> Option<Limitation> {
    let opened = rustix::fs::open(file, OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty());
    let detail =
        "large reads and writes take more processor time, because the disk refuses O_DIRECT";
    (opened.err()? == Errno::INVAL).then(|| Limitation { detail: detail.to_owned(), remedy: None })
}

fn direct_reads(world: &World, file: &Path) -> Option<Limitation> {
    // Nothing is cached this far beyond the end, so only a failed call says otherwise.
    if world.disk.open(file, OpenMode::Read).ok()?.is_uncached(1 << 30, 1) {
        return None;
    }
    let kernel = KernelVersion::parse(&rustix::system::uname().release().to_string_lossy())?;
    let is_denied = kernel >= CACHESTAT_SINCE;
    let cause =
        if is_denied { "the system call cachestat is denied" } else { "Linux is older than 6.5" };
    Some(Limitation {
        detail: format!("large reads take more processor time, because {cause}"),
        remedy: is_denied
            .then(|| "allow it in SystemCallFilter= or in the seccomp profile".to_owned()),
    })
}
