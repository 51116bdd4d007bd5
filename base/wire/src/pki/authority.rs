//! The certificate authority: a signing key and its certificate.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType, SerialNumber,
};
use ring::rand::{SecureRandom as _, SystemRandom};
use rustls::pki_types::CertificateDer;
use time::OffsetDateTime;
use world::Wall;
use x509_parser::{der_parser::asn1_rs::Tag, x509::X509Name};

use super::{
    Error,
    certificate::{self, CLOCK_SKEW, CertificateInfo, format_time, parse_certificates, parse_der},
    key::{Fingerprint, NodeKey, SigningRequest},
};
use crate::{
    auth::{Grant, Principal},
    identity::ClusterId,
};

/// The lifetime of a generated CA certificate: 20 years.
const CA_LIFETIME_SECONDS: i64 = 7305 * 24 * 3600;

/// Issues the certificates of a cluster's nodes.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
    expires_at: Wall,
}

impl Authority {
    /// Generates a self-signed CA that is valid for 20 years.
    ///
    /// # Errors
    /// If the operating system supplies no randomness, or `now` is out of range.
    pub fn create(cluster: ClusterId, now: Wall) -> Result<Self, Error> {
        let key = NodeKey::generate()?;
        let expires_at = now.seconds.saturating_add(CA_LIFETIME_SECONDS);
        let mut params = base_params(format!("Plumeria CA {cluster}"), now, expires_at)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate =
            params.self_signed(&key.0).map_err(Error::context("cannot create the CA"))?;
        Self::new(certificate.into(), key)
    }

    /// Loads a root or intermediate CA. `certificates` may hold a whole chain, in any order. Only
    /// the certificate of `key` is kept, so that the cluster trusts no other branch of the chain.
    ///
    /// # Errors
    /// If no certificate belongs to the key, or that certificate cannot issue node certificates.
    pub fn from_pem(certificates: &str, key: &str) -> Result<Self, Error> {
        let key = NodeKey::from_pem(key)?;
        let belongs_to_key = |der: &CertificateDer<'_>| {
            parse_der(der).is_ok_and(|parsed| {
                *parsed.public_key().subject_public_key.data == *key.0.public_key_raw()
            })
        };
        let certificate = parse_certificates(certificates)?
            .into_iter()
            .find(belongs_to_key)
            .ok_or_else(|| Error::new("the CA key belongs to none of the CA certificates"))?;
        let authority = Self::new(certificate, key)?;
        authority.self_test(&authority, "")?;
        Ok(authority)
    }

    fn new(certificate: CertificateDer<'static>, key: NodeKey) -> Result<Self, Error> {
        let parsed = parse_der(&certificate)?;
        let usage = parsed.key_usage().map_err(Error::context("invalid CA certificate"))?;
        if !parsed.is_ca() || usage.is_some_and(|usage| !usage.value.key_cert_sign()) {
            return Err(Error::new(
                "the certificate is not that of a CA: it needs the basic constraint CA:TRUE and \
                 the key usage keyCertSign",
            ));
        }
        let expires_at = Wall { seconds: parsed.validity().not_after.timestamp(), nanos: 0 };
        let issuer = Issuer::from_ca_cert_der(&certificate, key.0)
            .map_err(Error::context("unsupported CA certificate"))?;
        Ok(Self { issuer, certificate, expires_at })
    }

    /// Issues one certificate, appends `chain`, and has `verifier` verify it. That detects
    /// unsupported names and constraints.
    fn self_test(&self, verifier: &Self, chain: &str) -> Result<(), Error> {
        let request = SigningRequest::from_pem(&NodeKey::generate()?.signing_request()?)?;
        let time = Wall { seconds: self.expires_at.seconds - 1, nanos: 0 };
        let principal = Principal::new(ClusterId(0), 1, []);
        let issued = self.issue(&request, &principal, time, Duration::from_secs(1))?;
        verifier.verify(&(issued + chain)).map(drop).map_err(|error| {
            Error::new(format!(
                "this CA is unsupported ({error}): use one without name constraints and without \
                 repeated attributes in its subject"
            ))
        })
    }

    /// Issues a cross-certificate for `successor`. A peer that trusts this CA then accepts the
    /// certificates of `successor` that are followed by it.
    ///
    /// # Errors
    /// If the name of `successor` is unsupported.
    pub fn cross_certify(&self, successor: &Self) -> Result<String, Error> {
        // It is valid from 1970, so that it does not depend on this machine's clock.
        let start = Wall { seconds: CLOCK_SKEW.as_secs().cast_signed(), nanos: 0 };
        let mut params = base_params(String::new(), start, successor.expires_at.seconds)?;
        params.distinguished_name = copy_name(parse_der(&successor.certificate)?.subject());
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate = params.signed_by(successor.issuer.key(), &self.issuer);
        let pem = certificate.map_err(Error::context("cannot certify the new CA"))?.pem();
        successor.self_test(self, &pem).map(|()| pem)
    }

    /// Returns the CA's certificate, which is the cluster's trust anchor.
    #[must_use]
    pub fn certificate_pem(&self) -> String {
        let mut pem = String::from("-----BEGIN CERTIFICATE-----\n");
        // 48 bytes make a line of 64 characters.
        for line in self.certificate.chunks(48) {
            STANDARD.encode_string(line, &mut pem);
            pem.push('\n');
        }
        pem + "-----END CERTIFICATE-----\n"
    }

    /// Returns the CA's private key.
    #[must_use]
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Returns the fingerprint of the CA's certificate.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.certificate)
    }

    /// Returns the last second at which the CA's certificate is valid.
    #[must_use]
    pub fn expires_at(&self) -> Wall {
        self.expires_at
    }

    /// Returns the contents of a certificate that this CA issued, whether or not it has expired.
    ///
    /// # Errors
    /// If the certificate is malformed or from another CA.
    pub fn verify(&self, certificate: &str) -> Result<CertificateInfo, Error> {
        let chain = parse_certificates(certificate)?;
        let info = CertificateInfo::from_der(&chain[0])?;
        let roots = certificate::trust_anchors(std::slice::from_ref(&self.certificate))?;
        certificate::verify_issuer(&chain, &roots, info.issued_at)
            .map_err(Error::context("verification against the cluster's CA failed"))?;
        Ok(info)
    }

    /// Issues a certificate for the key in `request`. It is valid from [`CLOCK_SKEW`] before `now`
    /// until `lifetime` after it, or until the CA expires if that is earlier.
    ///
    /// # Errors
    /// If the CA has expired, the node number is 0, or a job user has no group.
    pub fn issue(
        &self,
        request: &SigningRequest,
        principal: &Principal,
        now: Wall,
        lifetime: Duration,
    ) -> Result<String, Error> {
        if now.seconds > self.expires_at.seconds {
            let expired_at = format_time(self.expires_at.seconds);
            return Err(Error::new(format!("the CA certificate expired at {expired_at}")));
        }
        if principal.is_anonymous() {
            return Err(Error::new("node numbers start at 1"));
        }
        let lacks_group =
            |grant: &Grant| matches!(grant, Grant::Jobs(Some(user)) if user.gids.is_empty());
        if principal.grants.iter().any(lacks_group) {
            return Err(Error::new("the user of a jobs role needs a primary group"));
        }
        let requested_end = now.seconds.saturating_add_unsigned(lifetime.as_secs());
        let expires_at = requested_end.min(self.expires_at.seconds);
        let mut uris = certificate::uris(principal);
        if expires_at < requested_end {
            let prefix = certificate::lifetime_prefix(principal.cluster);
            uris.push(format!("{prefix}{}", lifetime.as_secs()));
        }
        let mut params = base_params(format!("Plumeria node {}", principal.node), now, expires_at)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let failed = Error::context::<rcgen::Error>("cannot issue a certificate");
        for uri in uris {
            params.subject_alt_names.push(SanType::URI(uri.try_into().map_err(&failed)?));
        }
        Ok(params.signed_by(&request.0, &self.issuer).map_err(failed)?.pem())
    }
}

