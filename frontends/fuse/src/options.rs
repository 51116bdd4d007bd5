//! The options of a mount.

use std::time::Duration;

/// With two threads, one reads requests while the other copies a large one.
const MIN_THREADS: usize = 2;
/// Each thread has its own request buffer, and all share the kernel's queue.
pub(crate) const MAX_THREADS: usize = 16;

/// The default number of event-loop threads on a machine with `cores` cores.
fn threads_for(cores: usize) -> usize {
    cores.clamp(MIN_THREADS, MAX_THREADS)
}

/// Mount options.
#[derive(Clone, Debug)]
pub struct Options {
    /// The source string that `mount` and `df` show.
    pub source: String,
    /// The file system subtype, shown after `fuse.`.
    pub subtype: String,
    /// Mount read-only.
    pub read_only: bool,
    /// Make every change durable before replying. The file system must implement this.
    pub synchronous: bool,
    /// The restrictions that the kernel enforces on this mount.
    pub without: Vec<Restriction>,
    /// Allow a mount point that is not empty, or on which another file system is mounted.
    pub hide: bool,
    /// The number of event-loop threads. By default one for each core, from 2 to 16.
    pub threads: usize,
    /// The request timeout. A request that is still pending then fails with `EIO`.
    pub answer_within: Duration,
    /// The kernel's read-ahead in bytes. Setting it needs root; otherwise the default remains.
    pub read_ahead: u32,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            source: "plumeria".to_owned(),
            subtype: "plumeria".to_owned(),
            read_only: false,
            synchronous: false,
            without: Vec::new(),
            hide: false,
            threads: threads_for(std::thread::available_parallelism().map_or(1, usize::from)),
            answer_within: Duration::from_secs(120),
            read_ahead: 1 << 20,
        }
    }
}

/// A feature that a mount option disables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restriction {
    /// Ignore the setuid and setgid bits of programs (`nosuid`).
    Suid,
    /// Device files cannot be opened (`nodev`).
    Devices,
    /// Programs cannot be executed (`noexec`).
    Programs,
}

/// Further options, for [`crate::serve`]. All are off by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExtraOptions {
    /// Mount as `fuseblk`, the only FUSE type for which the kernel forwards `sync` and makes
    /// `umount` wait for the daemon. Needs root, a loop device and an absolute path as the source;
    /// otherwise the mount is plain `fuse`.
    pub fuseblk: bool,
    /// Let other users access a mount made by an ordinary user. Always on for root.
    pub allow_other: bool,
    /// `noatime`. The session sets it again after a remount without it, if it may.
    pub no_atime: bool,
    /// `nodiratime`.
    pub no_dir_atime: bool,
    /// `lazytime`.
    pub lazy_time: bool,
    /// Log the requests that take at least this long. The file system must implement this.
    pub log_slower_than: Option<Duration>,
    /// The directory to mount instead of [`Ino::ROOT`](crate::Ino::ROOT).
    pub root: Option<crate::Ino>,
    /// Take the place of a dead Plumeria mount on the mount point. For root on Linux 6.5 and later,
    /// the directory underneath is not visible at any moment.
    pub replace_dead: bool,
    /// Allow ID-mapped bind mounts (Linux 6.12), if other users may access the mount. The kernel then
    /// sends a user and a group only with requests that create an inode.
    pub idmap: bool,
    /// Let read-only descriptors bypass the page cache. The file system must implement this.
    pub direct_read: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_follow_the_cores() {
        assert_eq!([1, 2, 8, 128].map(threads_for), [2, 2, 8, 16]);
    }
}
