//! The error that Plumeria's own crates use, with the variants that the released [`Error`] lacks.

use super::{Error, Refusal, errno};

/// Why an operation on a file has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    /// The mode or the ACL denies the access.
    #[error("permission denied")]
    Denied,
    /// Only the owner or root may do this.
    #[error("operation not permitted")]
    NotOwner,
    /// The path has too many symbolic links.
    #[error("too many levels of symbolic links")]
    Loop,
    /// The change would exceed a limit of a directory quota.
    #[error("{}", Error::quota_exceeded())]
    QuotaExceeded,
    /// The rename or link would take an inode into or out of a directory quota.
    #[error("{}", Error::crosses_quota())]
    CrossesQuota,
    /// Any other reason.
    #[error(transparent)]
    Fs(#[from] Error),
}

impl FileError {
    /// The errno for the kernel.
    #[must_use]
    pub const fn errno(&self) -> i32 {
        match self {
            Self::Denied => errno::EACCES,
            Self::NotOwner => errno::EPERM,
            Self::Loop => errno::ELOOP,
            Self::QuotaExceeded => errno::EDQUOT,
            Self::CrossesQuota => errno::EXDEV,
            Self::Fs(Error::Format(_)) => errno::EIO,
            Self::Fs(error) => error.errno(),
        }
    }
}

/// For the released interfaces.
impl From<FileError> for Error {
    fn from(error: FileError) -> Self {
        match error {
            FileError::Denied | FileError::NotOwner => Self::NotPermitted,
            FileError::Loop => Self::Invalid,
            FileError::QuotaExceeded => Refusal::QuotaExceeded.into(),
            FileError::CrossesQuota => Refusal::CrossesQuota.into(),
            FileError::Fs(error) => error,
        }
    }
}
