//! What a mount reports about itself: whether it serves, and what its sessions have lost.

use std::fmt;

use world::{Time, Wall};

/// The condition of a mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Whether calls are served.
    pub state: State,
    /// What was lost since the mount started.
    pub losses: Losses,
}

/// Whether a mount serves calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// Calls are served.
    Serving,
    /// Calls wait, or fail if the mount is `soft` or the outage has exceeded its limit. The mount
    /// continues by itself.
    Waiting {
        /// When the wait began.
        since: Time,
        /// What the mount waits for, such as "the coordinators".
        cause: &'static str,
    },
    /// Calls fail, and the mount does not recover without help.
    Failed {
        /// The error of the file system, or why the cluster refuses a new session.
        reason: String,
    },
}

/// What the lost sessions of a mount have cost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// The descriptors that fail and are still open.
    pub failed_descriptors: u64,
    /// The latest affected files, oldest first.
    pub files: Vec<LostFile>,
    /// The number of affected files, including those that are no longer listed.
    pub total_files: u64,
    /// The sessions that have lost something.
    pub sessions: u64,
}

/// A file or directory that a lost session has affected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostFile {
    /// The path from the root of the mount, or the inode number if no name is known.
    pub path: String,
    /// What was lost.
    pub kind: LossKind,
    /// When the mount reconnected.
    pub at: Wall,
    /// Whether the file has a descriptor that fails.
    pub is_open: bool,
}

/// What a file has lost. Of several kinds, the last one is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossKind {
    /// Advisory locks.
    Locks,
    /// Changes that were not synced.
    Changes,
    /// The file was open, and no longer exists.
    Deleted,
}

impl fmt::Display for LossKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Locks => "lost its advisory locks",
            Self::Changes => "lost unsaved changes",
            Self::Deleted => "no longer exists",
        })
    }
}
