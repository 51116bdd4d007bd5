//! The errors of file operations, and the errno of each.

mod errno;
mod refusal;

pub use self::refusal::Refusal;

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
    /// The mode or the ACL denies the access.
    #[error("permission denied")]
    Denied,
    /// The present rights of a file in a snapshot cannot be read without ending a session.
    #[error(
        "the file's present rights are unknown, because a machine that has changed it or its \
         directory is asleep or cut off: try again when that is back, or as the file's owner"
    )]
    SilentHolder,
    /// Only the owner or root may do this.
    #[error("operation not permitted")]
    NotOwner,
    /// The path has too many symbolic links.
    #[error("too many levels of symbolic links")]
    Loop,
    /// The change would exceed a limit of a directory quota.
    #[error("disk quota exceeded: delete files, or raise the limit with `plumeria quota set`")]
    QuotaExceeded,
    /// The rename or link would take an inode into or out of a directory quota.
    #[error("cannot move or link across a quota's boundary: copy instead")]
    CrossesQuota,
    /// The state of the volume does not allow the request.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A local directory that stands in for a volume has failed.
    #[error("{0}")]
    Local(String),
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

impl Error {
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
        match self {
            Self::Denied => errno::EACCES,
            Self::SilentHolder => errno::EBUSY,
            Self::Loop => errno::ELOOP,
            Self::QuotaExceeded => errno::EDQUOT,
            Self::CrossesQuota => errno::EXDEV,
            Self::NotPermitted | Self::NotOwner => errno::EPERM,
            Self::NotFound => errno::ENOENT,
            Self::NoSuchPlace => errno::ENXIO,
            Self::TooBig => errno::E2BIG,
            Self::Exists => errno::EEXIST,
            Self::NotDirectory => errno::ENOTDIR,
            Self::IsDirectory => errno::EISDIR,
            Self::Invalid => errno::EINVAL,
            Self::TooLarge => errno::EFBIG,
            Self::NoSpace | Self::Disk(blockstore::Error::NoSpace) => errno::ENOSPC,
            Self::ReadOnly | Self::Lock(lockservice::Error::Denied(_)) => errno::EROFS,
            Self::TooManyLinks => errno::EMLINK,
            Self::NameTooLong => errno::ENAMETOOLONG,
            Self::NotEmpty => errno::ENOTEMPTY,
            Self::NoAttribute => errno::ENODATA,
            Self::NotSupported => errno::EOPNOTSUPP,
            Self::Stale => errno::ESTALE,
            Self::Late(_)
            | Self::Expired
            | Self::Closed
            | Self::Damaged(_)
            | Self::Refused(_)
            | Self::Local(_)
            | Self::Disk(_)
            | Self::Lock(_) => errno::EIO,
        }
    }

    /// Whether the call failed because its session has ended. It may succeed in a new one.
    #[must_use]
    pub const fn is_session_lost(&self) -> bool {
        matches!(
            self,
            Self::Expired
                | Self::Lock(lockservice::Error::Expired)
                | Self::Disk(blockstore::Error::Fenced(_))
        )
    }

    /// Whether this says that something on the volume is unreadable or inconsistent.
    #[must_use]
    pub const fn is_damage(&self) -> bool {
        matches!(self, Error::Damaged(_) | Error::Disk(blockstore::Error::Damaged { .. }))
    }
}
