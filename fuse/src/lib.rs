//! The `fuse` room: the only one that knows the Linux kernel's FUSE interface.
//!
//! It gives a file system (the narrow trait [`FileSystem`], own types, async) a mount point: decodes requests, polls each
//! operation once on the event-loop thread and hands the same future to the runtime if it must wait,
//! replies, and tells the kernel what to forget ([`Notifier`]).
//!
//! It knows no disks, no locks, no network and nothing of what a file system does with a request.

mod adapter;
mod runner;
mod attach;
mod readdir;
mod error;
mod init;
mod ioctl;
mod mount_point;
mod readers;
mod loop_device;
mod notify;
mod options;
mod own_mount;
mod process;
mod response;
mod session;
mod interrupt;
mod filesystem;
mod mount_table;
mod types;
pub mod watchdog;
mod reply_barrier;
mod convert;

pub use attach::remount;
pub use error::Error;
pub use mount_point::{abort, check, unmount};
pub use notify::{Notifier, Size, Stale, StaleName, Stuck};
pub use options::{ExtraOptions, Options, Without};
pub use process::Process;
pub use rustix::io::Errno;
pub use session::{Ended, Session, serve, serve_with};
pub use interrupt::Interrupted;
pub use filesystem::FileSystem;
pub use mount_table::{MountFlags, Mounted, mounted, mounts};
pub use types::{
    Allocate, Attributes, Caller, DirEntry, Entry, FileLock, Found, Ino, Kind, LockKind, NewNode,
    OpenFlags, Opened, RenameFlags, SetAttributes, SetTime, Space, Whence, WriteHow, XattrMode,
};

/// What an operation answers.
pub type Result<T> = std::result::Result<T, Errno>;
