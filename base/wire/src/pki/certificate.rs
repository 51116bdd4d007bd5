//! Reads certificates, and maps principals to URI names and back.

use std::time::{Duration, SystemTime};

use rustls::{
    RootCertStore,
    crypto::{CryptoProvider, ring::cipher_suite},
    pki_types::{CertificateDer, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
};
use world::Wall;
use x509_parser::{certificate::X509Certificate, extensions::GeneralName};

use super::{Error, key::Fingerprint};
use crate::{auth::Principal, identity::ClusterId};

/// A certificate is valid from this long before it is issued, for peers whose clocks are behind.
pub const CLOCK_SKEW: Duration = Duration::from_secs(3600);

const URI_SCHEME: &str = "plumeria://";
/// The last second of the year 9999, and of X.509.
const MAX_SECONDS: i64 = 253_402_300_799;

/// The contents of a node's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The holder.
    pub principal: Principal,
    /// The time of issue by the issuer's clock: [`CLOCK_SKEW`] after the start of validity.
    pub issued_at: Wall,
    /// The last second of validity.
    pub expires_at: Wall,
    /// The fingerprint of the holder's public key.
    pub key_fingerprint: Fingerprint,
}

impl CertificateInfo {
    /// Parses the first certificate in `pem`, without verifying its signature.
    ///
    /// # Errors
    /// If the certificate is malformed or does not name exactly one node of one cluster.
    pub fn from_pem(pem: &str) -> Result<Self, Error> {
        Self::from_der(&parse_certificates(pem)?[0])
    }

    /// Like [`CertificateInfo::from_pem`], for the binary encoding.
    ///
    /// # Errors
    /// As for [`CertificateInfo::from_pem`].
    pub(crate) fn from_der(der: &[u8]) -> Result<Self, Error> {
        let certificate = parse_der(der)?;
        let principal =
            principal_from_uris(uris_in(&certificate)?.into_iter()).ok_or_else(|| {
                Error::new("the certificate does not name exactly one node of a Plumeria cluster")
            })?;
        let validity = certificate.validity();
        let expires_at = validity.not_after.timestamp();
        let issued_at = validity.not_before.timestamp() + CLOCK_SKEW.as_secs() as i64;
        Ok(Self {
            principal,
            issued_at: Wall { seconds: issued_at.min(expires_at), nanos: 0 },
            expires_at: Wall { seconds: expires_at, nanos: 0 },
            key_fingerprint: Fingerprint::of(certificate.public_key().raw),
        })
    }

    /// Returns the time at which half of the lifetime has passed.
    #[must_use]
    pub fn renew_at(&self) -> Wall {
        Wall { seconds: self.issued_at.seconds.midpoint(self.expires_at.seconds), nanos: 0 }
    }

    /// Returns the first second of validity.
    #[must_use]
    pub fn starts_at(&self) -> Wall {
        let seconds = self.issued_at.seconds.saturating_sub_unsigned(CLOCK_SKEW.as_secs());
        Wall { seconds, nanos: 0 }
    }
}

/// Returns the lifetime for the successor of the first certificate in `pem`. It is longer than that
/// certificate's own if the CA's expiry shortened it.
///
/// # Errors
/// As for [`CertificateInfo::from_pem`].
pub fn requested_lifetime(pem: &str) -> Result<Duration, Error> {
    let chain = parse_certificates(pem)?;
    let info = CertificateInfo::from_der(&chain[0])?;
    let prefix = lifetime_prefix(info.principal.cluster);
    let uris = uris_in(&parse_der(&chain[0])?)?;
    let stated = uris.iter().find_map(|uri| uri.strip_prefix(&prefix)?.parse().ok());
    let own = info.expires_at.seconds.abs_diff(info.issued_at.seconds);
    Ok(Duration::from_secs(stated.unwrap_or(own)))
}

/// The start of the URI name that holds a lifetime.
pub(super) fn lifetime_prefix(cluster: ClusterId) -> String {
    format!("{URI_SCHEME}{cluster}/lifetime/")
}

/// Returns the contents of the first certificate in `pem`, if one of the CAs in `ca_pem` signed it
/// directly. It may have expired.
///
/// # Errors
/// If a text is malformed, or the certificate is from another CA.
pub fn verify_issued_by(pem: &str, ca_pem: &str) -> Result<CertificateInfo, Error> {
    let chain = parse_certificates(pem)?;
    let info = CertificateInfo::from_der(&chain[0])?;
    verify_issuer(&chain[..1], &trust_anchors(&parse_certificates(ca_pem)?)?, info.issued_at)
        .map_err(Error::context("verification against the cluster's CA failed"))?;
    Ok(info)
}

/// Returns the last second at which the first certificate in `ca_pem` is valid.
///
/// # Errors
/// If the text holds no certificate.
pub fn ca_expires_at(ca_pem: &str) -> Result<Wall, Error> {
    let certificates = parse_certificates(ca_pem)?;
    let seconds = parse_der(&certificates[0])?.validity().not_after.timestamp();
    Ok(Wall { seconds, nanos: 0 })
}

