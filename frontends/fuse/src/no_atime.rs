//! Sets `noatime` on an existing mount. Unlike a remount, that leaves its other flags alone.

use std::{ffi::CString, io, os::unix::ffi::OsStrExt as _, path::Path};

/// Needs Linux 5.12, and the right to change mounts.
#[expect(unsafe_code, reason = "rustix has no mount_setattr")]
pub(crate) fn set(mount_point: &Path) -> io::Result<()> {
    let path = CString::new(mount_point.as_os_str().as_bytes())?;
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_NOATIME,
        attr_clr: libc::MOUNT_ATTR__ATIME,
        propagation: 0,
        userns_fd: 0,
    };
    // SAFETY: the kernel only reads `path` and `attributes`, which outlive the call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            libc::AT_FDCWD,
            path.as_ptr(),
            libc::AT_SYMLINK_NOFOLLOW | libc::AT_NO_AUTOMOUNT,
            &raw const attributes,
            size_of::<libc::mount_attr>(),
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
