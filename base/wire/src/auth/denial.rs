//! The denial of an action that lacks a grant, and its encoding.
//!
//! Both transports send a denial as a refusal whose reason has a fixed prefix. The refusal of a
//! revoked certificate has fixed words too. No other module interprets a reason.

use tonic::{Code, Status};

use crate::error::{Error, refusal_status};

const PREFIX: &str = "permission denied: ";
const REVOKED: &str = " is revoked: ";

/// The reason with which a server refuses a revoked certificate.
pub(crate) fn encode_revocation(principal: &impl std::fmt::Display) -> String {
    format!("the certificate of {principal}{REVOKED}join the cluster again as a new node")
}

/// Whether `reason` includes a server's refusal of a revoked certificate.
#[must_use]
pub fn is_revocation(reason: &str) -> bool {
    reason.contains(REVOKED)
}

/// The caller may not do what it asked. Clients get it from [`Error::denial`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{PREFIX}{0}")]
pub struct Denied(pub String);

impl From<Denied> for Status {
    fn from(denied: Denied) -> Self {
        refusal_status(Code::PermissionDenied, "the server", denied.to_string())
    }
}

impl Error {
    /// Returns the server's denial, if the caller's certificate is valid but lacks the grant for
    /// the call.
    #[must_use]
    pub fn denial(&self) -> Option<Denied> {
        let Self::Refused { reason, .. } = self else { return None };
        Some(Denied(reason.strip_prefix(PREFIX)?.to_owned()))
    }

    /// Returns whether the error is a [denial](Self::denial).
    #[must_use]
    pub fn is_denied(&self) -> bool {
        self.denial().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denial_survives_a_status() {
        let denied = Denied("node 3 may not write".to_owned());
        let status = Status::from(denied.clone());
        assert_eq!(status.code(), Code::PermissionDenied);
        assert_eq!(status.message(), "permission denied: node 3 may not write");
        assert_eq!(Error::from(status).denial(), Some(denied));
    }

    #[test]
    fn other_errors_are_no_denials() {
        let mismatch = refusal_status(Code::FailedPrecondition, "a", "another cluster".to_owned());
        assert_eq!(Error::from(mismatch).denial(), None);
        let answer = Status::permission_denied("permission denied: by the service");
        assert_eq!(Error::from(answer).denial(), None);
    }
}
