//! Who may see the dashboard: the rules for its address, the Host header and the password.

use std::{net::IpAddr, sync::Arc};

use axum::{
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, StatusCode, header, uri::Authority},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use ring::digest::{SHA256, digest};
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
    server::ParsedCertificate,
};
use tokio_rustls::TlsAcceptor;
use world::Address;

use crate::http;

/// Guesses are not limited, so the password must withstand them.
const MIN_PASSWORD_CHARS: usize = 12;
/// The page loads only the dashboard's own files, and has no inline script or style.
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                           connect-src 'self'; base-uri 'none'; form-action 'none'; \
                           frame-ancestors 'none'";

/// The certificate and key that browsers and Prometheus see.
pub struct Identity {
    certificate: CertificateDer<'static>,
    config: Arc<ServerConfig>,
}

impl Identity {
    /// Parses a certificate chain and its key.
    ///
    /// # Errors
    /// Why they are unusable.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, String> {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(chain).map_while(Result::ok).collect();
        let certificate = chain.first().cloned().ok_or("the certificate is not in PEM form")?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| "the key is not in PEM form")?;
        #[expect(
            deprecated,
            reason = "rustls warns only that ring has no post-quantum key exchange"
        )]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
            .map_err(|error| format!("the key does not suit the certificate: {error}"))?;
        Ok(Self { certificate, config: Arc::new(config) })
    }

    fn covers(&self, host: &str) -> bool {
        let parsed = ParsedCertificate::try_from(&self.certificate).ok();
        let pair = parsed.zip(ServerName::try_from(host).ok());
        pair.is_some_and(|(parsed, name)| {
            rustls::client::verify_server_name(&parsed, &name).is_ok()
        })
    }
}

/// The protection of a dashboard.
#[derive(Default)]
pub struct Access {
    /// Serve HTTPS with this identity.
    pub tls: Option<Identity>,
    /// Require this password, with HTTP basic authentication under any user name.
    pub password: Option<String>,
    /// Keeps other users of the machine out: the path of every page starts with it.
    pub secret: Option<String>,
    /// Host names that requests may use, besides `localhost` and those in the certificate.
    pub hosts: Vec<String>,
}

impl Access {
    /// Checks that this protection suffices for a listener on `address`.
    ///
    /// # Errors
    /// What is missing.
    pub fn check(&self, address: &Address) -> Result<(), String> {
        if self.password.as_ref().is_some_and(|it| it.chars().count() < MIN_PASSWORD_CHARS) {
            return Err(format!("the password must have at least {MIN_PASSWORD_CHARS} characters"));
        }
        if address.is_local() || (self.tls.is_some() && self.password.is_some()) {
            return Ok(());
        }
        Err(format!(
            "other machines can reach {address}, so the dashboard needs --tls-cert, --tls-key and \
             --password-file; or listen on 127.0.0.1 and use an SSH tunnel"
        ))
    }

    /// Adds a [secret](Self::secret) that follows from `seed`, if nothing else protects `address`.
    #[must_use]
    pub fn with_secret(self, seed: &[u8], address: &Address) -> Self {
        let hash = digest(&SHA256, &[b"plumeria dashboard", seed].concat());
        let is_open = self.password.is_none() && !matches!(address, Address::Unix(_));
        Self { secret: is_open.then(|| world::hex::encode(&hash.as_ref()[..16])), ..self }
    }

    pub(super) fn tls_acceptor(&self) -> Option<TlsAcceptor> {
        self.tls.as_ref().map(|identity| Arc::clone(&identity.config).into())
    }

    /// A foreign web page can reach this server under a name of its own, by DNS rebinding. An IP
    /// address cannot be rebound.
    fn allows_host(&self, headers: &HeaderMap) -> bool {
        let host = headers.get(header::HOST).map(|host| Authority::try_from(host.as_bytes()));
        let Some(Ok(authority)) = host else { return false };
        let host = authority.host().trim_matches(['[', ']']).trim_end_matches('.');
        let mut names = self.hosts.iter().map(String::as_str).chain(["localhost"]);
        host.parse::<IpAddr>().is_ok()
            || names.any(|name| name.eq_ignore_ascii_case(host))
            || self.tls.as_ref().is_some_and(|identity| identity.covers(host))
    }

    fn allows_password(&self, headers: &HeaderMap) -> bool {
        let Some(expected) = &self.password else { return true };
        // The time of a comparison of digests reveals nothing about the password.
        let hash = |password: &[u8]| digest(&SHA256, password).as_ref().to_vec();
        basic_password(headers).is_some_and(|given| hash(&given) == hash(expected.as_bytes()))
    }
}

fn basic_password(headers: &HeaderMap) -> Option<Vec<u8>> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    Some(decoded.splitn(2, |byte| *byte == b':').nth(1)?.to_vec())
}

/// Refuses requests that `access` does not allow, and adds the security headers to all responses.
pub(super) async fn guard(
    State(access): State<Arc<Access>>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = if !access.allows_host(request.headers()) {
        let reason =
            "unknown host name: use an IP address, or start the dashboard with --allow-host";
        http::text(StatusCode::MISDIRECTED_REQUEST, reason)
    } else if !access.allows_password(request.headers()) {
        let challenge = [(header::WWW_AUTHENTICATE, r#"Basic realm="Plumeria", charset="UTF-8""#)];
        (challenge, http::text(StatusCode::UNAUTHORIZED, "a password is required")).into_response()
    } else {
        next.run(request).await
    };
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, PAGE_POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use wire::tls::testing::{TestCa, tls12_client_hello};

    /// Another crate of the workspace may enable rustls's support for TLS 1.2.
    #[tokio::test]
    async fn tls_1_2_is_refused() {
        let ca = TestCa::new(&world::World::real(), wire::ClusterId(1));
        let pems = ca.pems(1, &[], std::time::Duration::from_secs(60));
        let identity = super::Identity::from_pem(pems.certificate.as_bytes(), pems.key.as_bytes());
        let mut server = rustls::ServerConnection::new(identity.unwrap().config).unwrap();
        server.read_tls(&mut tls12_client_hello().as_slice()).unwrap();
        let error = server.process_new_packets().unwrap_err();
        assert_eq!(error, rustls::PeerIncompatible::SupportedVersionsExtensionRequired.into());
    }
}
