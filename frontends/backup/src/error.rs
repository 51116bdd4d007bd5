//! The errors of backups.

/// An error of a backup, a restore or a repository.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An argument or a setting is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The key is not the repository's.
    #[error("wrong key: {0} was created with another key file")]
    WrongKey(String),
    /// The repository's storage has failed, is full or does not answer.
    #[error("{0}")]
    Storage(String),
    /// A part of the repository is missing or fails its authentication.
    #[error("{0}")]
    Damaged(String),
    /// Another command has the repository's lock.
    #[error("{0}; try again later, or raise --wait")]
    Busy(String),
    /// Another command has taken this one for dead.
    #[error(
        "another command has removed this one's lock on the repository, because it was not renewed \
         for ten minutes or the clocks differ; run this command again"
    )]
    LockLost,
    /// A backup was removed while it was in use.
    #[error("backup {0} was removed from the repository")]
    Removed(String),
    /// The volume cannot be read or written.
    #[error(transparent)]
    Volume(Box<dyn std::error::Error + Send + Sync>),
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;
