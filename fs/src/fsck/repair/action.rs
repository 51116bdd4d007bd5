//! The changes of a repair, as they are reported to the user.

use std::fmt;

use blockstore::Offset;

use crate::layout::{features::Features, geometry::InodeNo};

/// One change of a repair.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the `Display` text describes each variant")]
pub enum Action {
    ClearJournal { slot: u32 },
    FreeInode { ino: InodeNo },
    ClearUnusedInode { ino: InodeNo },
    CreateRoot,
    DiscardData { ino: InodeNo, offset: u64, length: u64 },
    FinishTruncation { ino: InodeNo },
    DropXattrs { ino: InodeNo },
    DropAllocationMap { ino: InodeNo },
    RemoveEntry { directory: InodeNo, name: String, why: &'static str },
    RebuildDirectory { ino: InodeNo },
    Reconnect { ino: InodeNo },
    CorrectInode { ino: InodeNo, what: &'static str },
    CorrectBitmap { at: Offset },
    ClearPage { at: Offset },
    RemoveQuota { number: u32 },
    CorrectLedgers,
    EnableFeatures { features: Features },
}

impl Action {
    /// The file or directory that the action changes, if that still exists afterwards.
    #[must_use]
    pub const fn inode(&self) -> Option<InodeNo> {
        match self {
            Self::DiscardData { ino, .. }
            | Self::FinishTruncation { ino }
            | Self::DropXattrs { ino }
            | Self::DropAllocationMap { ino }
            | Self::RemoveEntry { directory: ino, .. }
            | Self::RebuildDirectory { ino }
            | Self::Reconnect { ino }
            | Self::CorrectInode { ino, .. } => Some(*ino),
            _ => None,
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClearJournal { slot } => {
                write!(f, "cleared journal {slot}; changes that could not be replayed are lost")
            }
            Self::FreeInode { ino } => write!(f, "freed damaged inode {ino}; its data is lost"),
            Self::ClearUnusedInode { ino } => write!(f, "cleared damaged, unused inode {ino}"),
            Self::CreateRoot => write!(f, "created a new root directory"),
            Self::DiscardData { ino, offset, length } => write!(
                f,
                "zeroed {length} bytes at offset {offset} of inode {ino}, which may have belonged \
                 to another file"
            ),
            Self::FinishTruncation { ino } => {
                write!(f, "freed the extents past the end of inode {ino}")
            }
            Self::DropXattrs { ino } => write!(
                f,
                "removed damaged extended attributes of inode {ino}, and limited access to its \
                 owner because an ACL may be lost"
            ),
            Self::DropAllocationMap { ino } => {
                write!(f, "removed the unreadable map of the holes of inode {ino}")
            }
            Self::RemoveEntry { directory, name, why } => {
                write!(f, "removed {name:?}, which {why}, from directory {directory}")
            }
            Self::RebuildDirectory { ino } => write!(f, "rebuilt damaged directory {ino}"),
            Self::Reconnect { ino } => write!(f, "gave unreachable inode {ino} a new name"),
            Self::CorrectInode { ino, what } => write!(f, "corrected the {what} of inode {ino}"),
            Self::CorrectBitmap { at } => write!(f, "rewrote the bitmap at byte {:#x}", at.0),
            Self::ClearPage { at } => write!(f, "cleared the damaged page at byte {:#x}", at.0),
            Self::RemoveQuota { number } => write!(
                f,
                "removed quota {number}, whose record or directory is lost; `plumeria quota set` \
                 sets it again"
            ),
            Self::CorrectLedgers => write!(f, "counted the usage of the quotas again"),
            Self::EnableFeatures { features } => {
                write!(f, "added features that inodes use to the superblock: {features}")
            }
        }
    }
}
