//! The `mount(2)` calls: as `fuseblk` where possible, otherwise as plain `fuse`, and through
//! `fusermount3` for an ordinary user.

use std::{
    ffi::{CStr, CString},
    io,
    os::fd::{AsRawFd as _, OwnedFd},
    path::Path,
};

use fuser::{Config, MountOption, SessionACL};
use rustix::{
    fs::{CWD, FileType, Mode, OFlags, mknodat, open},
    io::Errno,
    mount::{
        FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, fsconfig_create, fsmount, fsopen,
        mount, mount_remount,
    },
    process::{chroot, fchdir, geteuid, getgid, getuid},
    thread::UnshareFlags,
};
use world::World;

use crate::{
    Error, ExtraOptions, Options, Restriction, beneath, fusermount, loop_device::LoopDevice,
    mount_point, mount_table,
};

/// Where a new mount goes among those on its mount point.
#[derive(Clone, Copy)]
enum Position {
    Top,
    BeneathTop,
}

/// All options that determine how the kernel mounts.
#[derive(Clone)]
pub(crate) struct MountRequest {
    pub(crate) options: Options,
    pub(crate) extra: ExtraOptions,
}

impl MountRequest {
    /// Mounts `fs` on `path`, which is canonical, and negotiates with the kernel. Blocks.
    pub(crate) fn attach<F: fuser::Filesystem>(
        &self,
        world: &World,
        fs: F,
        path: &Path,
    ) -> Result<fuser::Session<F>, Error> {
        let config = self.config();
        let session = match self.mount_directly(world, path) {
            Ok(Some(device)) => fuser::Session::from_fd(fs, device, config.acl, config),
            Ok(None) => fuser::Session::new(fs, path, &config),
            Err(error) => Err(error),
        };
        session.map_err(|error| fusermount::mount_error(path, error))
    }

