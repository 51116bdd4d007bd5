//! Advisory file locks (`flock` and `fcntl`) between the processes of all clients.
//!
//! Advisory locks protect no cached state and are never revoked. An owner keeps a lock until it
//! unlocks or its session ends. This module defines the types; `table::advisory` grants the locks.

mod file_locks;

pub use file_locks::FileLocks;

use crate::protocol::name::{Mode, SessionId};

/// The owner of an advisory lock: a process or an open file description. Unique per session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LockOwner(pub u64);

/// An inclusive range of bytes in a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ByteRange {
    first: u64,
    last: u64,
}

impl ByteRange {
    /// The whole file.
    pub const WHOLE: Self = Self { first: 0, last: u64::MAX };

    /// Every byte that an fcntl lock can name.
    pub const RECORDS: Self = Self { first: 0, last: i64::MAX.unsigned_abs() };

    /// The range for flock, beyond [`ByteRange::RECORDS`], so that flock and fcntl locks never
    /// conflict.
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

    /// Creates a range. Returns `None` if `first > last`.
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

    /// Whether the two ranges share a byte.
    #[must_use]
    pub const fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

/// A request to set, convert or release an advisory lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockRequest {
    /// The file's cluster-wide ID.
    pub file: u64,
    /// The owner of the lock.
    pub by: LockOwner,
    /// The process ID on the client's machine. For display only.
    pub process: u32,
    /// The bytes to lock or unlock.
    pub stretch: ByteRange,
    /// The new mode, or `None` to unlock. Replaces the owner's existing locks in the range.
    pub mode: Option<Mode>,
}

/// What a request does if another owner holds a conflicting lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitMode {
    /// Wait in arrival order.
    Wait,
    /// Return [`LockOutcome::Busy`].
    Try,
    /// Like [`WaitMode::Try`], but never take the lock (`F_GETLK`).
    Test,
}

/// A held lock, as reported to a request that conflicts with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// The locked bytes.
    pub stretch: ByteRange,
    /// The mode of the held lock.
    pub mode: Mode,
    /// The holder's process ID if the holder is in the requester's session, otherwise 0.
    pub process: u32,
}

/// The result of a [`LockRequest`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockOutcome {
    /// The request was applied. For [`WaitMode::Test`]: there is no conflict.
    Done,
    /// Another owner holds a conflicting lock.
    Busy(Conflict),
    /// Waiting would deadlock.
    Deadlock,
    /// The request was cancelled while waiting.
    Cancelled,
    /// The session has reached its limit of held and waiting locks.
    Full,
}

/// An advisory lock as `plumeria locks` shows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AdvisoryLockRow {
    /// The owner's session.
    pub session: SessionId,
    /// The held or requested lock.
    pub claim: LockRequest,
    /// Whether the request is still waiting.
    pub waits: bool,
}
