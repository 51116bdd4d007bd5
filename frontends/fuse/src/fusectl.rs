//! The kernel's control files of a FUSE connection.

use std::{fs::File, io};

use rustix::{
    fs::{Mode, OFlags, open, openat},
    io::Errno,
    mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen},
};

/// Opens the abort file of a connection. Call this while the connection belongs to the daemon: the
/// number may be reused later, but the open file can never affect another connection.
pub(crate) fn open_abort_file(connection: u32) -> io::Result<File> {
    open_control_file(&format!("{connection}/abort"), OFlags::WRONLY)
}

/// Opens the file that reports how many requests of a connection are outstanding.
pub(crate) fn open_waiting_file(connection: u32) -> io::Result<File> {
    open_control_file(&format!("{connection}/waiting"), OFlags::RDONLY)
}

fn open_control_file(name: &str, access: OFlags) -> io::Result<File> {
    let flags = access | OFlags::CLOEXEC;
    match open(format!("/sys/fs/fuse/connections/{name}"), flags, Mode::empty()) {
        // fusectl is not mounted, as in most containers. Root can create a private, detached mount.
        Err(Errno::NOENT) => {
            let control = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
            fsconfig_create(&control)?;
            let mount = fsmount(&control, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
            Ok(openat(&mount, name, flags, Mode::empty())?.into())
        }
        opened => Ok(opened?.into()),
    }
}
