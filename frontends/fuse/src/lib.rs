//! The only crate that speaks the Linux kernel's FUSE protocol.
//!
//! It mounts an implementation of the async [`FileSystem`] trait, decodes requests, runs them and
//! sends the replies. Each operation is polled once on an event-loop thread, and moves to the async
//! runtime only if it has to wait. [`Notifier`] invalidates the kernel's caches.
//!
//! In this crate, "forget" always means FUSE_FORGET: the kernel dropping lookup counts. The crate
//! knows nothing about disks, distributed locks or the network.

mod adapter;
mod attach;
mod beneath;
mod convert;
mod current_call;
mod descriptor;
mod dirty_limit;
mod error;
mod file_users;
mod filesystem;
mod fusectl;
mod fusermount;
mod init;
mod intake;
mod interrupt;
mod ioctl;
mod kernel_version;
mod killed_daemon;
mod lock_waits;
mod loop_device;
mod mount_point;
mod mount_table;
mod no_atime;
mod notify;
mod operation;
mod options;
mod own_mount;
mod page;
mod placeholder;
mod process;
mod readdir;
mod reader_pause;
mod readers;
mod replay;
mod reply_barrier;
mod response;
mod root;
mod runner;
mod session;
mod standby;
mod types;
mod walker;
pub mod watchdog;
mod write_backlog;

pub use attach::remount;
pub use current_call::{Call, current_call};
pub use descriptor::Descriptor;
pub use descriptor::LOCK_PROBE_XATTR;
pub use dirty_limit::DirtyLimit;
pub use error::Error;
pub use file_users::FileUsers;
pub use filesystem::CopyRange;
pub use filesystem::FileSystem;
pub use interrupt::Interrupted;
pub use kernel_version::KernelVersion;
pub use killed_daemon::has_killed_daemon;
pub use mount_point::{abort, check, has_connection, unmount};
pub use mount_table::{is_placeholder, mounted, mounts};
pub use notify::kernel_expires_names;
pub use notify::{Invalidation, InvalidationTimeout, Notifier, SizeHint, StaleName};
pub use operation::{Completed, Operation};
pub use options::{ExtraOptions, Options, Restriction};
pub use page::page_size;
pub use page::{MAX_FOLIO_BYTES, has_large_folios};
pub use placeholder::{mount_placeholder, renew_dead_mount};
pub use process::Process;
pub use process::{
    can_inspect, can_inspect_all,
    credentials::{Capability, Credentials},
    has_own_thread_ids,
};
pub use rustix::io::Errno;
pub use session::{
    Ended, Session,
    handover::{ConnectionState, take_over},
    serve,
};
pub use types::{
    Allocate, Attributes, Caller, DirEntry, Entry, FileLock, Found, Ino, Kind, LockKind, NewNode,
    OpenFlags, Opened, RenameFlags, SetAttributes, SetTime, Space, Whence, WriteOptions, XattrMode,
};
pub use walker::{OwnCall, Route, WalkedInode, Walker, Walkers, may_open_handles, thread_of};
pub use world::mount_table::{MountFlags, Mounted};
pub use write_backlog::Urgency;

/// The result of a file system operation.
pub type Result<T> = std::result::Result<T, Errno>;
