//! The errors of this crate.

use std::{io, path::Path};

use tonic::Status;

/// A failed operation on a node, a token or a certificate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An argument or a file is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The request was understood and rejected. A retry gives the same result.
    #[error("{0}")]
    Refused(String),
    /// The cluster did not answer, or cannot serve the request now.
    #[error("{0}")]
    Unreachable(String),
    /// A local file cannot be read or written.
    #[error("{0}")]
    Io(String),
    /// A key or certificate is unusable.
    #[error(transparent)]
    Pki(#[from] wire::pki::Error),
}

impl Error {
    /// Returns a function that describes the failure of `action`, such as "read", on `path`.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Io(format!("cannot {action} {}: {error}", path.display()))
    }
}

impl From<lockservice::Error> for Error {
    fn from(error: lockservice::Error) -> Self {
        use lockservice::Error as Locks;
        match error {
            Locks::Node { .. } | Locks::Path(_) | Locks::Protocol(_) | Locks::Denied(_) => {
                Self::Refused(error.to_string())
            }
            _ => Self::Unreachable(error.to_string()),
        }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let message = error.to_string();
        match error {
            Error::Invalid(_) | Error::Pki(_) => Self::invalid_argument(message),
            Error::Refused(_) => Self::failed_precondition(message),
            // Another coordinator may be able to serve the request.
            Error::Unreachable(_) | Error::Io(_) => Self::unavailable(message),
        }
    }
}
