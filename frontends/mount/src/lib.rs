//! Serves a file system of the `fs` crate to the kernel through the `fuse` crate.
//!
//! This crate converts between the types of the two, sets how long the kernel may cache each reply,
//! and tracks what the kernel has cached so that it can be invalidated. It does no network or disk
//! I/O.
//!
//! `filesystem` receives each request. `kernel_cache` decides what programs see of the replies, and
//! has its own map. `sessions` carries calls and descriptors over a lost session. `lifecycle`
//! connects the parts, and [`handover`] passes them to another daemon.

mod advisory_locks;
pub mod bug;
mod convert;
mod descriptors;
mod dirty_pages;
mod error;
mod filesystem;
pub mod fuzz;
pub mod handover;
mod held_writes;
mod kernel_cache;
mod lifecycle;
mod lock_owners;
mod lost_locks;
mod memory;
mod monitoring;
mod paths;
mod saved;
mod sessions;
mod status;
mod subdir;
mod teardown;
mod tool_requests;

pub use error::Error;
pub use fs::control;
pub use fuse::{Ended, ExtraOptions, Ino, Options, Restriction, abort, mounted, mounts, unmount};
pub use kernel_cache::lifetimes::Suspension;
pub use lifecycle::{Mount, Stats, serve};
pub use memory::dedicate_process;
pub use monitoring::Monitor;
pub use status::{LossKind, Losses, LostFile, State, Status};
pub use subdir::open_subdir;
