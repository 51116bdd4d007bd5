//! Keys, certificates and the certificate authority (CA).
//!
//! Nothing here does I/O: inputs and outputs are PEM text, and the time is an argument. A node's
//! certificate names its [`Principal`](crate::auth::Principal) in URI names:
//!
//! ```text
//! plumeria://CLUSTER/node/7
//! plumeria://CLUSTER/grant/block:11
//! ```
//!
//! If the CA's expiry has shortened a certificate, `plumeria://CLUSTER/lifetime/SECONDS` holds the
//! lifetime that was asked for.

mod authority;
mod certificate;
mod key;

pub use authority::Authority;
pub use certificate::{
    CLOCK_SKEW, CertificateInfo, ca_expires_at, ca_fingerprint, format_time, requested_lifetime,
    verify_issued_by,
};
pub(crate) use certificate::{crypto_provider, parse_certificates, trust_anchors, verify_issuer};
pub use key::{Fingerprint, NodeKey, SigningRequest};

/// A key, certificate or signing request is unusable. The message names the cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl Error {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }

    /// Returns a function that puts `context` before an error's message.
    pub(crate) fn context<E: std::fmt::Display>(context: &str) -> impl Fn(E) -> Self {
        move |error| Self(format!("{context}: {error}"))
    }
}
