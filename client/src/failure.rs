//! The error of an operation on a cluster: a category for programs, and a message for people.

use std::{error::Error, fmt, io};

type Cause = Box<dyn Error + Send + Sync>;

/// The category of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// The operation failed.
    Failed,
    /// The arguments or the configuration are invalid.
    Usage,
    /// The cluster is unreachable. A retry may succeed.
    Unreachable,
    /// A check found damage.
    Damage,
    /// A signal interrupted the operation.
    Interrupted,
}

/// An error and its category. The format `{}` shows the step that failed, and `{:#}` adds its causes.
#[non_exhaustive]
pub struct Failure {
    /// The category.
    pub kind: Kind,
    error: Cause,
}

/// The result of an operation on a cluster.
pub type Outcome<T = ()> = Result<T, Failure>;

/// An error with the step that it interrupted.
#[derive(Debug, thiserror::Error)]
#[error("{step}")]
struct InStep {
    step: String,
    source: Cause,
}

impl Failure {
    /// A failure with the given message.
    pub fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self::from_error(kind, message.into())
    }

    /// A failure of the kind [`Kind::Usage`].
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Kind::Usage, message)
    }

    /// A failure with the message and the causes of `error`.
    pub fn from_error(kind: Kind, error: impl Into<Cause>) -> Self {
        Self { kind, error: error.into() }
    }

    /// Prefixes the message with `step`.
    #[must_use]
    pub fn context(self, step: impl Into<String>) -> Self {
        Self::from_error(self.kind, InStep { step: step.into(), source: self.error })
    }

    /// Whether this was made from an error of type `E`, and has no context.
    pub fn is<E: Error + 'static>(&self) -> bool {
        self.error.is::<E>()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.error)?;
        if !f.alternate() {
            return Ok(());
        }
        let mut causes = std::iter::successors(self.source(), |cause| (*cause).source());
        causes.try_for_each(|cause| write!(f, ": {cause}"))
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {self:#}", self.kind)
    }
}

impl Error for Failure {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.error.source()
    }
}

impl From<crate::Error> for Failure {
    fn from(error: crate::Error) -> Self {
        let kind = match error {
            crate::Error::Unreachable { .. } => Kind::Unreachable,
            crate::Error::Failed { .. } | crate::Error::Refused(_) => Kind::Failed,
        };
        Self::from_error(kind, error)
    }
}

impl From<nodes::Error> for Failure {
    fn from(error: nodes::Error) -> Self {
        let kind = match error {
            nodes::Error::Invalid(_) | nodes::Error::Pki(_) => Kind::Usage,
            nodes::Error::Unreachable(_) => Kind::Unreachable,
            nodes::Error::Refused(_) | nodes::Error::Io(_) => Kind::Failed,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> Self {
        let kind = match failure.kind {
            Kind::Usage => io::ErrorKind::InvalidInput,
            Kind::Unreachable => io::ErrorKind::TimedOut,
            Kind::Failed | Kind::Damage | Kind::Interrupted => io::ErrorKind::Other,
        };
        Self::new(kind, format!("{failure:#}"))
    }
}

/// Converts other errors into failures.
pub trait OrFail<T> {
    /// Converts the error into a failure of `kind`, prefixed with `context`.
    fn or_fail(self, kind: Kind, context: impl FnOnce() -> String) -> Outcome<T>;
}

impl<T, E: Into<Cause>> OrFail<T> for Result<T, E> {
    fn or_fail(self, kind: Kind, context: impl FnOnce() -> String) -> Outcome<T> {
        self.map_err(|error| Failure::from_error(kind, error).context(context()))
    }
}

#[cfg(test)]
mod tests {
    use super::{Failure, Kind, OrFail as _};

    #[test]
    fn alternate_format_lists_the_causes() {
        let inner =
            Err::<(), _>(std::io::Error::other("cause")).or_fail(Kind::Usage, || "inner".into());
        let failure: Failure = inner.or_fail(Kind::Damage, || "middle".into()).unwrap_err();
        let failure = failure.context("outer");
        assert_eq!(failure.to_string(), "outer");
        assert_eq!(format!("{failure:#}"), "outer: middle: inner: cause");
        assert_eq!(failure.kind, Kind::Damage);
    }
}
