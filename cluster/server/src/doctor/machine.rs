//! The checks of this machine.

use fuse::KernelVersion;
use mount_service::mountpoint;
use rustix::process::{Resource, geteuid, getrlimit};

use super::{check::Check, mounts};

/// The oldest kernel on which the tests run.
const OLDEST_KERNEL: KernelVersion = KernelVersion(6, 1);
const MIN_OPEN_FILES: u64 = 4096;
/// Enough for a mount with the default cache.
const MIN_MEMORY_BYTES: u64 = 1 << 30;

/// Checks the kernel, FUSE, the limits and the mounts.
pub fn checks() -> Vec<Check> {
    let general = [kernel(), fuse(), open_files()].into_iter().chain(memory());
    general.chain(mounts::checks()).collect()
}

fn kernel() -> Check {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let version = KernelVersion::parse(&release).unwrap_or_default();
    Check::ok("kernel", format!("Linux {release}"))
        .warning_if(version < OLDEST_KERNEL, "mounts are tested on Linux 6.1 and later")
}

/// A machine that runs only servers needs no FUSE, so its absence is a warning.
fn fuse() -> Check {
    if let Some((cause, remedy)) = mountpoint::fuse_problem() {
        return Check::ok("FUSE", cause).warning(format!("to mount, {remedy}"));
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has_helper = std::env::split_paths(&path).any(|dir| dir.join("fusermount3").is_file());
    if geteuid().is_root() || has_helper {
        return Check::ok("FUSE", "this user can mount");
    }
    Check::ok("FUSE", "fusermount3 is missing").warning("install fuse3, or mount as root")
}

fn open_files() -> Check {
    let limit = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    Check::ok("open files", format!("the hard limit is {limit}")).warning_if(
        limit < MIN_OPEN_FILES,
        "raise it with `ulimit -Hn` or LimitNOFILE=, or servers will close idle clients",
    )
}

fn memory() -> Option<Check> {
    let bytes = world::procfs::available_memory()?;
    let check = Check::ok("memory", format!("{} available", monitor::format::bytes(bytes)));
    Some(check.warning_if(bytes < MIN_MEMORY_BYTES, "lower `mib` in the [cache] table of mounts"))
}
