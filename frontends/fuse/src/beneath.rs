//! Mounts a file system beneath the topmost mount on a path (Linux 6.5). Removing that mount then
//! replaces it atomically.

use std::{ffi::CStr, io, path::Path};

use rustix::{
    fs::CWD,
    mount::{
        FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, fsconfig_create,
        fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, move_mount,
    },
};

/// The flags of `mount(2)` that belong to the superblock, with their names.
const SUPERBLOCK_FLAGS: [(MountFlags, &str); 2] =
    [(MountFlags::RDONLY, "ro"), (MountFlags::LAZYTIME, "lazytime")];

/// The flags that belong to the mount. Without any of them, access times are relative.
const MOUNT_FLAGS: [(MountFlags, MountAttrFlags); 6] = [
    (MountFlags::RDONLY, MountAttrFlags::MOUNT_ATTR_RDONLY),
    (MountFlags::NOSUID, MountAttrFlags::MOUNT_ATTR_NOSUID),
    (MountFlags::NODEV, MountAttrFlags::MOUNT_ATTR_NODEV),
    (MountFlags::NOEXEC, MountAttrFlags::MOUNT_ATTR_NOEXEC),
    (MountFlags::NOATIME, MountAttrFlags::MOUNT_ATTR_NOATIME),
    (MountFlags::NODIRATIME, MountAttrFlags::MOUNT_ATTR_NODIRATIME),
];

/// Takes the arguments of `mount(2)`. After an error, the FUSE device in `data` is unusable.
pub(crate) fn mount(
    source: &str,
    target: &Path,
    kind: &str,
    flags: MountFlags,
    data: &CStr,
) -> io::Result<()> {
    let context = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&context, "source", source)?;
    let data = data.to_string_lossy();
    let set = SUPERBLOCK_FLAGS.into_iter().filter(|(flag, _)| flags.contains(*flag));
    for option in data.split(',').chain(set.map(|(_, name)| name)) {
        match option.split_once('=') {
            Some((key, value)) => fsconfig_set_string(&context, key, value)?,
            None => fsconfig_set_flag(&context, option)?,
        }
    }
    fsconfig_create(&context)?;
    let set = MOUNT_FLAGS.into_iter().filter(|(flag, _)| flags.contains(*flag));
    let attributes = set.map(|(_, attribute)| attribute).collect();
    let detached = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?;
    let how = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_BENEATH;
    Ok(move_mount(&detached, "", CWD, target, how)?)
}
