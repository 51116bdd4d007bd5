//! Errors of mounting and unmounting.

/// Mounting or unmounting failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The FUSE layer failed.
    #[error(transparent)]
    Fuse(#[from] fuse::Error),
    /// Closing the file system failed.
    #[error("the file system could not be closed: {0}")]
    Fs(#[from] fs::Error),
}
