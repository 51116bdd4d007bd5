//! Serves a file system of the `fs` crate to the kernel through the `fuse` crate.
//!
//! This crate converts between the types of the two, sets how long the kernel may cache each reply,
//! and tracks what the kernel has cached so that it can be invalidated. It does no network or disk
//! I/O.

mod advisory_locks;
mod cached_file;
mod compat;
mod convert;
mod descriptors;
mod error;
mod filesystem;
#[doc(hidden)]
pub mod fuzz;
pub mod handover;
mod held_writes;
mod in_flight;
#[doc(hidden)]
pub mod internal;
mod invalidate;
mod kernel;
mod lifecycle;
mod lifetimes;
mod listings;
mod lock_owners;
mod lookups;
mod lost_locks;
mod memory;
mod monitoring;
mod names;
mod page_cache;
mod paths;
mod replies;
mod saved;
mod sessions;
mod sharing;
mod size_hints;
mod stale_retries;
mod status;
mod subdir;
mod teardown;
mod tool_requests;
mod walks;

#[doc(hidden)]
pub use compat::*;
pub use error::Error;
pub use fs::control;
pub use fuse::{Ended, ExtraOptions, Ino, Options, Restriction, abort, mounted, mounts, unmount};
pub use lifecycle::{Mount, Stats, serve, serve_with};
pub use monitoring::Monitor;
pub use status::{LossKind, Losses, LostFile, State, Status};
pub use subdir::open_subdir;
