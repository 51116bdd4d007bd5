//! Why an attempt stops: what it lacks, or its error.

use blockstore::Offset;
use lockservice::{Mode, Name};

use crate::{
    error::{Error, Refusal},
    layout::{
        Damaged,
        geometry::InodeNo,
        hash::NameHash,
        quota::{QuotaId, UsageBySlot},
    },
    sharing::state::loans::Want,
    state::gates::GateSnapshot,
};

/// What an attempt lacks. The driver provides it and retries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Need {
    /// A lock.
    Lock(Name, Mode),
    /// The lock of an inode that was found in a directory.
    Entry(Found, Mode),
    /// A loan of this inode, or more of its contents. The entry is given if the inode was found in
    /// a borrowed directory.
    Loan(InodeNo, Want, Option<Found>),
    /// The end of the loan that this mount has of the inode.
    LoanEnded(InodeNo),
    /// The end of the loans that this mount has given of the inode.
    Recall(InodeNo),
    /// The end of an I/O pause at the gate of this lock.
    IoResumed(Name),
    /// A cached inode.
    Inode(InodeNo),
    /// A cached metadata page: its address, its lock and its kind.
    Page(Offset, Name, PageKind),
    /// The cached pages of a directory from the first address down to a leaf, and the directory's lock.
    Path(Vec<Offset>, Name),
    /// Cached file pages: the first page and the count.
    Data(InodeNo, u64, u64),
    /// The end of the I/O that makes this inode busy.
    Idle(InodeNo),
    /// This file's dirty data, on the disk or in the next record.
    WrittenBack(InodeNo),
    /// The same for all files that are closed.
    ClosedFilesWrittenBack,
    /// Admission by the write throttle.
    Admission,
    /// Less dirty metadata in memory.
    MetadataMemory,
    /// This many bytes of space credit for data.
    DataCredit(u64),
    /// Such credit, unless no snapshot keeps the block at this address, so that a write needs less.
    OverwriteCredit(u64, Offset),
    /// This many bytes of space credit for metadata, which a full disk still allows for a while.
    MetadataCredit(u64),
    /// Such credit for a copy of the block at this address, unless no snapshot keeps that block.
    CopyCredit(Offset),
    /// A journal, for the first change after a read-only start.
    Journal,
    /// The snapshot barrier.
    Barrier,
    /// A commit, which makes space in the next journal record.
    Commit,
    /// A segment with free inodes.
    InodeSegment,
    /// A segment with free extents.
    SpaceSegment,
    /// The exclusive lock of this quota, and the usage of the other mounts.
    QuotaUsage(QuotaId),
    /// The freeing of deleted files, on any mount, that makes room in a quota.
    QuotaReclaim,
}

/// The answer to [`Need::QuotaUsage`]. Valid until the quota's lock is revoked.
#[derive(Clone)]
pub(crate) struct RecalledUsage {
    pub quota: QuotaId,
    pub by_slot: UsageBySlot,
    /// The operation may still wait for [`Need::QuotaReclaim`].
    pub may_wait: bool,
    /// The gates before the ledgers were read.
    pub gates: GateSnapshot,
}

/// A directory entry: the directory, the hash of the name, and the inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Found {
    pub dir: InodeNo,
    pub hash: NameHash,
    pub ino: InodeNo,
}

/// What a metadata page holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PageKind {
    Directory,
    /// A directory page that is read as part of a listing, so the following pages are prefetched.
    Listing,
    Bitmap,
    Text,
}

/// Why an attempt did not complete.
#[derive(Debug)]
pub(crate) enum Stop {
    Need(Need),
    Fail(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Fail(error)
    }
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Error::from(refusal).into()
    }
}

impl From<Need> for Stop {
    fn from(need: Need) -> Self {
        Self::Need(need)
    }
}

impl From<Damaged> for Stop {
    fn from(damaged: Damaged) -> Self {
        Error::from(damaged).into()
    }
}
