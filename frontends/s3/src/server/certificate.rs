//! The certificate that S3 clients see.

use std::sync::Arc;

use parking_lot::RwLock;
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use tokio_rustls::TlsAcceptor;

/// A certificate chain with its key, which can be replaced while a server uses it.
pub struct Certificate(RwLock<Loaded>);

struct Loaded {
    config: Arc<ServerConfig>,
    expires_at: i64,
}

impl Certificate {
    /// Parses a chain and its key.
    ///
    /// # Errors
    /// Why they are unusable.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, String> {
        load(chain, key).map(|loaded| Self(RwLock::new(loaded)))
    }

    /// Makes new connections use another chain and key.
    ///
    /// # Errors
    /// Why they are unusable. The previous ones stay in use then.
    pub fn replace(&self, chain: &[u8], key: &[u8]) -> Result<(), String> {
        load(chain, key).map(|loaded| *self.0.write() = loaded)
    }

    /// The end of the certificate's validity, in seconds since 1970.
    #[must_use]
    pub fn expires_at(&self) -> i64 {
        self.0.read().expires_at
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        Arc::clone(&self.0.read().config).into()
    }
}

fn load(chain: &[u8], key: &[u8]) -> Result<Loaded, String> {
    let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<Vec<_>, _>>();
    let chain = chain.map_err(|error| format!("the certificate is malformed: {error}"))?;
    let first = chain.first().ok_or("the certificate is not in PEM form")?;
    let expires_at = x509_parser::parse_x509_certificate(first)
        .map(|(_, certificate)| certificate.validity().not_after.timestamp())
        .map_err(|error| format!("the certificate is malformed: {error}"))?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| "the key is not in PEM form")?;
    #[expect(deprecated, reason = "rustls warns only that ring has no post-quantum key exchange")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| format!("the key does not suit the certificate: {error}"))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Loaded { config: Arc::new(config), expires_at })
}
