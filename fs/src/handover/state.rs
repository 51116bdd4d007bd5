//! The progress of a handover, and the message that carries a file system's state to its successor.
//!
//! Later releases read this message. Never reuse a tag, and never change the meaning of a field.

use std::collections::BTreeMap;

use lockservice::{
    Mode,
    advisory::{ByteRange, LockOwner, LockRequest},
};
use prost::Message;

use crate::error::Error;

/// How far a file system is from being replaced.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Phase {
    #[default]
    Serving,
    /// No loan and no forwarded append begins.
    Preparing,
    /// In addition, the barrier is not taken again, so nothing changes.
    Frozen,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SavedState {
    /// 0 for a snapshot or a read replica.
    #[prost(uint64, tag = "1")]
    pub session: u64,
    #[prost(uint64, tag = "2")]
    pub newest_grant: u64,
    /// The end of the lease, in nanoseconds of the machine's clock.
    #[prost(uint64, tag = "3")]
    pub valid_until: u64,
    #[prost(message, repeated, tag = "4")]
    pub files: Vec<SavedFile>,
    /// The inodes without a name that this mount will free.
    #[prost(uint64, repeated, tag = "5")]
    pub unlinked: Vec<u64>,
    /// The files with extents past their end.
    #[prost(uint64, repeated, tag = "6")]
    pub truncated: Vec<u64>,
    /// The advisory locks that the lock service does not know.
    #[prost(message, repeated, tag = "7")]
    pub local_locks: Vec<SavedLock>,
    /// The owners that may have advisory locks at the lock service.
    #[prost(message, repeated, tag = "8")]
    pub remote_owners: Vec<SavedOwner>,
    #[prost(message, optional, tag = "9")]
    pub replica: Option<SavedReplica>,
}

/// The kernel's references to one inode.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct SavedFile {
    #[prost(uint64, tag = "1")]
    pub ino: u64,
    #[prost(uint64, tag = "2")]
    pub lookups: u64,
    #[prost(uint32, tag = "3")]
    pub handles: u32,
    #[prost(uint32, tag = "4")]
    pub generation: u32,
    #[prost(uint32, tag = "5")]
    pub mappings: u32,
    /// The errno of an unreported write-back error, or 0.
    #[prost(int32, tag = "6")]
    pub errno: i32,
    /// One of the handles ends with the last lookup.
    #[prost(bool, tag = "7")]
    pub is_kept: bool,
}

impl SavedFile {
    /// An error that gives a program the saved errno.
    pub(crate) fn error(&self) -> Option<Error> {
        match self.errno {
            0 => None,
            errno if errno == Error::NoSpace.errno() => Some(Error::NoSpace),
            _ => Some(Error::Late("a write-back before the daemon was replaced")),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct SavedOwner {
    #[prost(uint64, tag = "1")]
    pub ino: u64,
    #[prost(uint64, tag = "2")]
    pub owner: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct SavedLock {
    #[prost(uint64, tag = "1")]
    pub ino: u64,
    #[prost(uint64, tag = "2")]
    pub owner: u64,
    #[prost(uint32, tag = "3")]
    pub process: u32,
    #[prost(uint64, tag = "4")]
    pub first: u64,
    #[prost(uint64, tag = "5")]
    pub last: u64,
    #[prost(bool, tag = "6")]
    pub is_exclusive: bool,
}

impl SavedLock {
    /// The request that sets this lock; `None` if the range is invalid.
    pub(crate) fn request(&self) -> Option<LockRequest> {
        Some(LockRequest {
            file: self.ino,
            by: LockOwner(self.owner),
            process: self.process,
            stretch: ByteRange::new(self.first, self.last)?,
            mode: Some(if self.is_exclusive { Mode::Exclusive } else { Mode::Shared }),
        })
    }
}

/// What only a read replica has. `snapshots::state` explains the terms.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SavedReplica {
    /// The handle of the current snapshot.
    #[prost(uint64, tag = "1")]
    pub snapshot: u64,
    #[prost(uint64, tag = "2")]
    pub step: u64,
    #[prost(message, repeated, tag = "3")]
    pub known: Vec<SavedIdentity>,
    #[prost(message, repeated, tag = "4")]
    pub deleted: Vec<SavedDeletion>,
    /// From ino to number.
    #[prost(btree_map = "uint64, uint64", tag = "5")]
    pub aliases: BTreeMap<u64, u64>,
    /// From step to the handle of its snapshot.
    #[prost(btree_map = "uint64, uint64", tag = "6")]
    pub retained: BTreeMap<u64, u64>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct SavedIdentity {
    #[prost(uint64, tag = "1")]
    pub ino: u64,
    #[prost(uint32, tag = "2")]
    pub generation: u32,
    #[prost(sint64, tag = "3")]
    pub birth_seconds: i64,
    #[prost(uint32, tag = "4")]
    pub birth_nanos: u32,
    #[prost(bool, tag = "5")]
    pub is_directory: bool,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct SavedDeletion {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(uint64, tag = "2")]
    pub lookups: u64,
    #[prost(uint32, tag = "3")]
    pub handles: u32,
    #[prost(uint64, optional, tag = "4")]
    pub step: Option<u64>,
    /// In nanoseconds of the machine's clock.
    #[prost(uint64, tag = "5")]
    pub since: u64,
}
