//! The `mount` room: a file system of the `fs` room, served to the kernel through the `fuse` room.
//!
//! It knows how the words of the two correspond, how long the kernel may believe an answer (until the lease ends,
//! less its margin), and what the kernel has been told, so that it can be made to forget. It knows no
//! network and no disks.

mod lock_owners;
pub mod control;
mod error;
mod in_flight;
mod invalidate;
mod lookups;
mod names;
mod lifecycle;
mod size_hints;
mod filesystem;
mod teardown;
mod convert;

pub use error::Error;
pub use fuse::{Ended, ExtraOptions, Options, Without, abort, mounted, mounts, unmount};
pub use lifecycle::{Mount, Numbers, serve, serve_with};
