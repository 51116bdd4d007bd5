//! A POSIX file system over two traits: a virtual disk and a lock clerk.
//!
//! The crate implements inodes, directories, extents, a journal for each mount, and the flushing
//! that must precede the release of a lock. It knows nothing about sockets, FUSE, Raft or chains.
//! It decides when its journal's replicas change, and `blockstore` chooses and reaches their servers.
//!
//! # Structure
//!
//! [`Fs`] has the public operations and the life cycle of a mount. The work behind them belongs to
//! *owners*: types with private fields, each of which holds the owners that it calls. A module of
//! this table uses only those before it. An owner's part of the state is in the `state` module of
//! its folder, which counts as part of `state`.
//!
//! | Module | Owner | Role |
//! |---|---|---|
//! | `error` | | [`Error`] and [`Refusal`] |
//! | `timing` | | The times that a sync can meet, and their order |
//! | `turn` | | How long a busy mount keeps a contended lock |
//! | `state` | | Everything under the one state mutex. Performs no I/O |
//! | `context` | | The disk, the clerk, the state mutex, signals and deadlines |
//! | `txn` | `Driver` | Transactions, and their retries |
//! | `features` | `VolumeFeatures` | Feature bits, and changes of the superblock |
//! | `cache` | `Loader` | Loading from the disk |
//! | `space` | `SegmentAllocator`, `InodeCensus` | Allocation, holes, and the count of inodes |
//! | `dir` | | Directory entries within a transaction |
//! | `prefetch` | `Prefetcher` | Taking locks and loading ahead of use |
//! | [`journal`] | `JournalWriter` | Commit, checkpoint and recovery |
//! | `writeback` | `Writeback` | Making dirty file data durable |
//! | `barrier` | `Barrier` | Standing still for a snapshot |
//! | `coherence` | `Invalidator`, `OpenLocks`, `Advisory` | Kernel caches, open and locked files |
//! | `reclaim` | `Reclaim` | Freeing deleted and truncated files |
//! | `space_grant` | `SpaceGrant` | Space from the volume map |
//! | [`quota`] | `Quotas` | Directory quotas |
//! | `sharing` | `Sharing`, `Policy` | Loans, forwarded appends, turns, and the choice among them |
//! | `revoke` | `Revoker` | The steps of a lock revocation |
//! | `needs` | `NeedProvider`, `JournalSlot` | Providing what a transaction lacks, and making a mount writable |
//! | `snapshots` | | The snapshots that a mount has open |
//! | `fs` | | Creates and connects the owners |
//! | `background` | | The periodic tasks |
//! | `ops`, `admin` | | The methods of [`Fs`] |
//! | [`handover`] | | Passing the open files to a file system in another process |
//! | [`permissions`] | | The access check for a program that uses [`Fs`] without the kernel |
//! | `files` | | Open inodes, paths and permissions for such a program. [`path`] wraps it |
//! | [`follow`] | | A read replica, which steps from snapshot to snapshot |
//!
//! An owner reaches a later one through a signal (`context::signals`), or through one of four
//! traits: `txn::retry::Provider`, `txn::loans::LoanPolicy`, `journal::Prerequisites` and
//! `sharing::appends::AppendTarget`.
//!
//! These modules work on a volume without a mount:
//!
//! | Module | Role |
//! |---|---|
//! | `fsck` | [`check`], [`repair`] and [`salvage`] |
//! | [`orphans`] | Finding the deleted files that no mount will free |
//! | [`truncations`] | Finding the truncated files whose extents no mount will free |
//! | [`dirty_segments`] | Space segments whose free extents may hold data |
//! | [`diff`] | The paths that differ between two snapshots |
//! | `tree_scan` | All inodes of a tree in a snapshot, read in bulk |
//! | [`restore`] | Turning the blocks of a backup into a file system |
//! | [`freeze`] | Holding the volume still for a snapshot |
//! | [`clients`] | Who uses the volume, apart from the cluster's own sessions |
//! | [`control`] | The names and values of the requests that tools send to a mount |
//! | `disk::cache_token` | The page that makes read replicas drop their caches |
//!
//! # Lock order
//!
//! An owner has an async mutex for each task that runs once at a time. A task that holds one may
//! wait only for later ones, whether it locks them itself or waits for a task that does:
//!
//! 1. `Quotas::creation_mutex`, and then `Reclaim::reclaim_mutex`
//! 2. `SegmentAllocator::inode_segment_mutex`: taking a segment revokes this mount's shared locks
//!    in it, and the resulting write-back may need a space segment.
//! 3. `SegmentAllocator::space_segment_mutex`
//! 4. `JournalWriter::checkpoint_mutex`
//! 5. `JournalWriter::commit_mutex`: a commit releases it before it waits for a checkpoint or for
//!    write-back.
//! 6. The two mutexes inside [`journal::Journal`], `trim_mutex` first.
//!
//! The holders of the mutexes of `SpaceGrant`, `VolumeFeatures`, `Barrier` and `Writeback`
//! wait only for the disk and the lock service. The holder of that of `JournalSlot`
//! may also wait for those of `VolumeFeatures` and `Barrier`.
//!
//! The synchronous `Context::state` comes after all of these and is never held across an await.
//! Under it, code may lock `Context::features` and `Context::kernel`, and call the synchronous
//! methods of the journal, the clerk, the [`Keeper`] and the caller's `txn::guard::Guard`.
//!
//! # Terms for writing
//!
//! - *Write back*: make dirty file data durable in its extents.
//! - *Commit*: make metadata changes durable in the journal.
//! - *Checkpoint*: write committed blocks to their final addresses.
//! - *Flush* a file or a span of locks: do all three, in this order. To flush *the disk* is to make
//!   earlier writes durable.

