//! A POSIX file system over two traits: a virtual disk and a lock clerk.
//!
//! The crate implements inodes, directories, extents, a journal for each mount, and the flushing
//! that must precede the release of a lock. It knows nothing about sockets, FUSE, Raft or
//! replication.
//!
//! # Structure
//!
//! `state` holds everything that a mount keeps in memory, and performs no I/O. The following
//! modules add methods to [`Fs`] and to its transactions, by role:
//!
//! | Module | Role |
//! |---|---|
//! | `ops` | The POSIX operations, each written as a transaction |
//! | `txn` | Transactions, and the driver that fetches what they lack and retries them |
//! | `cache` | Loading and prefetching from the disk |
//! | `writeback` | Writing dirty file data to its extents |
//! | [`journal`] | Commit, checkpoint and recovery |
//! | `space` | Allocation, space grants and reclaim |
//! | [`orphans`] | Finding the deleted files that no mount will free |
//! | [`truncations`] | Finding the truncated files whose extents no mount will free |
//! | [`dirty_segments`] | Space segments whose free extents may hold data |
//! | [`quota`] | Directory quotas |
//! | `coherence` | Lock revocation, kernel invalidation, open files and advisory locks |
//! | [`freeze`] | Holding the volume still for a snapshot |
//! | [`clients`] | Who uses the volume, apart from the cluster's own sessions |
//! | [`follow`] | A read replica, which steps from snapshot to snapshot |
//! | `cache_token` | The page that makes read replicas drop their caches |
//! | `fsck` | [`check`], [`repair`] and [`salvage`] |
//! | `monitoring` | Metrics, contended files and file layouts, for operators |
//! | `background` | The periodic tasks |
//!
//! # Terms for writing
//!
//! - *Write back*: make dirty file data durable in its extents.
//! - *Commit*: make metadata changes durable in the journal.
//! - *Checkpoint*: write committed blocks to their final addresses.
//! - *Flush* a file or a span of locks: do all three, in this order. To flush *the disk* is to make
//!   earlier writes durable.

mod background;
mod barrier;
pub mod bug;
mod cache;
mod cache_token;
pub mod clients;
mod coherence;
mod compat;
mod config;
mod dir;
pub mod dirty_segments;
mod disk;
mod error;
mod features;
pub mod follow;
pub mod freeze;
mod fs;
mod fsck;
#[doc(hidden)]
pub mod fuzz;
pub mod journal;
mod kernel;
pub mod layout;
pub mod mkfs;
mod monitoring;
mod ops;
pub mod orphans;
pub mod path;
mod prefetch;
pub mod quota;
mod reclaim;
mod remount;
mod revoke;
mod search;
mod sharing;
mod slots;
mod snapshots;
mod space;
mod space_grant;
mod span;
mod state;
mod sync;
pub mod truncations;
mod txn;
mod types;
mod writeback;

pub use config::{Config, Stats};
pub use error::Error;
pub use fs::Fs;
pub use fsck::{check, repair, salvage};
pub use journal::recover::Recovery;
pub use kernel::{CurrentSize, KernelCache, MAX_IO_PAUSE};
pub use lockservice::{
    Mode,
    advisory::{ByteRange, LockOutcome, LockOwner, LockRequest, WaitMode},
};
pub use monitoring::{ExtentInfo, FileLayout, LockActivity};
pub use snapshots::open::SnapshotSource;
pub use types::{
    Allocate, Attributes, Caller, DirEntry, Entry, InodeFlags, InodeNo, Kind, Lookup, Node,
    RenameMode, SetAttributes, SetTime, Statfs, Statx, XattrMode,
};

#[doc(hidden)]
#[allow(deprecated, reason = "re-exports the deprecated aliases")]
pub use compat::*;
