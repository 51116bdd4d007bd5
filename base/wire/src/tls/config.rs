//! Builds the rustls configurations of clients and servers.

use std::{fmt, sync::Arc, time::Duration};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig,
    SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier},
    time_provider::TimeProvider,
    version::TLS13,
};
use world::{Clock, Wall};

use super::protocol::{ALPN_DATA, ALPN_PROBE, ALPN_RELAY, ALPN_RENEWAL};
use crate::pki::{self, CertificateInfo, Error, Fingerprint};

/// The configurations for one certificate.
pub(super) struct Configs {
    pub(super) certificate: CertificateInfo,
    pub(super) ca_expires_at: Wall,
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
}

type Chain = Vec<CertificateDer<'static>>;

impl Configs {
    pub(super) fn new(
        clock: &Arc<dyn Clock>,
        ca: &str,
        certificate: &str,
        key: &str,
    ) -> Result<Self, Error> {
        let anchors = pki::parse_certificates(ca).map_err(Error::context("the CA certificate"))?;
        let roots = Arc::new(pki::trust_anchors(&anchors)?);
        let chain =
            pki::parse_certificates(certificate).map_err(Error::context("the node certificate"))?;
        let certificate = CertificateInfo::from_der(&chain[0])?;
        pki::verify_issuer(&chain, &roots, certificate.issued_at)
            .map_err(Error::context("the node certificate was not issued by the trusted CA"))?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
            .map_err(|_| Error::new("the node key is not a PEM private key"))?;
        let unusable = Error::context::<rustls::Error>(
            "the node key is unusable or does not belong to the node certificate",
        );
        let trust = Trust::Roots(roots.clone());
        let client = client_config(clock, trust, Some((chain.clone(), key.clone_key())))
            .map_err(&unusable)?;
        // A bootstrap client knows only the CA's fingerprint, and finds the CA in this chain.
        let chain = [chain, anchors].concat();
        let server = server_config(clock, roots, (chain, key)).map_err(unusable)?;
        Ok(Self { certificate, ca_expires_at: pki::ca_expires_at(ca)?, client, server })
    }
}

/// Returns the configuration of a client without a certificate.
pub(super) fn bootstrap_config(
    clock: &Arc<dyn Clock>,
    ca: Fingerprint,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    client_config(clock, Trust::Fingerprint(ca), None)
}

fn client_config(
    clock: &Arc<dyn Clock>,
    trust: Trust,
    identity: Option<(Chain, PrivateKeyDer<'static>)>,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let provider = Arc::new(pki::crypto_provider());
    let verifier = ServerVerifier { trust, algorithms: provider.signature_verification_algorithms };
    let builder = ClientConfig::builder_with_details(provider, Arc::new(WallClock(clock.clone())))
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match identity {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key)?,
        None => builder.with_no_client_auth(),
    };
    // A resumed session would skip the check of the certificates.
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    Ok(Arc::new(config))
}

fn server_config(
    clock: &Arc<dyn Clock>,
    roots: Arc<RootCertStore>,
    (chain, key): (Chain, PrivateKeyDer<'static>),
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let provider = Arc::new(pki::crypto_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone())
        .allow_unauthenticated()
        .build()
        .map_err(|error| rustls::Error::General(error.to_string()))?;
    let mut config =
        ServerConfig::builder_with_details(provider, Arc::new(WallClock(clock.clone())))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)?;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.alpn_protocols = [ALPN_DATA, ALPN_RENEWAL, ALPN_PROBE, ALPN_RELAY].map(Vec::from).into();
    Ok(Arc::new(config))
}

/// Gives rustls the world's wall time.
struct WallClock(Arc<dyn Clock>);

impl fmt::Debug for WallClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WallClock")
    }
}

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        let seconds = u64::try_from(self.0.wall().seconds).ok()?;
        Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
    }
}

#[derive(Debug)]
enum Trust {
    Roots(Arc<RootCertStore>),
    /// The certificate with this fingerprint in the server's chain.
    Fingerprint(Fingerprint),
}

/// Verifies a server's chain, but not its host name. The client checks the server's cluster and
/// role after the handshake, before it sends any data.
#[derive(Debug)]
struct ServerVerifier {
    trust: Trust,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let roots = match &self.trust {
            Trust::Roots(roots) => roots.clone(),
            Trust::Fingerprint(expected) => {
                let ca = intermediates.iter().find(|ca| Fingerprint::of(ca) == *expected);
                let mut roots = RootCertStore::empty();
                roots.add(ca.ok_or(CertificateError::UnknownIssuer)?.clone())?;
                Arc::new(roots)
            }
        };
        rustls::client::verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(certificate)?,
            &roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConnection, ServerConnection};
    use world::World;

    use super::*;
    use crate::{
        ClusterId,
        tls::testing::{TestCa, tls12_client_hello},
    };

    /// Another crate of the workspace may enable rustls's support for TLS 1.2.
    #[tokio::test]
    async fn only_tls_1_3_is_offered_and_accepted() {
        let world = World::real();
        let ca = TestCa::new(&world, ClusterId(1));
        let pems = ca.pems(1, &[], Duration::from_secs(60));
        let configs = Configs::new(&world.clock, &pems.ca, &pems.certificate, &pems.key).unwrap();
        let mut server = ServerConnection::new(configs.server).unwrap();
        server.read_tls(&mut tls12_client_hello().as_slice()).unwrap();
        let error = server.process_new_packets().unwrap_err();
        assert_eq!(error, rustls::PeerIncompatible::SupportedVersionsExtensionRequired.into());

        let bootstrap = bootstrap_config(&world.clock, ca.authority().fingerprint()).unwrap();
        for config in [configs.client, bootstrap] {
            let (name, mut hello) = (ServerName::try_from("a").unwrap(), Vec::new());
            ClientConnection::new(config, name).unwrap().write_tls(&mut hello).unwrap();
            // The extension supported_versions, with one version.
            let only_1_3 = [0, 43, 0, 3, 2, 3, 4];
            assert!(hello.windows(only_1_3.len()).any(|bytes| bytes == only_1_3));
        }
    }
}
