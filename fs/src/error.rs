//! The errors of file operations, and the errno of each.

/// An error of the file system.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No such name.
    #[error("no such file or directory")]
    NotFound,
    /// The name already exists.
    #[error("file exists")]
    Exists,
    /// A directory was needed.
    #[error("not a directory")]
    NotDirectory,
    /// The operation is not possible on a directory.
    #[error("is a directory")]
    IsDirectory,
    /// The directory has entries.
    #[error("directory not empty")]
    NotEmpty,
    /// The arguments are invalid.
    #[error("invalid argument")]
    Invalid,
    /// More than 255 bytes in a name, or 4095 in a symbolic link.
    #[error("file name too long")]
    NameTooLong,
    /// The operation is not allowed, such as a hard link to a directory or a change to an immutable
    /// file.
    #[error("operation not permitted")]
    NotPermitted,
    /// The link count is at its maximum.
    #[error("too many links")]
    TooManyLinks,
    /// The file would exceed the maximum size.
    #[error("file too large")]
    TooLarge,
    /// No space on the block servers, or no free inode.
    #[error("no space left on the volume")]
    NoSpace,
    /// The mount is read-only.
    #[error("the mount is read-only")]
    ReadOnly,
    /// The inode was freed.
    #[error("the file no longer exists")]
    Stale,
    /// No such extended attribute.
    #[error("no such attribute")]
    NoAttribute,
    /// An extended attribute of more than 64 KiB.
    #[error("argument list too long")]
    TooBig,
    /// `SEEK_DATA` found no data, or the offset is past the end of the file.
    #[error("no data at or after this offset")]
    NoSuchPlace,
    /// The file system does not support the operation.
    #[error("not supported")]
    NotSupported,
    /// A timeout. The text names what the call was waiting for.
    #[error("input/output error: timed out waiting for {0}")]
    Late(&'static str),
    /// The session's lease has expired. Every call fails until the mount has a new session.
    #[error("the lease has expired")]
    Expired,
    /// The file system was closed.
    #[error("the file system is closed")]
    Closed,
    /// A structure on the disk is corrupt.
    #[error("damaged: {0}; run fsck")]
    Damaged(String),
    /// The volume has no file system, or one that this program cannot use. This variant also
    /// carries the errors of quotas, such as [`Error::quota_exceeded`], because a released enum
    /// cannot get new variants.
    #[error("{0}")]
    Format(String),
    /// The virtual disk failed.
    #[error("virtual disk: {0}")]
    Disk(#[from] blockstore::Error),
    /// The lock service failed.
    #[error("lock service: {0}")]
    Lock(#[from] lockservice::Error),
}

impl From<crate::layout::Damaged> for Error {
    fn from(damaged: crate::layout::Damaged) -> Self {
        Self::Damaged(damaged.0.to_owned())
    }
}

const QUOTA_EXCEEDED: &str =
    "disk quota exceeded: delete files, or raise the limit with `plumeria quota set`";
const CROSSES_QUOTA: &str = "cannot move or link across a quota's boundary: copy instead";

impl Error {
    /// A change would exceed a limit of a directory quota (`EDQUOT`).
    #[must_use]
    pub fn quota_exceeded() -> Self {
        Self::Format(QUOTA_EXCEEDED.to_owned())
    }

    /// A rename or link would take an inode into or out of a directory quota (`EXDEV`).
    #[must_use]
    pub fn crosses_quota() -> Self {
        Self::Format(CROSSES_QUOTA.to_owned())
    }

    /// Whether a retry may succeed. A full disk counts, because files may be deleted.
    pub(crate) const fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Disk(
                blockstore::Error::Stalled { .. }
                    | blockstore::Error::Unreachable
                    | blockstore::Error::NoSpace
            )
        )
    }

    /// Whether the error is caused by a full disk.
    pub(crate) const fn is_no_space(&self) -> bool {
        matches!(self, Self::NoSpace | Self::Disk(blockstore::Error::NoSpace))
    }

    /// The errno for the kernel.
    #[must_use]
    pub const fn errno(&self) -> i32 {
        const EDQUOT_TEXT: &[u8] = QUOTA_EXCEEDED.as_bytes();
        const EXDEV_TEXT: &[u8] = CROSSES_QUOTA.as_bytes();
        match self {
            Self::Format(text) if matches!(text.as_bytes(), EDQUOT_TEXT) => 122,
            Self::Format(text) if matches!(text.as_bytes(), EXDEV_TEXT) => 18,
            Self::NotPermitted => 1,
            Self::NotFound => 2,
            Self::NoSuchPlace => 6,
            Self::TooBig => 7,
            Self::Exists => 17,
            Self::NotDirectory => 20,
            Self::IsDirectory => 21,
            Self::Invalid => 22,
            Self::TooLarge => 27,
            Self::NoSpace | Self::Disk(blockstore::Error::NoSpace) => 28,
            Self::ReadOnly | Self::Lock(lockservice::Error::Denied(_)) => 30,
            Self::TooManyLinks => 31,
            Self::NameTooLong => 36,
            Self::NotEmpty => 39,
            Self::NoAttribute => 61,
            Self::NotSupported => 95,
            Self::Stale => 116,
            Self::Late(_)
            | Self::Expired
            | Self::Closed
            | Self::Damaged(_)
            | Self::Format(_)
            | Self::Disk(_)
            | Self::Lock(_) => 5,
        }
    }
}