    /// Returns the FUSE device of the new mount, or `None` if only `fusermount3` may mount.
    pub(crate) fn mount_directly(&self, world: &World, path: &Path) -> io::Result<Option<OwnedFd>> {
        let is_on_top = |mounted| mount_table::mounted(path).is_ok_and(|top| top == Some(mounted));
        let top = mount_table::mounted(path).map_err(io::Error::other)?;
        let is_dead = |top: &crate::Mounted| top.is_plumeria() && mount_point::is_dead(path);
        if let Some(dead) = top.filter(|top| self.extra.replace_dead && is_dead(top)) {
            let device = self.mount_at(world, path, Position::BeneathTop).unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot mount beneath the dead mount; removing it first");
                None
            });
            // Another process may have removed the dead mount meanwhile. The table lists a mount
            // beneath another after it, so its order no longer tells which one is on top.
            let is_in_the_way = match device {
                Some(_) => mount_table::mounts().map_err(io::Error::other)?.contains(&dead),
                None => is_on_top(dead),
            };
            if is_in_the_way {
                mount_point::unmount(path, true).map_err(io::Error::other)?;
            }
            if device.is_some() {
                return Ok(device);
            }
        }
        self.mount_at(world, path, Position::Top)
    }

    fn mount_at(&self, world: &World, path: &Path, at: Position) -> io::Result<Option<OwnedFd>> {
        if !geteuid().is_root() {
            return Ok(None);
        }
        let fuseblk = self.extra.fuseblk.then(|| self.mount_fuseblk(world, path, at));
        let fuseblk_error = match fuseblk.transpose() {
            Ok(Some(device)) => return Ok(Some(device)),
            other => other.err(),
        };
        let device = open_fuse()?;
        let data = mount_data(&device, &format!("subtype={}", self.options.subtype))?;
        let device = match self.call_mount(path, at, "fuse", &data) {
            Ok(()) => Some(device),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::PERM) => None,
            Err(error) => return Err(error),
        };
        if let Some(error) = fuseblk_error {
            tracing::warn!(
                %error,
                "cannot mount as fuseblk over a loop device; mounting as plain fuse, so umount(8) and sync(1) \
                 will not wait for write-back: use `plumeria umount` and `plumeria sync`"
            );
        }
        Ok(device)
    }

    fn call_mount(&self, target: &Path, at: Position, kind: &str, data: &CStr) -> io::Result<()> {
        let (source, flags) = (self.options.source.as_str(), self.flags());
        match at {
            Position::Top => Ok(mount(source, target, kind, flags, data)?),
            Position::BeneathTop => beneath::mount(source, target, kind, flags, data),
        }
    }

    fn mount_fuseblk(&self, world: &World, path: &Path, at: Position) -> io::Result<OwnedFd> {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        let (request, path) = (self.clone(), path.to_owned());
        let work = move || drop(sender.send(request.mount_fuseblk_in_chroot(&path, at)));
        world.tasks.thread("fuse-mount", Box::new(work));
        receiver.recv().map_err(io::Error::other)?
    }

    /// The source of a `fuseblk` mount must name a block device, but `mount -a`, `df` and
    /// `plumeria status` need the cluster's path there. The calling thread therefore moves
    /// into a private root in which that path is a device node. The thread must end afterwards.
    fn mount_fuseblk_in_chroot(&self, path: &Path, at: Position) -> io::Result<OwnedFd> {
        let source = Path::new(&self.options.source);
        let (Some(directory), true) = (source.parent(), source.is_absolute()) else {
            return Err(io::Error::other("the source is not an absolute path"));
        };
        let (device, block_device) = (open_fuse()?, LoopDevice::attach()?);
        enter_empty_root()?;
        std::fs::create_dir_all(directory)?;
        mknodat(CWD, source, FileType::BlockDevice, Mode::RWXU, block_device.number()?)?;
        // The type keeps `fuse.SUBTYPE` as its suffix, for scripts that search the mount table.
        let extra_data = format!("blksize=4096,subtype=fuse.{}", self.options.subtype);
        let data = mount_data(&device, &extra_data)?;
        let target = path.strip_prefix("/").map_err(io::Error::other)?;
        self.call_mount(target, at, "fuseblk", &data)?;
        Ok(device)
    }

    fn flags(&self) -> MountFlags {
        let (options, extra) = (&self.options, self.extra);
        let mut flags = MountFlags::empty();
        flags.set(MountFlags::RDONLY, options.read_only);
        flags.set(MountFlags::NOSUID, options.without.contains(&Restriction::Suid));
        flags.set(MountFlags::NODEV, options.without.contains(&Restriction::Devices));
        flags.set(MountFlags::NOEXEC, options.without.contains(&Restriction::Programs));
        // A remount without any atime flag would keep the previous one.
        flags.insert(if extra.no_atime { MountFlags::NOATIME } else { MountFlags::RELATIME });
        flags.set(MountFlags::NODIRATIME, extra.no_dir_atime);
        flags.set(MountFlags::LAZYTIME, extra.lazy_time);
        flags
    }

    /// The session's configuration, and the options for `fusermount3`. That program always sets
    /// `nosuid` and `nodev`, and its older versions reject `nodiratime` and `lazytime`.
    fn config(&self) -> Config {
        let options = &self.options;
        let mut config = Config::default();
        config.mount_options = vec![
            MountOption::FSName(options.source.clone()),
            // In this form the subtype reaches the kernel both with and without the helper.
            MountOption::CUSTOM(format!("subtype={}", options.subtype)),
            // Without this option, cached lookups would bypass every permission check.
            MountOption::DefaultPermissions,
            if options.read_only { MountOption::RO } else { MountOption::RW },
        ];
        if options.without.contains(&Restriction::Programs) {
            config.mount_options.push(MountOption::NoExec);
        }
        if self.extra.no_atime {
            config.mount_options.push(MountOption::NoAtime);
        }
        if self.extra.allow_other || geteuid().is_root() {
            config.acl = SessionACL::All;
        }
        config.n_threads = Some(options.threads.max(1));
        config
    }
}

/// Replaces the flags of the mount on `path` with those of `options` and `extra`.
///
/// # Errors
/// [`Error::Io`] with the kernel's reason: `EPERM` for an ordinary user, `EBUSY` for a change to
/// read-only while files are open for writing.
pub fn remount(path: &Path, options: &Options, extra: ExtraOptions) -> Result<(), Error> {
    let flags = MountRequest { options: options.clone(), extra }.flags();
    mount_remount(path, flags, "")
        .map_err(|error| Error::io(format!("remounting {}", path.display()), error))
}

fn open_fuse() -> io::Result<OwnedFd> {
    Ok(open("/dev/fuse", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?)
}

/// The file system options of a mount made by root. As on a local disk, every user has access,
/// subject to the permission bits.
fn mount_data(device: &OwnedFd, extra_data: &str) -> io::Result<CString> {
    let (fd, uid, gid) = (device.as_raw_fd(), getuid().as_raw(), getgid().as_raw());
    Ok(CString::new(format!(
        "fd={fd},rootmode=40000,user_id={uid},group_id={gid},default_permissions,allow_other,{extra_data}"
    ))?)
}

/// Makes an empty tmpfs the root directory of the calling thread only. The old root becomes the
/// working directory, so relative paths still reach the machine's tree.
#[expect(unsafe_code, reason = "unshare is unsafe because of CLONE_FILES, which is not used here")]
fn enter_empty_root() -> io::Result<()> {
    // SAFETY: CLONE_FS copies the root, working directory and umask; descriptors stay shared.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::FS) }?;
    let old_root = open("/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let tmpfs = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&tmpfs)?;
    let new_root = fsmount(&tmpfs, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    fchdir(&new_root)?;
    chroot(".")?;
    Ok(fchdir(&old_root)?)
}