/// Returns the fingerprint of the first certificate in `ca_pem`.
///
/// # Errors
/// If the text holds no certificate.
pub fn ca_fingerprint(ca_pem: &str) -> Result<Fingerprint, Error> {
    Ok(Fingerprint::of(&parse_certificates(ca_pem)?[0]))
}

/// Returns the URI names of `principal`.
pub(super) fn uris(principal: &Principal) -> Vec<String> {
    let prefix = format!("{URI_SCHEME}{}", principal.cluster);
    let grants = principal.grants.iter().map(|grant| format!("{prefix}/grant/{grant}"));
    std::iter::once(format!("{prefix}/node/{}", principal.node)).chain(grants).collect()
}

fn uris_in<'a>(certificate: &X509Certificate<'a>) -> Result<Vec<&'a str>, Error> {
    let names = certificate.subject_alternative_name().map_err(Error::context("invalid names"))?;
    let names = names.iter().flat_map(|names| &names.value.general_names);
    let uris = names.filter_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    });
    Ok(uris.collect())
}

/// Unknown names and grants are ignored, because a later release may add some.
fn principal_from_uris<'a>(uris: impl Iterator<Item = &'a str>) -> Option<Principal> {
    let (mut cluster, mut node, mut grants) = (None, None, Vec::new());
    for uri in uris.filter_map(|uri| uri.strip_prefix(URI_SCHEME)) {
        let (id, path) = uri.split_once('/')?;
        let id: ClusterId = id.parse().ok()?;
        if *cluster.get_or_insert(id) != id {
            return None;
        }
        if let Some(number) = path.strip_prefix("node/") {
            let number: u64 = number.parse().ok()?;
            if number == 0 || node.replace(number).is_some() {
                return None;
            }
        } else if let Some(grant) = path.strip_prefix("grant/") {
            grants.extend(grant.parse().ok());
        }
    }
    Some(Principal::new(cluster?, node?, grants))
}

pub(super) fn parse_der(der: &[u8]) -> Result<X509Certificate<'_>, Error> {
    x509_parser::parse_x509_certificate(der)
        .map(|(_, certificate)| certificate)
        .map_err(Error::context("malformed certificate"))
}

/// Returns the certificates in `pem`. There is at least one.
pub(crate) fn parse_certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(Error::context("malformed PEM text"))?;
    if certificates.is_empty() {
        return Err(Error::new("no PEM certificate found"));
    }
    Ok(certificates)
}

/// Returns a store that trusts each of `certificates`.
pub(crate) fn trust_anchors(certificates: &[CertificateDer<'_>]) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate.clone()).map_err(Error::context("invalid CA certificate"))?;
    }
    Ok(roots)
}

/// Verifies that `chain`, which starts with a node's certificate, led to one of `roots` at `time`.
pub(crate) fn verify_issuer(
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
    time: Wall,
) -> Result<(), rustls::Error> {
    let (leaf, intermediates) =
        chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
    rustls::client::verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(leaf)?,
        roots,
        intermediates,
        UnixTime::since_unix_epoch(Duration::from_secs(time.seconds.max(0) as u64)),
        crypto_provider().signature_verification_algorithms.all,
    )
}

/// Returns the cryptographic algorithms of all certificates and connections.
#[allow(deprecated, reason = "rustls warns only that ring has no post-quantum key exchange")]
pub(crate) fn crypto_provider() -> CryptoProvider {
    // AES-128 comes first because it is the fastest on processors with AES instructions.
    let cipher_suites = vec![
        cipher_suite::TLS13_AES_128_GCM_SHA256,
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    CryptoProvider { cipher_suites, ..rustls::crypto::ring::default_provider() }
}

/// Formats seconds since the Unix epoch as in RFC 3339.
#[must_use]
pub fn format_time(seconds: i64) -> String {
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.clamp(0, MAX_SECONDS) as u64);
    humantime::format_rfc3339_seconds(time).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Grant;

    fn parse(paths: &[(u128, &str)]) -> Option<Principal> {
        let uri = |(cluster, path): &(u128, &str)| format!("plumeria://{cluster:032x}/{path}");
        let uris: Vec<_> = paths.iter().map(uri).collect();
        principal_from_uris(uris.iter().map(String::as_str))
    }

    #[test]
    fn unknown_names_give_no_rights() {
        let names = [(1, "node/7"), (1, "grant/mount"), (1, "grant/jobs:x"), (1, "volume/a")];
        assert_eq!(parse(&names), Some(Principal::new(ClusterId(1), 7, [Grant::Mount])));
    }

    #[test]
    fn ambiguous_names_are_rejected() {
        assert_eq!(parse(&[(1, "grant/admin")]), None);
        assert_eq!(parse(&[(1, "node/0")]), None);
        assert_eq!(parse(&[(1, "node/7"), (1, "node/8")]), None);
        assert_eq!(parse(&[(1, "node/7"), (2, "grant/admin")]), None);
    }
}
