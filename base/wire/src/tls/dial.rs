//! Opens one TLS connection on a given route.

use std::{io, net::Ipv4Addr, sync::Arc};

use rustls::pki_types::ServerName;
use tokio_rustls::{TlsConnector, client::TlsStream};
use world::{Address, Stream, World};

use super::{
    config::bootstrap_config,
    credentials::Mode,
    explain,
    net::{self, Security},
    paths::{Path, Paths, Route},
    protocol::{self, ALPN_RELAY, Socket, WRITE_BUFFER_SIZE},
};
use crate::{error::Error, pki::CertificateInfo, timing::SOCKET_TIMEOUT};

pub(super) async fn open_socket(
    world: &World,
    address: &Address,
) -> Result<Box<dyn Stream>, Error> {
    let opened = in_time(world, world.net.connect(address)).await;
    opened.map_err(|error| Error::unreachable(address, &error))
}

async fn in_time<T>(world: &World, opening: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let opened = world.until(world.clock.now() + SOCKET_TIMEOUT, opening).await;
    opened.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Opens TLS connections to one address.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) world: World,
    pub(super) address: Address,
    pub(super) security: Security,
}

/// A connection that the server has admitted.
pub(super) struct Handshake {
    pub(super) tls: TlsStream<Socket>,
    pub(super) server: CertificateInfo,
    /// The expiry of the certificate that the client presented.
    pub(super) own_expiry: Option<i64>,
}

impl Dialer {
    /// Returns `None` if connections to `address` are plain.
    pub(super) fn new(world: &World, address: &Address) -> Option<Self> {
        let security = net::security(world, address).filter(
            |security| !matches!(security, Security::Node(node) if node.mode() == Mode::Accept),
        )?;
        Some(Self { world: world.clone(), address: address.clone(), security })
    }

    /// The paths of this process. A client without a certificate takes no detours.
    pub(super) fn paths(&self) -> Option<&Paths> {
        match &self.security {
            Security::Node(credentials) => Some(credentials.paths()),
            Security::Bootstrap(_) => None,
        }
    }

    /// The path to the server, if it can have a detour.
    pub(super) fn path(&self) -> Option<Arc<Path>> {
        Some(self.paths().filter(|_| !self.address.is_local())?.to(&self.address))
    }

    pub(super) async fn dial(&self, route: &Route, alpn: &[u8]) -> Result<Handshake, Error> {
        self.handshake(self.open(route).await?, alpn).await
    }

    /// Opens the stream that carries a TLS session with the server.
    pub(super) async fn open(&self, route: &Route) -> Result<Box<dyn Stream>, Error> {
        let Self { world, address, .. } = self;
        let opened = match route {
            Route::Direct => return open_socket(world, address).await,
            Route::SmallPackets => {
                in_time(world, world.net.connect_with_small_packets(address)).await
            }
            Route::Relay(relay) => Box::pin(self.open_through(relay)).await,
        };
        opened.map_err(|error| Error::unreachable(address, &format!("{route}: {error}")))
    }

    async fn open_through(&self, relay: &Address) -> io::Result<Box<dyn Stream>> {
        let socket = in_time(&self.world, self.world.net.connect(relay)).await?;
        let relay = Self { address: relay.clone(), ..self.clone() };
        let mut tls = relay.handshake(socket, ALPN_RELAY).await.map_err(io::Error::other)?.tls;
        protocol::write_text(&mut tls, &self.address.to_string()).await?;
        protocol::read_result(&mut tls).await?.map_err(io::Error::other)?;
        Ok(Box::new(tls))
    }

    pub(super) async fn handshake(
        &self,
        socket: Box<dyn Stream>,
        alpn: &[u8],
    ) -> Result<Handshake, Error> {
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
        let socket = protocol::buffered(socket);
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
}
