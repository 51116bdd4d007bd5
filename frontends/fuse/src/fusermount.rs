//! `fusermount3`, the setuid helper through which an ordinary user mounts and unmounts. It reports
//! the cause of a failure only as text, which this module translates into an [`Error`].

use std::{io, path::Path, process::Command};

use crate::Error;

/// Translates the error of a mount, which may be a message of the helper.
pub(crate) fn mount_error(path: &Path, error: io::Error) -> Error {
    let text = error.to_string();
    if text.contains("user_allow_other") {
        let remedy = "allow_other needs the line user_allow_other in /etc/fuse.conf";
        let error = io::Error::new(io::ErrorKind::PermissionDenied, remedy);
        return Error::io(format!("mounting on {}", path.display()), error);
    }
    if error.kind() == io::ErrorKind::PermissionDenied
        || text.contains("EPERM")
        || text.contains("ermission")
    {
        return Error::NotPermitted { path: path.to_owned(), reason: text.trim().to_owned() };
    }
    if error.kind() == io::ErrorKind::NotFound {
        let reason = "the helper fusermount3 is missing".to_owned();
        return Error::NotPermitted { path: path.to_owned(), reason };
    }
    Error::io(format!("mounting on {}", path.display()), error)
}

/// Unmounts through the helper.
pub(crate) fn unmount(path: &Path, detach: bool) -> Result<(), Error> {
    let mut helper = Command::new("fusermount3");
    helper.arg("-u");
    if detach {
        helper.arg("-z");
    }
    let output = helper
        .arg("--")
        .arg(path)
        .output()
        .map_err(|error| Error::io("running fusermount3 -u", error))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if stderr.contains("busy") {
        return Err(Error::Busy(path.to_owned()));
    }
    Err(Error::io(format!("unmounting {}", path.display()), io::Error::other(stderr)))
}