mod admin;
mod background;
mod barrier;
pub mod bug;
mod cache;
pub mod clients;
mod coherence;
mod config;
mod context;
pub mod control;
pub mod diff;
mod dir;
mod disk;
mod error;
mod features;
mod files;
pub mod follow;
mod fs;
mod fsck;
pub mod fuzz;
pub mod handover;
mod inode_map;
pub mod journal;
mod keeper;
mod kernel;
pub mod layout;
pub mod mkfs;
mod needs;
mod ops;
pub mod path;
pub mod permissions;
mod prefetch;
pub mod quota;
mod read_path;
mod reclaim;
pub mod restore;
mod revoke;
mod search;
mod sharing;
mod snapshots;
mod space;
mod space_grant;
mod state;
mod timing;
mod tree_scan;
mod turn;
mod txn;
mod types;
mod writeback;

pub use barrier::freeze;
pub use coherence::advisory::turn_locks::LOCK_TURNS;
pub use config::{Config, Stats};
pub use error::{Error, Refusal};
pub use files::{FilePath, Handle, Links, Place, Removal, Target, View, is_outage};
pub use fs::Fs;
pub use fsck::salvage::losses::find_incomplete_files;
pub use fsck::{check, repair, salvage};
pub use inode_map::InodeMap;
pub use journal::recover::Recovery;
pub use journal::truncations;
pub use keeper::Keeper;
pub use kernel::{CurrentSize, KernelCache, MAX_IO_PAUSE};
pub use layout::{geometry::METADATA_ADDRESSES, restore_evidence::RestoreEvidence};
pub use layout::{geometry::is_metadata_chunk, quota::belongs_to_files};
pub use lockservice::{
    Mode,
    advisory::{ByteRange, LockOutcome, LockOwner, LockRequest, WaitMode},
};
pub use ops::monitoring::{ExtentInfo, FileLayout, LockActivity};
pub use ops::{
    SETGID, SETUID, acl::acl_of_mode, lookup::expecting, removal_stamp::RemovalStamp,
    xattr::is_supported_xattr,
};
pub use path::escaped_path;
pub use permissions::STICKY;
pub use prefetch::without_lock_prefetch;
pub use read_path::ReadPath;
pub use snapshots::listing::{ListedSnapshot, SnapshotListing, UndoReply};
pub use snapshots::open::{OpenedSnapshot, SnapshotSource};
pub use space::census::inodes_on;
pub use space::dirty_segments;
pub use space::orphans;
pub use state::contention::{MovingLock, SharingPattern};
pub use state::{loss::Loss, unsaved::UnsavedFile};
pub use tree_scan::{TreeEntry, scan_tree};
pub use txn::guard::{ExpectedFiles, FileId, Guard, Subject, guarded};
pub use types::{
    Allocate, Attributes, Caller, DirEntry, Entry, EntryChange, InodeFlags, InodeNo, Kind, Lookup,
    Node, RenameMode, SetAttributes, SetTime, Statfs, Statx, XattrMode,
};
