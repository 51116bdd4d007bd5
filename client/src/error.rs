//! The errors of connecting and disconnecting.

use std::error::Error as _;

use blockstore::map::MapError;

type Source = Box<dyn std::error::Error + Send + Sync>;

/// Why a client could not connect, or could not disconnect cleanly.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A service did not reply in time. A retry may succeed.
    #[error("{context}")]
    Unreachable {
        /// The step that failed.
        context: String,
        /// The cause.
        source: Source,
    },
    /// A step failed for another reason.
    #[error("{context}")]
    Failed {
        /// The step that failed.
        context: String,
        /// The cause.
        source: Source,
    },
    /// The volume must not be used until an operator has intervened. The message names the remedy.
    #[error("{0}")]
    Refused(String),
}

/// Adds the failed step to an error of a lower layer.
pub(crate) trait Context<T> {
    /// Converts the error to [`Error::Unreachable`].
    fn or_unreachable(self, context: &str) -> Result<T, Error>;
    /// Converts the error to [`Error::Failed`].
    fn or_failed(self, context: &str) -> Result<T, Error>;
}

impl<T, E: Into<Source>> Context<T> for Result<T, E> {
    fn or_unreachable(self, context: &str) -> Result<T, Error> {
        self.map_err(|error| Error::Unreachable { context: context.into(), source: error.into() })
    }

    fn or_failed(self, context: &str) -> Result<T, Error> {
        self.map_err(|error| Error::Failed { context: context.into(), source: error.into() })
    }
}

/// Converts the error of a request about volumes or snapshots.
pub(crate) fn map_error(error: MapError) -> Error {
    match error {
        MapError::Refused(reason) => Error::Refused(reason),
        other => Error::Unreachable {
            context: "cannot reach the catalog of volumes and snapshots".to_owned(),
            source: other.into(),
        },
    }
}

pub(crate) fn describe(error: &Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}
