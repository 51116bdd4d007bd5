//! The record of the last replacement of the CA, which the registry and every node store.
//!
//! A certificate of the new CA is followed by a cross-certificate from the previous one. A node that
//! knows nothing of the replacement therefore accepts it, and nodes can switch in any order.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use wire::pki::{self, Fingerprint};

use crate::proto;

/// The CA's expiry is announced this long before.
pub const CA_EXPIRY_WARNING: Duration = Duration::from_secs(30 * 24 * 3600);

/// A replacement of the CA. Certificates are PEM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CaRecord {
    /// The certificate of the new CA.
    pub(crate) current: String,
    /// The certificate of the CA that it replaces.
    pub(crate) previous: String,
    /// The name and key of `current`, signed by `previous`.
    pub(crate) cross_certificate: String,
    /// Whether nodes refuse the certificates of `previous`.
    pub(crate) previous_is_retired: bool,
    /// When the replacement started, in seconds since 1970.
    pub(crate) started_at: i64,
}

impl CaRecord {
    /// Returns `None` for an empty or malformed text.
    pub(crate) fn parse(json: &str) -> Option<Self> {
        serde_json::from_str::<Self>(json).ok().filter(|record| record.fingerprint().is_some())
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The fingerprint of the new CA.
    pub(crate) fn fingerprint(&self) -> Option<Fingerprint> {
        pki::ca_fingerprint(&self.current).ok()
    }

    pub(crate) fn state(&self) -> proto::CaState {
        let fingerprint = self.fingerprint().map(|it| it.to_string()).unwrap_or_default();
        proto::CaState { fingerprint, previous_is_retired: self.previous_is_retired }
    }

    /// What follows each certificate of the new CA. The previous CA is included for clients that
    /// know only its fingerprint.
    pub(crate) fn chain(&self) -> String {
        format!("{}{}", self.cross_certificate, self.previous)
    }

    /// The certificates of both CAs.
    pub(crate) fn both(&self) -> String {
        format!("{}{}", self.current, self.previous)
    }

    /// The CAs that a node trusts once it has a new certificate.
    pub(crate) fn trusted(&self) -> String {
        if self.previous_is_retired { self.current.clone() } else { self.both() }
    }

    /// Whether `certificate` was issued under this record. That is not a check of its signature.
    pub(crate) fn is_source_of(&self, certificate: &str) -> bool {
        certificate.ends_with(&self.chain())
    }

    /// Whether one of the two CAs issued `certificate`. Otherwise the record is from before an
    /// offline replacement.
    pub(crate) fn applies_to(&self, certificate: &str) -> bool {
        pki::verify_issued_by(certificate, &self.both()).is_ok()
    }

    /// Whether this is a later state than `other`.
    pub(crate) fn supersedes(&self, other: Option<&Self>) -> bool {
        other.is_none_or(|other| {
            let is_retirement = self.previous_is_retired && !other.previous_is_retired;
            self.previous == other.current || (self.current == other.current && is_retirement)
        })
    }
}
