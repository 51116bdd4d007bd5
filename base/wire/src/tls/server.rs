//! The server side: tells TLS from plain TCP, runs the handshake, and identifies the caller.

use std::{io, sync::Arc};

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use world::{Address, Stream, World};

use super::{
    credentials::{Credentials, Mode},
    explain,
    live::{Registration, Side},
    net::{self, Security},
    protocol::{
        self, ALPN_PROBE, ALPN_RELAY, ALPN_RENEWAL, ConnectionId, Socket, WRITE_BUFFER_SIZE,
    },
    relay,
    stream::SecureStream,
};
use crate::{
    accept::Handshake,
    auth::{Denied, Principal, denial::encode_revocation},
    identity::{ClusterId, Identity},
    pki::CertificateInfo,
};

/// The first byte of a TLS connection. Both plain transports start with `P`.
const TLS_HANDSHAKE_RECORD: u8 = 0x16;

/// What a server knows about the peer of a connection.
#[derive(Clone)]
pub(crate) enum Caller {
    /// A Unix socket, or plain TCP where that is allowed.
    Trusted,
    /// TLS, with or without a client certificate.
    Tls(Arc<Principal>),
    /// Plain TCP where TLS is required. The transport explains the refusal in its own protocol.
    PlainRefused,
}

impl Caller {
    /// Checks that the caller may present `identity`, and returns its principal.
    pub(crate) fn admit(&self, identity: Identity) -> Result<Option<Arc<Principal>>, String> {
        match self {
            Self::Trusted => Ok(None),
            Self::Tls(principal) if principal.covers(identity) => Ok(Some(principal.clone())),
            Self::Tls(principal) => Err(Denied(format!(
                "{principal} may not act as {} {}: use a node with that role",
                identity.role, identity.node
            ))
            .to_string()),
            Self::PlainRefused => Err("the server requires TLS: use a configuration with a \
                                       [tls] table whose mode is `prefer` or `require`"
                .to_owned()),
        }
    }
}

/// Returns the credentials of a server that listens on `address`, or `None` if it is plain.
pub(crate) fn server_credentials(world: &World, address: &Address) -> Option<Credentials> {
    match net::security(world, address)? {
        Security::Node(credentials) => Some(credentials),
        Security::Bootstrap(_) => None,
    }
}

/// What a client wants of its connection.
enum Purpose {
    Calls(Caller),
    Probe,
    Relay,
}

/// Runs the handshake of an accepted connection. Returns `None` if the handshake failed, or the
/// acceptor has closed it. Serves a renewal, a probe or a relay connection to its end, and then returns `None` too.
pub(crate) async fn accept(
    world: &World,
    credentials: &Credentials,
    stream: Box<dyn Stream>,
    pending: &Handshake,
) -> Option<(Box<dyn Stream>, Caller)> {
    let result = handshake(world, credentials, protocol::buffered(stream)).await;
    let (stream, purpose) =
        result.inspect_err(|error| tracing::debug!(%error, "TLS handshake failed")).ok()??;
    let served = match purpose {
        Purpose::Calls(caller) => return Some((stream, caller)),
        Purpose::Probe => {
            pending.complete();
            relay::answer_probe(world, stream).await
        }
        Purpose::Relay => {
            pending.complete();
            relay::relay(world, credentials.paths(), stream).await
        }
    };
    if let Err(error) = served {
        tracing::debug!(%error, "a probe or relay connection has failed");
    }
    None
}

async fn handshake(
    world: &World,
    credentials: &Credentials,
    mut socket: Socket,
) -> io::Result<Option<(Box<dyn Stream>, Purpose)>> {
    let Some(&first) = socket.fill_buf().await?.first() else { return Ok(None) };
    if first != TLS_HANDSHAKE_RECORD {
        let required = credentials.mode() == Mode::Require;
        let caller = if required { Caller::PlainRefused } else { Caller::Trusted };
        return Ok(Some((Box::new(socket), Purpose::Calls(caller))));
    }
    let configs = credentials.configs();
    let accepting = TlsAcceptor::from(configs.server.clone()).accept(socket);
    let mut tls = match accepting.into_fallible().await {
        Ok(tls) => tls,
        Err((error, mut socket)) => {
            if let Some(rustls::Error::InvalidCertificate(error)) = explain::tls_error(&error) {
                credentials.log_refusal(&explain::bad_certificate("client", error));
                // Closing with unread data resets the connection, which could discard the alert.
                socket.shutdown().await?;
                tokio::io::copy(&mut socket.take(64 << 10), &mut tokio::io::sink()).await?;
            }
            return Err(error);
        }
    };
    tls.get_mut().1.set_buffer_limit(Some(WRITE_BUFFER_SIZE));
    let cluster = configs.certificate.principal.cluster;
    let id = protocol::connection_id(tls.get_ref().1)?;
    let admitted = admit(credentials, cluster, id, &tls);
    if let Err(reason) = &admitted {
        credentials.log_refusal(reason);
    }
    protocol::write_result(&mut tls, admitted.as_ref().map(drop).map_err(String::as_str)).await?;
    let Ok(admitted) = admitted else { return Ok(None) };
    let alpn = tls.get_ref().1.alpn_protocol();
    let Some((client, registration)) = admitted else {
        if matches!(alpn, Some(ALPN_RENEWAL | ALPN_PROBE | ALPN_RELAY)) {
            return Ok(None);
        }
        let caller = Caller::Tls(Arc::new(Principal::anonymous(cluster)));
        return Ok(Some((Box::new(tls), Purpose::Calls(caller))));
    };
    let purpose = match alpn {
        Some(ALPN_RENEWAL) => return renew(credentials, &client, tls).await.map(|()| None),
        Some(ALPN_PROBE) => Purpose::Probe,
        Some(ALPN_RELAY) => Purpose::Relay,
        _ => Purpose::Calls(Caller::Tls(registration.connection.peer.clone())),
    };
    Ok(Some((Box::new(SecureStream::new(world, tls, registration, async {})), purpose)))
}

/// Checks the cluster and revocation of the client's certificate, if there is one.
fn admit(
    credentials: &Credentials,
    cluster: ClusterId,
    id: ConnectionId,
    tls: &TlsStream<Socket>,
) -> Result<Option<(CertificateInfo, Registration)>, String> {
    let client = protocol::peer_certificate(tls.get_ref().1).map_err(|error| error.to_string())?;
    let Some(client) = client else { return Ok(None) };
    let principal = &client.principal;
    if principal.cluster != cluster {
        return Err(format!(
            "the certificate of {principal} is for cluster {}, and the server's for {cluster}: \
             check the address",
            principal.cluster
        ));
    }
    let registration = credentials.connections().register(id, Side::Server, &client);
    let registration = registration.ok_or_else(|| encode_revocation(principal))?;
    Ok(Some((client, registration)))
}

/// Extends the open connection that the client names to the expiry of `client`.
async fn renew(
    credentials: &Credentials,
    client: &CertificateInfo,
    mut tls: TlsStream<Socket>,
) -> io::Result<()> {
    let mut id = ConnectionId::default();
    tls.read_exact(&mut id).await?;
    let result = match credentials.connections().get(id, Side::Server) {
        Some(connection) if connection.renew(client) => Ok(()),
        Some(_) => Err("the new certificate is of another node or has fewer roles"),
        None => Err("the connection is closed"),
    };
    protocol::write_result(&mut tls, result).await
}
