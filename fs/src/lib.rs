//! The `fs` room: a POSIX file system over two narrow traits, a virtual disk and a lock clerk.
//!
//! It knows inodes, directories, runs, a log per mount, and what must be written before a lock may
//! go. It does not know sockets, FUSE, Raft, how locks are agreed on or where bytes are kept.

mod background;
pub mod bug;
mod cache;
pub mod check;
mod coherence;
mod compat;
mod config;
mod error;
mod features;
mod fs;
pub mod journal;
mod kernel;
pub mod layout;
pub mod mkfs;
mod ops;
pub mod path;
mod remount;
mod space;
mod state;
mod txn;
mod types;
mod writeback;

pub use config::{Config, Stats};
pub use error::Error;
pub use fs::Fs;
pub use journal::recover::Recovery;
pub use kernel::{CurrentSize, KernelCache, MAX_IO_PAUSE};
pub use lockservice::{
    Mode,
    advisory::{Claim, Claimant, Claimed, Patience, Stretch},
};
pub use types::{
    Allocate, Attributes, Caller, DirEntry, Entry, InodeFlags, InodeNo, Kind, Lookup, Node,
    RenameMode, SetAttributes, SetTime, Statfs, Statx, XattrMode,
};

#[doc(hidden)]
#[allow(deprecated, reason = "re-exports the deprecated aliases")]
pub use compat::*;
