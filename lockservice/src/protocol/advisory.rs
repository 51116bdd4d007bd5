//! Advisory locks: what flock and fcntl say, between the processes of all clients. They protect
//! nothing by themselves, and nothing here flushes or is revoked: who has one keeps it until it gives
//! it up, or until its session ends.
//!
//! Only the words are here, and what a set of claims that were granted amounts to; who gets what is in
//! `table::advisory`. It does not know what a file is, nor which of the two calls a claim came by.

mod file_locks;

pub use file_locks::FileLocks;

use crate::protocol::name::{Mode, SessionId};

#[doc(hidden)]
pub use crate::compat::advisory::*;

/// Whoever can hold one: a process, or an open file, as its client numbers them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LockOwner(pub u64);

/// Bytes of a file from `first` to `last`, both included.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ByteRange {
    first: u64,
    last: u64,
}

impl ByteRange {
    /// All of a file.
    pub const WHOLE: Self = Self { first: 0, last: u64::MAX };

    /// Every byte that an fcntl lock can name.
    pub const RECORDS: Self = Self { first: 0, last: i64::MAX.unsigned_abs() };

    /// What flock locks. It lies beyond [`ByteRange::RECORDS`], so that flock and fcntl locks never
    /// conflict, and inside [`ByteRange::WHOLE`], which version 4 mounts lock for flock.
    pub const FLOCK: Self = Self { first: Self::RECORDS.last + 1, last: u64::MAX };

    /// Whether a program that locks this means the whole file.
    #[must_use]
    pub const fn is_whole_file(self) -> bool {
        matches!(self, Self::WHOLE | Self::RECORDS | Self::FLOCK)
    }

    /// The bytes as a listing shows them: a lock to the end of the file ends at `u64::MAX`.
    #[must_use]
    pub const fn shown(self) -> Self {
        match self {
            Self::FLOCK => Self::WHOLE,
            _ if self.last == Self::RECORDS.last => Self { last: u64::MAX, ..self },
            _ => self,
        }
    }

    /// From `first` to `last`; `None` if that is the wrong way round.
    #[must_use]
    pub const fn new(first: u64, last: u64) -> Option<Self> {
        if first <= last { Some(Self { first, last }) } else { None }
    }

    /// The first byte.
    #[must_use]
    pub const fn first(self) -> u64 {
        self.first
    }

    /// The last byte.
    #[must_use]
    pub const fn last(self) -> u64 {
        self.last
    }

    /// Whether both have a byte in common.
    #[must_use]
    pub const fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

/// What somebody wants to hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockRequest {
    /// The file, by a number that all clients share.
    pub file: u64,
    /// Who.
    pub by: LockOwner,
    /// The process, by its number where it runs: only to be shown.
    pub process: u32,
    /// Of what.
    pub stretch: ByteRange,
    /// How; `None` to give it up. What is held already becomes this.
    pub mode: Option<Mode>,
}

/// What to do if others are in the way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitMode {
    /// Wait for them, in turn.
    Wait,
    /// Answer [`LockOutcome::Busy`].
    Try,
    /// As [`WaitMode::Try`], and hold nothing either way.
    Test,
}

/// What somebody holds, seen by whoever it is in the way of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// Of what.
    pub stretch: ByteRange,
    /// How.
    pub mode: Mode,
    /// The process, if it is of the same client; else 0.
    pub process: u32,
}

/// What became of a claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockOutcome {
    /// It is so. For a test: it could be so.
    Done,
    /// Somebody is in the way.
    Busy(Conflict),
    /// To wait would be to wait for oneself.
    Deadlock,
    /// It waited, and was taken back before it was its turn.
    Cancelled,
    /// The session holds, or waits for, as many as one may.
    Full,
}

/// An advisory lock as `plumeria locks` shows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AdvisoryLockRow {
    /// Whose session.
    pub session: SessionId,
    /// What.
    pub claim: LockRequest,
    /// Whether it waits for others.
    pub waits: bool,
}
