//! The client side: connects, verifies the server, and renews open connections.

use std::{io, net::Ipv4Addr, sync::Arc, time::Duration};

use rustls::pki_types::ServerName;
use tokio::io::AsyncWriteExt as _;
use tokio_rustls::{TlsConnector, client::TlsStream};
use world::{Address, Stream, World};

use super::{
    config::bootstrap_config,
    credentials::Mode,
    explain,
    live::{self, LiveConnection, LiveConnections, Side},
    net::{self, Security},
    protocol::{self, ALPN_DATA, ALPN_RENEWAL, Socket, WRITE_BUFFER_SIZE},
    stream::SecureStream,
};
use crate::{
    auth::{GrantKind, Principal},
    error::Error,
    identity::{ClusterId, Role},
    pki::CertificateInfo,
};

const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_millis(100);

/// Connects to a server of `cluster` that must have `role`. Returns the stream and, with TLS, the
/// server's principal. The caller sets the deadline.
pub(crate) async fn connect(
    world: &World,
    address: &Address,
    cluster: ClusterId,
    role: Role,
) -> Result<(Box<dyn Stream>, Option<Arc<Principal>>), Error> {
    let security = net::security(world, address).filter(
        |security| !matches!(security, Security::Node(node) if node.mode() == Mode::Accept),
    );
    let Some(security) = security else {
        return Ok((open_socket(world, address).await?, None));
    };
    let connections: Arc<LiveConnections> = match &security {
        Security::Node(credentials) => credentials.connections().clone(),
        Security::Bootstrap(_) => Arc::default(),
    };
    let dialer = Dialer { world: world.clone(), address: address.clone(), security };
    let Handshake { tls, server, own_expiry } = dialer.handshake(ALPN_DATA).await?;
    let failed = |reason: String| Error::unreachable(address, &reason);
    check_server(&server.principal, cluster, role).map_err(failed)?;
    let id = protocol::connection_id(tls.get_ref().1).map_err(|error| failed(error.to_string()))?;
    let registration = connections.register(id, Side::Client, &server).ok_or_else(|| {
        failed(format!("the server's certificate, of {}, is revoked", server.principal))
    })?;
    let connection = registration.connection.clone();
    let principal = connection.peer.clone();
    let renewals = async move {
        if let Some(own_expiry) = own_expiry {
            dialer.keep_renewed(&connection, own_expiry).await;
        }
    };
    Ok((Box::new(SecureStream::new(world, tls, registration, renewals)), Some(principal)))
}

async fn open_socket(world: &World, address: &Address) -> Result<Box<dyn Stream>, Error> {
    world.net.connect(address).await.map_err(|error| Error::unreachable(address, &error))
}

fn check_server(server: &Principal, cluster: ClusterId, role: Role) -> Result<(), String> {
    if server.cluster != cluster {
        return Err(format!(
            "the server's certificate is for cluster {}, not {cluster}: check the address",
            server.cluster
        ));
    }
    let entitled = match role {
        Role::Coordinator => server.has(GrantKind::Coordinator),
        Role::Block => server.has(GrantKind::Block),
        Role::Worker => server.has(GrantKind::Worker),
        Role::Mount | Role::Tool => false,
    };
    if entitled {
        return Ok(());
    }
    Err(format!("the server's certificate, of {server}, lacks the role {role}: check the address"))
}

/// Opens TLS connections to one address.
struct Dialer {
    world: World,
    address: Address,
    security: Security,
}

/// A connection that the server has admitted.
struct Handshake {
    tls: TlsStream<Socket>,
    server: CertificateInfo,
    /// The expiry of the certificate that the client presented.
    own_expiry: Option<i64>,
}

impl Dialer {
    async fn handshake(&self, alpn: &[u8]) -> Result<Handshake, Error> {
        let Self { world, address, security } = self;
        let (config, own) = match security {
            Security::Node(credentials) => {
                let configs = credentials.configs();
                (configs.client.clone(), Some(configs.certificate.clone()))
            }
            Security::Bootstrap(ca) => {
                let config = bootstrap_config(&world.clock, *ca);
                (config.map_err(|error| Error::unreachable(address, &error))?, None)
            }
        };
        let socket = protocol::buffered(open_socket(world, address).await?);
        let failed = |error: io::Error| {
            explain::client_failure(address, &error, own.as_ref(), world.clock.wall())
        };
        // The verifier ignores the name.
        let name = ServerName::from(Ipv4Addr::UNSPECIFIED);
        let connector = TlsConnector::from(config);
        let connecting = connector.with_alpn(vec![alpn.to_vec()]).connect(name, socket);
        let mut tls = connecting.await.map_err(failed)?;
        tls.get_mut().1.set_buffer_limit(Some(WRITE_BUFFER_SIZE));
        let admitted = protocol::read_result(&mut tls).await.map_err(failed)?;
        admitted.map_err(|reason| Error::Refused { address: address.to_string(), reason })?;
        let server = protocol::peer_certificate(tls.get_ref().1)
            .map_err(|error| Error::unreachable(address, &error))?
            .ok_or_else(|| Error::unreachable(address, "the server presented no certificate"))?;
        Ok(Handshake { tls, server, own_expiry: own.map(|own| own.expires_at.seconds) })
    }

    /// Renews `connection` whenever half of its remaining time has passed, so that either side's
    /// new certificate is presented before the old one expires.
    async fn keep_renewed(&self, connection: &LiveConnection, mut own_expiry: i64) {
        let clock = &*self.world.clock;
        loop {
            let end = live::seconds(own_expiry.min(connection.expires_at()) + 1);
            let now = live::wall_time(clock);
            let Some(left) = end.checked_sub(now) else { return };
            live::sleep_until_wall(clock, now + (left / 2).max(MIN_RENEWAL_INTERVAL)).await;
            let renewal = self.world.until(clock.now() + RENEWAL_TIMEOUT, self.renew(connection));
            match renewal.await.map_err(Error::from).and_then(|renewed| renewed) {
                Ok(expiry) => own_expiry = own_expiry.max(expiry.unwrap_or_default()),
                Err(error) => tracing::debug!(%error, "cannot renew a TLS connection"),
            }
        }
    }

    /// Exchanges the current certificates, and returns the expiry of the client's.
    async fn renew(&self, connection: &LiveConnection) -> Result<Option<i64>, Error> {
        let Handshake { mut tls, server, own_expiry } = self.handshake(ALPN_RENEWAL).await?;
        if !connection.renew(&server) {
            let reason =
                format!("the server changed from {} to {}", connection.peer, server.principal);
            return Err(Error::unreachable(&self.address, &reason));
        }
        let lost = |error: io::Error| Error::lost(&self.address, &error);
        tls.write_all(&connection.id).await.map_err(lost)?;
        tls.flush().await.map_err(lost)?;
        let renewed = protocol::read_result(&mut tls).await.map_err(lost)?;
        renewed.map_err(|reason| Error::Refused { address: self.address.to_string(), reason })?;
        Ok(own_expiry)
    }
}
