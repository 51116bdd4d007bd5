//! The arguments of `plumeria mount`, `reload`, `umount` and `sync`.

use std::path::PathBuf;

use clap::Args;

pub(super) const MOUNT_OPTIONS: &str = "\
Mount options (-o):
  ro, rw                 read-only or read-write
  volume=NAME            mount this volume instead of main
  subdir=PATH            mount this directory of the volume instead of its root
  sync                   every change is on stable storage when its call returns
  cache=SIZE             the size of the cache, such as 2GiB (default: the configuration's, or 512MiB)
  outage_timeout=D       calls wait this long while the cluster is unreachable (default 15m)
  hard, soft             calls wait without a limit, or fail as soon as the lease ends
  suid, dev              honour setuid programs and device files (default: nosuid, nodev)
  allow_suid, allow_dev  the same for mount(8), fstab and mount units, which drop suid and dev
  noexec                 as in mount(8); `user` implies it
  noatime                always in effect, also with atime or relatime: reads update no access times
  nodiratime, lazytime   as in mount(8); Plumeria always behaves this way
  allow_other            let other users access a mount made by an ordinary user
  nofuseblk              mount as plain FUSE: umount(8) and sync(1) will not wait for write-back
  noidmap                refuse ID-mapped bind mounts; requests then carry the caller's user and group
  direct_read            read-only descriptors bypass the kernel's page cache: slower, but free of its races
  noidlesync             do not make changes durable whenever the programs pause for a second
  nojobs                 do not run jobs for users who cannot read the node's key
  previous_versions      name the entries of .snapshots by their times, as Samba needs them
  nonempty               do not warn if the mount point is not empty
  snapshot=NAME          mount a snapshot, read-only
  follow[=D]             a read replica: read-only, without locks, at most D behind (default 1m)
  keep_deleted=D         with follow: an open file stays readable for D after its deletion (default 1h)
  disk_cache=DIR         keep what is read from snapshots and backups in this local directory
  disk_cache_size=SIZE   the most space that it takes (default 10GiB)
  http=ADDRESS           serve /metrics, /livez and /readyz there
  log_slow=D             log operations that take D or longer (default 1s), or `off`
  remount                replace the flags of an existing mount with the given ones
Also accepted: defaults, default_permissions, auto, noauto, nofail, _netdev, x-*.";

#[derive(Args, Debug)]
pub(crate) struct Mount {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: PathBuf,
    /// Directory to mount on. A dead or failed Plumeria mount there is replaced.
    pub(crate) mountpoint: PathBuf,
    /// Run in the background and return once the mount is ready. Unmount with `plumeria umount
    /// MOUNTPOINT`.
    #[arg(long)]
    pub(crate) detach: bool,
    /// Take a live Plumeria mount on MOUNTPOINT over from its daemon, which then exits. Running
    /// programs only pause. Without such a mount, mount as usual.
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Mount this volume instead of main. Same as `-o volume=NAME`.
    #[arg(long, value_name = "NAME", value_parser = console::args::parse_volume_name)]
    pub(crate) volume: Option<String>,
    /// Mount this snapshot, read-only and without locks. Same as `-o snapshot=NAME`.
    #[arg(long, value_name = "NAME", value_parser = super::volume::parse_snapshot_name)]
    pub(crate) snapshot: Option<String>,
    /// Mount options, separated by commas; --help lists them.
    #[arg(short = 'o', value_name = "OPTS", value_delimiter = ',')]
    pub(crate) options: Vec<String>,
    /// Ignore unknown mount options.
    #[arg(short, long)]
    pub(crate) sloppy: bool,
    /// Check the options, the configuration and the mount point, but do not mount.
    #[arg(short, long)]
    pub(crate) fake: bool,
    /// Print nothing on success.
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Set by `plumeria dev --processes`, which locks the data directory and manages this mount.
    #[arg(long, hide = true)]
    pub(crate) of_dev: bool,
    /// The source that the mount table shows. Set by the mount helper.
    #[arg(long, hide = true, value_name = "PATH")]
    pub(crate) source: Option<PathBuf>,
    /// The control socket of the daemon that has started this one for a reload. That daemon may run an
    /// earlier release.
    #[arg(long, hide = true, value_name = "PATH", requires = "take_over")]
    pub(crate) predecessor: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct Reload {
    /// Mount point whose daemon to replace.
    pub(crate) mountpoint: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct Placeholder {
    /// The mount point.
    pub(crate) mountpoint: PathBuf,
    /// Remove the placeholder, unless a mount covers it.
    #[arg(long)]
    pub(crate) remove: bool,
}

#[derive(Args, Debug)]
pub(crate) struct JobProxy {
    /// Client configuration file of the mount.
    pub(crate) config: PathBuf,
    /// The mount's volume.
    pub(crate) volume: String,
    /// ID of the mount's kernel connection.
    pub(crate) connection: u32,
}

#[derive(Args, Debug)]
pub(crate) struct Umount {
    /// Mount point to unmount.
    pub(crate) mountpoint: PathBuf,
    /// Abort the kernel connection, for a mount that is busy or hangs. Fails unless the changes are saved.
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Args, Debug)]
pub(crate) struct UmountCall {
    /// ID of the kernel connection. Any other mount on the mount point is left alone.
    pub(crate) connection: u32,
    /// The mount point.
    pub(crate) mountpoint: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct SyncMounts {
    /// Mount points or paths inside mounts [default: all Plumeria mounts on this machine].
    #[arg(value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
}
