//! The client side: connects, verifies the server, and renews open connections.

use std::{
    io,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::{Either, select};
use tokio::io::AsyncWriteExt as _;
use world::{Address, Stream, World};

use super::{
    detour::{suspect_if_slow, suspect_path},
    dial::{Dialer, Handshake, open_socket},
    live::{self, LiveConnection, LiveConnections, Side},
    net::Security,
    paths::Route,
    protocol::{self, ALPN_DATA, ALPN_RENEWAL},
    stream::SecureStream,
};
use crate::{
    auth::{GrantKind, Principal},
    error::Error,
    identity::{ClusterId, Role},
    shutdown::AbortableStream,
};

const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_millis(100);

/// Connects to a server of `cluster` that must have `role`. Returns the stream and, with TLS, the
/// server's principal. Sets `has_socket` when the handshake begins. The caller sets the deadline.
pub(crate) async fn connect(
    world: &World,
    address: &Address,
    cluster: ClusterId,
    role: Role,
    has_socket: &AtomicBool,
) -> Result<(Box<dyn Stream>, Option<Arc<Principal>>), Error> {
    let Some(dialer) = Dialer::new(world, address) else {
        let socket = open_socket(world, address).await?;
        has_socket.store(true, Relaxed);
        return Ok((socket, None));
    };
    let connections: Arc<LiveConnections> = match &dialer.security {
        Security::Node(credentials) => credentials.connections().clone(),
        Security::Bootstrap(_) => Arc::default(),
    };
    let Handshake { tls, server, own_expiry } = dialer.dial_on_path(ALPN_DATA, has_socket).await?;
    let failed = |reason: String| Error::unreachable(address, &reason);
    check_server(&server.principal, cluster, role).map_err(failed)?;
    let id = protocol::connection_id(tls.get_ref().1).map_err(|error| failed(error.to_string()))?;
    let registration = connections.register(id, Side::Client, &server).ok_or_else(|| {
        failed(format!("the server's certificate, of {}, is revoked", server.principal))
    })?;
    if let Some(path) = dialer.path() {
        path.record_role(role);
    }
    let connection = registration.connection.clone();
    let principal = connection.peer.clone();
    let renewals = async move {
        if let Some(own_expiry) = own_expiry {
            dialer.keep_renewed(&connection, own_expiry).await;
        }
    };
    Ok((Box::new(SecureStream::new(world, tls, registration, renewals)), Some(principal)))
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

impl Dialer {
    /// Connects on the current route. A change of the route restarts the attempt, or closes the
    /// connection.
    async fn dial_on_path(&self, alpn: &[u8], has_socket: &AtomicBool) -> Result<Handshake, Error> {
        let Self { world, address, .. } = self;
        let handshake = |socket| {
            has_socket.store(true, Relaxed);
            self.handshake(socket, alpn)
        };
        let Some(path) = self.path() else {
            return handshake(self.open(&Route::Direct).await?).await;
        };
        loop {
            let (route, mut rerouted) = path.subscribe();
            let closed = rerouted.clone();
            let attempt = Box::pin(async {
                let socket = AbortableStream::new(self.open(&route).await?, closed);
                handshake(Box::new(socket)).await
            });
            let rerouted = pin!(rerouted.changed());
            let ended = suspect_if_slow(world, address, select(rerouted, attempt)).await;
            if let Either::Right((result, _)) = ended {
                return result.inspect_err(|_| suspect_path(world, address));
            }
        }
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
        let Handshake { mut tls, server, own_expiry } =
            self.dial_on_path(ALPN_RENEWAL, &AtomicBool::new(false)).await?;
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
