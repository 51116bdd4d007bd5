//! Makes, replaces and removes bind mounts. Only [`open_beneath`] sends requests to a daemon.

use std::{
    collections::BTreeMap,
    io,
    os::fd::{AsRawFd as _, OwnedFd},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{CWD, Mode, OFlags, ResolveFlags, open, openat2},
    io::Errno,
    mount::{MoveMountFlags, OpenTreeFlags, UnmountFlags, move_mount, open_tree, unmount},
};
use world::mount_table::{Mounted, rows};

use crate::mount_options::BindFlags;

/// The kernel's mount table at one moment.
pub(super) struct MountTable(BTreeMap<PathBuf, Vec<Mounted>>);

impl MountTable {
    pub(super) fn read() -> io::Result<Self> {
        let mut table: BTreeMap<PathBuf, Vec<Mounted>> = BTreeMap::new();
        for row in rows()? {
            table.entry(row.mounted.path.clone()).or_default().push(row.mounted);
        }
        Ok(Self(table))
    }

    /// The mounts on `path`, oldest first.
    pub(super) fn on(&self, path: &Path) -> &[Mounted] {
        self.0.get(path).map_or(&[], Vec::as_slice)
    }

    pub(super) fn is_mounted(&self, path: &Path) -> bool {
        self.0.contains_key(path)
    }

    /// The kubelet's own bind mounts from `target`, for containers with a `subPath`. It makes a missing
    /// one again when the container restarts, but fails on a dead one.
    fn sub_paths(&self, target: &Path) -> impl Iterator<Item = &Path> {
        // A target is POD/volumes/PLUGIN/VOLUME/mount.
        let (volume, pod) = (target.parent().and_then(Path::file_name), target.ancestors().nth(4));
        let top = pod.zip(volume).map(|(pod, volume)| pod.join("volume-subpaths").join(volume));
        let own = self.0.iter().filter(move |(path, mounts)| {
            top.as_ref().is_some_and(|top| path.starts_with(top))
                && mounts.iter().all(Mounted::is_plumeria)
        });
        own.map(|(path, _)| path.as_path())
    }

    /// Whether `target` has a mount of another file system than the newest one on `mountpoint`.
    pub(super) fn is_stale(&self, target: &Path, mountpoint: &Path) -> bool {
        let current = self.on(mountpoint).last().map(|shared| shared.connection);
        self.on(target).iter().any(|bound| Some(bound.connection) != current)
    }
}

/// Opens the directory `names` of the mount on `mountpoint`. The kernel refuses symbolic links, so a
/// pod that changes the path meanwhile cannot redirect it.
pub(super) fn open_beneath(mountpoint: &Path, names: &[String]) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = open(mountpoint, flags, Mode::empty())?;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    openat2(&root, format!("./{}", names.join("/")), flags, Mode::empty(), resolve)
}

/// Mounts `directory` on `target`. Replaces the mounts there, from Linux 6.5 on without exposing the
/// directory underneath.
pub(super) fn attach(directory: &OwnedFd, target: &Path, flags: BindFlags) -> io::Result<()> {
    let how = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    let tree = clone_tree(directory, flags)?;
    let table = MountTable::read()?;
    if table.is_mounted(target) {
        table.sub_paths(target).try_for_each(detach_all)?;
        let beneath = move_mount(&tree, "", CWD, target, how | MoveMountFlags::MOVE_MOUNT_BENEATH);
        if let Err(error) = beneath {
            tracing::debug!(?target, %error, "cannot mount beneath a stale mount");
        }
        while MountTable::read()?.on(target).len() > usize::from(beneath.is_ok()) {
            detach(target)?;
        }
    }
    if !MountTable::read()?.is_mounted(target) {
        move_mount(clone_tree(directory, flags)?, "", CWD, target, how)?;
    }
    Ok(())
}

/// Removes all mounts from `target`.
pub(super) fn detach_all(target: &Path) -> io::Result<()> {
    while MountTable::read()?.is_mounted(target) {
        detach(target)?;
    }
    Ok(())
}

fn detach(target: &Path) -> io::Result<()> {
    Ok(unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?)
}

/// A detached bind mount of `directory`. It gets its flags now, because a later remount would not
/// propagate to the host. It leaves the peer group of the shared mount, so that mounts on one target
/// do not appear on others.
#[expect(unsafe_code, reason = "rustix has no mount_setattr")]
fn clone_tree(directory: &OwnedFd, flags: BindFlags) -> io::Result<OwnedFd> {
    let how = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH;
    let tree = open_tree(directory, "", how)?;
    let wanted = [
        (flags.read_only, libc::MOUNT_ATTR_RDONLY),
        (flags.no_suid, libc::MOUNT_ATTR_NOSUID),
        (flags.no_dev, libc::MOUNT_ATTR_NODEV),
        (flags.no_exec, libc::MOUNT_ATTR_NOEXEC),
    ];
    let attributes = libc::mount_attr {
        attr_set: wanted.iter().filter(|(is_set, _)| *is_set).map(|(_, bit)| bit).sum(),
        // The shared mount has both. The kernel clears first, and then sets.
        attr_clr: libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV,
        propagation: rustix::mount::MountPropagationFlags::PRIVATE.bits().into(),
        userns_fd: 0,
    };
    // SAFETY: the descriptor is open, and the kernel only reads the path and `attributes`.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            &raw const attributes,
            size_of::<libc::mount_attr>(),
        )
    };
    if result == 0 { Ok(tree) } else { Err(io::Error::last_os_error()) }
}
