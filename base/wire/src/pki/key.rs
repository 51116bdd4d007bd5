//! Private keys, signing requests and fingerprints.

use std::{fmt, str::FromStr};

use rcgen::{CertificateParams, CertificateSigningRequestParams, KeyPair, PublicKeyData as _};
use ring::digest;
use rustls::pki_types::{PrivatePkcs8KeyDer, pem::PemObject as _};

use super::Error;

/// The SHA-256 hash of a certificate or public key. Its text form is 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    pub(crate) fn of(der: &[u8]) -> Self {
        let mut bytes = [0; 32];
        bytes.copy_from_slice(digest::digest(&digest::SHA256, der).as_ref());
        Self(bytes)
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&world::hex::encode(&self.0))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl FromStr for Fingerprint {
    type Err = Error;
    fn from_str(text: &str) -> Result<Self, Error> {
        let digits: Option<Vec<u32>> = text.chars().map(|digit| digit.to_digit(16)).collect();
        let digits = digits.filter(|digits| digits.len() == 64).ok_or_else(|| {
            Error::new(format!("{text:?} is not a fingerprint: expected 64 hexadecimal digits"))
        })?;
        Ok(Self(std::array::from_fn(|at| (digits[2 * at] * 16 + digits[2 * at + 1]) as u8)))
    }
}

/// A private key.
pub struct NodeKey(pub(super) KeyPair);

impl NodeKey {
    /// Generates an ECDSA P-256 key from the operating system's randomness.
    ///
    /// # Errors
    /// If the operating system supplies no randomness.
    pub fn generate() -> Result<Self, Error> {
        // P-256 is as strong as the key exchange and the cipher. A handshake with P-384 keys takes
        // ten times as long.
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256);
        key.map(Self).map_err(Error::context("cannot generate a key"))
    }

    /// Parses an unencrypted PKCS #8 key: ECDSA, Ed25519 or RSA. The text may also hold certificates.
    ///
    /// # Errors
    /// If the text holds no such key.
    pub fn from_pem(pem: &str) -> Result<Self, Error> {
        let der = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| {
            Error::new(
                "the private key is not an unencrypted PKCS #8 key; `openssl pkcs8 -topk8 \
                 -nocrypt` converts other formats",
            )
        })?;
        KeyPair::try_from(&der).map(Self).map_err(|_| {
            Error::new(
                "the private key is damaged or of an unsupported type: use ECDSA P-256 or P-384, \
                 Ed25519, or RSA with 2048 to 4096 bits, but not P-521 or RSA-PSS",
            )
        })
    }

    /// Returns the key as PKCS #8 text.
    #[must_use]
    pub fn to_pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// Returns the fingerprint of the public key.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.0.subject_public_key_info())
    }

    /// Returns a signing request for this key, as PEM text.
    ///
    /// # Errors
    /// If signing fails.
    pub fn signing_request(&self) -> Result<String, Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "Plumeria node");
        params
            .serialize_request(&self.0)
            .and_then(|request| request.pem())
            .map_err(Error::context("cannot create a signing request"))
    }
}

/// A public key whose owner asks for a certificate. The names in the request are ignored.
#[derive(Clone, Debug)]
pub struct SigningRequest(pub(super) rcgen::PublicKey);

impl SigningRequest {
    /// Parses a PKCS #10 request and verifies its signature.
    ///
    /// # Errors
    /// If the request is malformed or its signature is wrong.
    pub fn from_pem(pem: &str) -> Result<Self, Error> {
        CertificateSigningRequestParams::from_pem(pem)
            .map(|request| Self(request.public_key))
            .map_err(Error::context("invalid signing request"))
    }

    /// Returns the fingerprint of the public key.
    #[must_use]
    pub fn key_fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.0.subject_public_key_info())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn generated_key_is_p256() {
        let key = super::NodeKey::generate().unwrap();
        assert_eq!(key.0.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }

    #[test]
    fn key_may_follow_a_certificate() {
        let section = |label| format!("-----BEGIN {label}-----\nMAA=\n-----END {label}-----\n");
        let key = super::NodeKey::generate().unwrap();
        let parsed = super::NodeKey::from_pem(&(section("CERTIFICATE") + &key.to_pem())).unwrap();
        assert_eq!(parsed.fingerprint(), key.fingerprint());
        let refused = super::NodeKey::from_pem(&section("PRIVATE KEY")).err().unwrap();
        assert!(refused.to_string().contains("unsupported type"), "{refused}");
    }
}