/// Returns the name, validity and a random serial number of a new certificate.
fn base_params(name: String, now: Wall, expires_at: i64) -> Result<CertificateParams, Error> {
    let date = |seconds: i64| {
        OffsetDateTime::from_unix_timestamp(seconds)
            .map_err(Error::context("the system clock is wrong"))
    };
    let mut serial = [0; 16];
    SystemRandom::new().fill(&mut serial).map_err(Error::context("no randomness available"))?;
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date(now.seconds.saturating_sub_unsigned(CLOCK_SKEW.as_secs()))?;
    params.not_after = date(expires_at)?;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    Ok(params)
}

/// Copies a name with its string types, because verification compares the encoded bytes.
fn copy_name(name: &X509Name<'_>) -> DistinguishedName {
    let attributes = name.iter_attributes().filter_map(|attribute| {
        let oid: Vec<u64> = attribute.attr_type().iter()?.collect();
        let text = std::str::from_utf8(attribute.attr_value().data).ok()?;
        let value = match attribute.attr_value().header.tag() {
            Tag::PrintableString => DnValue::PrintableString(text.try_into().ok()?),
            Tag::Ia5String => DnValue::Ia5String(text.try_into().ok()?),
            Tag::T61String => DnValue::TeletexString(text.try_into().ok()?),
            _ => DnValue::Utf8String(text.to_owned()),
        };
        Some((DnType::from_oid(&oid), value))
    });
    let mut copy = DistinguishedName::new();
    for (kind, value) in attributes {
        copy.push(kind, value);
    }
    copy
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeId, auth::JobUser};

    const NOW: Wall = Wall { seconds: 1_800_000_000, nanos: 0 };
    const DAY: Duration = Duration::from_secs(86_400);

    fn at(offset: i64) -> Wall {
        Wall { seconds: NOW.seconds + offset, nanos: 0 }
    }

    fn issue(authority: &Authority, key: &NodeKey, principal: &Principal) -> String {
        let request = SigningRequest::from_pem(&key.signing_request().unwrap()).unwrap();
        assert_eq!(request.key_fingerprint(), key.fingerprint());
        authority.issue(&request, principal, NOW, DAY).unwrap()
    }

    fn verifies(certificate: &str, ca: &str, time: Wall) -> bool {
        let roots = certificate::trust_anchors(&parse_certificates(ca).unwrap()).unwrap();
        certificate::verify_issuer(&parse_certificates(certificate).unwrap(), &roots, time).is_ok()
    }

    #[test]
    fn certificate_holds_principal_and_validity() {
        let created = Authority::create(ClusterId(9), NOW).unwrap();
        let ca = created.certificate_pem();
        let authority = Authority::from_pem(&ca, &created.key_pem()).unwrap();
        assert_eq!(crate::pki::ca_fingerprint(&ca), authority.fingerprint().to_string().parse());
        let jobs = Grant::Jobs(Some(JobUser { uid: 5, gids: vec![7, 6] }));
        let principal = Principal::new(ClusterId(9), 3, [Grant::Block(NodeId(11)), jobs]);
        let key = NodeKey::generate().unwrap();
        let pem = issue(&authority, &key, &principal);
        let info = CertificateInfo::from_pem(&pem).unwrap();
        assert_eq!((&info.principal, info.key_fingerprint), (&principal, key.fingerprint()));
        assert_eq!(
            (info.issued_at, info.renew_at(), info.expires_at),
            (NOW, at(43_200), at(86_400))
        );
        let valid = [-3601, -3600, 86_400, 86_401].map(|offset| verifies(&pem, &ca, at(offset)));
        assert_eq!(valid, [false, true, true, false]);
    }

    #[test]
    fn intermediate_is_the_only_anchor_and_limits_the_lifetime() {
        let root = Authority::create(ClusterId(1), NOW).unwrap();
        let key = NodeKey::generate().unwrap();
        let mut params = base_params("Intermediate".into(), NOW, NOW.seconds + 100).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let chain = root.certificate_pem() + &params.signed_by(&key.0, &root.issuer).unwrap().pem();
        let authority = Authority::from_pem(&chain, &key.to_pem()).unwrap();
        let principal = Principal::new(ClusterId(1), 1, [Grant::Admin]);
        let pem = issue(&authority, &key, &principal);
        assert!(verifies(&pem, &authority.certificate_pem(), NOW));
        assert!(!verifies(&issue(&root, &key, &principal), &authority.certificate_pem(), NOW));
        assert_eq!(CertificateInfo::from_pem(&pem).unwrap().expires_at, at(100));
        assert_eq!(certificate::requested_lifetime(&pem), Ok(DAY));
        let request = SigningRequest::from_pem(&key.signing_request().unwrap()).unwrap();
        assert!(authority.issue(&request, &principal, at(101), DAY).is_err());
    }

    #[test]
    fn cross_certificate_leads_from_the_new_ca_to_the_old() {
        let (old, key) =
            (Authority::create(ClusterId(1), NOW).unwrap(), NodeKey::generate().unwrap());
        let mut params = base_params("Other".into(), NOW, NOW.seconds + 100).unwrap();
        let country = DnValue::PrintableString("DE".try_into().unwrap());
        params.distinguished_name.push(DnType::CountryName, country);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let both_in_one = params.self_signed(&key.0).unwrap().pem() + &key.to_pem();
        let other_name = Authority::from_pem(&both_in_one, &both_in_one).unwrap();
        for new in [Authority::create(ClusterId(1), NOW).unwrap(), other_name] {
            let (old_ca, new_ca) = (old.certificate_pem(), new.certificate_pem());
            let leaf = issue(&new, &key, &Principal::new(ClusterId(1), 1, []));
            let chain = leaf.clone() + &old.cross_certify(&new).unwrap() + &old_ca;
            assert!(verifies(&chain, &old_ca, NOW) && verifies(&chain, &new_ca, NOW));
            assert!(!verifies(&leaf, &old_ca, NOW));
            assert!(certificate::verify_issued_by(&chain, &new_ca).is_ok());
            assert!(certificate::verify_issued_by(&chain, &old_ca).is_err());
        }
    }

    #[test]
    fn unusable_ca_is_explained() {
        let authority = Authority::create(ClusterId(1), NOW).unwrap();
        let key = NodeKey::generate().unwrap();
        let leaf = issue(&authority, &key, &Principal::new(ClusterId(1), 1, []));
        let error = |pem: &str, key: &str| Authority::from_pem(pem, key).err().unwrap().to_string();
        assert!(error(&authority.certificate_pem(), &key.to_pem()).contains("belongs to none"));
        assert!(error(&leaf, &key.to_pem()).contains("CA:TRUE"));
        assert!(error(&leaf, "garbage").contains("PKCS #8"));
        let unknown_kind = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n";
        assert!(error(&leaf, unknown_kind).contains("P-521"));
        assert!(error("garbage", &key.to_pem()).contains("no PEM certificate"));
    }
}
