//! Errors of mounting and unmounting. File system operations fail with an errno instead.

use std::{io, path::PathBuf};

use world::shell::quoted;

/// A mount could not be created, used or removed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The kernel lacks FUSE, or the container does not expose the device.
    #[error(
        "/dev/fuse does not exist: load the module (modprobe fuse), or give the container the \
         device (--device /dev/fuse)"
    )]
    NoFuse,
    /// The FUSE device exists but cannot be opened.
    #[error("cannot open /dev/fuse ({0}): run as root, or as a user in the group that owns it")]
    DeviceDenied(io::Error),
    /// The mount point does not exist.
    #[error("the mount point {0} does not exist: create it first (mkdir -p {word})", word = quoted(.0))]
    Missing(PathBuf),
    /// The mount point is not a directory.
    #[error("the mount point {0} is not a directory: choose an empty directory")]
    NotDirectory(PathBuf),
    /// The mount point has entries that the mount would hide.
    #[error(
        "the mount point {0} is not empty: mounting would hide its contents; choose an empty \
         directory"
    )]
    NotEmpty(PathBuf),
    /// Another file system is mounted on the path.
    #[error(
        "{what} is already mounted on {path}: unmount it first (plumeria umount {word}), or choose another directory",
        word = quoted(.path)
    )]
    AlreadyMounted {
        /// The mount point.
        path: PathBuf,
        /// The source of the existing mount.
        what: String,
    },
    /// A FUSE mount whose daemon is gone occupies the path.
    #[error("a dead FUSE mount occupies {0}: remove it (plumeria umount --force {word})", word = quoted(.0))]
    Dead(PathBuf),
    /// Nothing is mounted on the path.
    #[error("nothing is mounted on {0}")]
    NotMounted(PathBuf),
    /// The mount is in use by open files or working directories.
    #[error(
        "{0} is in use: close its files and leave its directories (fuser -vm {word} lists the \
         processes), then unmount again",
        word = quoted(.0)
    )]
    Busy(PathBuf),
    /// The kernel or `fusermount3` refused to mount.
    #[error(
        "mounting on {path} is not permitted ({reason}): run as root, or install fuse3 for fusermount3"
    )]
    NotPermitted {
        /// The mount point.
        path: PathBuf,
        /// The underlying error message.
        reason: String,
    },
    /// Unmounting timed out.
    #[error("timed out after {seconds} s waiting for {what}")]
    Slow {
        /// The step that timed out.
        what: String,
        /// The timeout.
        seconds: u64,
    },
    /// Any other I/O error.
    #[error("{what}: {error}")]
    Io {
        /// The action that failed.
        what: String,
        /// The operating system's error.
        #[source]
        error: io::Error,
    },
}

impl Error {
    pub(crate) fn io(what: impl Into<String>, error: impl Into<io::Error>) -> Self {
        Self::Io { what: what.into(), error: error.into() }
    }
}
