//! The kinds of request, and the record of a completed one, for metrics and logs.

use std::time::Duration;

use crate::{Errno, Ino};

macro_rules! operations {
    ($($variant:ident $name:literal,)*) => {
        /// A kind of request. Related FUSE requests, such as READDIR and READDIRPLUS, share one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Operation {
            $(#[doc = concat!("`", $name, "`")] $variant,)*
        }

        impl Operation {
            /// All kinds. `operation as usize` is the index.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The name in metrics and logs.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

operations! {
    Lookup "lookup",
    Getattr "getattr",
    Setattr "setattr",
    Readlink "readlink",
    Mknod "mknod",
    Mkdir "mkdir",
    Unlink "unlink",
    Rmdir "rmdir",
    Symlink "symlink",
    Rename "rename",
    Link "link",
    Open "open",
    Create "create",
    Release "release",
    Read "read",
    Write "write",
    Flush "flush",
    Lock "lock",
    LockWait "lock_wait",
    Fsync "fsync",
    Syncfs "syncfs",
    Opendir "opendir",
    Readdir "readdir",
    Releasedir "releasedir",
    Statfs "statfs",
    Getxattr "getxattr",
    Listxattr "listxattr",
    Setxattr "setxattr",
    Removexattr "removexattr",
    Lseek "lseek",
    Fallocate "fallocate",
    Ioctl "ioctl",
    Unmount "unmount",
    CopyRange "copy_range",
}

/// A request whose reply has been sent.
#[derive(Clone, Copy, Debug)]
pub struct Completed {
    /// The kind of request.
    pub operation: Operation,
    /// The file, or the directory of the name, that the request was about.
    pub ino: Ino,
    /// The time from the request's arrival to its reply.
    pub took: Duration,
    /// The error in the reply.
    pub error: Option<Errno>,
}
