//! Host names: resolving them with the system's resolver, and connecting and listening by name.

use std::{io, net::SocketAddr, time::Duration};

use futures_util::future::select_ok;
use tokio::net::{TcpListener, TcpStream};

use super::known_hosts::KNOWN_HOSTS;
use crate::net::Address;

/// The delay between the connection attempts to two addresses of one host, as in RFC 8305. An
/// address that drops packets then does not use up the caller's timeout.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Returns the socket addresses that `address` stands for now; none for a Unix socket. Uses the
/// real resolver, also in a simulation. If that is slow or fails, returns its last answer.
///
/// # Errors
/// The host name does not resolve.
pub async fn resolve(address: &Address) -> io::Result<Vec<SocketAddr>> {
    match address {
        Address::Tcp(socket) => Ok(vec![*socket]),
        Address::Unix(_) => Ok(Vec::new()),
        Address::Name { host, port } => lookup(host, *port).await,
    }
}

/// Returns at least one address.
async fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let mut sockets = KNOWN_HOSTS.addresses(host).await.map_err(|reason| {
        let message = format!("the host name {host} does not resolve: {reason}");
        io::Error::new(io::ErrorKind::HostUnreachable, message)
    })?;
    for socket in &mut sockets {
        socket.set_port(port);
    }
    Ok(sockets)
}

pub(super) async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_any(&lookup(host, port).await?).await
}

/// Connects to the first of `sockets` that accepts. The list must not be empty.
async fn connect_any(sockets: &[SocketAddr]) -> io::Result<TcpStream> {
    // Closing a gate starts the next attempt before its delay has passed.
    let mut previous_gate = None;
    let mut attempts = Vec::new();
    for (index, socket) in (0..).zip(sockets) {
        let (gate, closed) = tokio::sync::oneshot::channel::<()>();
        let previous = previous_gate.replace(closed);
        attempts.push(Box::pin(async move {
            let _gate = gate;
            if let Some(previous) = previous {
                let _ = tokio::time::timeout(ATTEMPT_DELAY * index, previous).await;
            }
            let connected = TcpStream::connect(socket).await;
            connected.map_err(|error| io::Error::new(error.kind(), format!("{socket}: {error}")))
        }));
    }
    Ok(select_ok(attempts).await?.0)
}

/// Listens on one address of `host` that belongs to this machine. Prefers an address that other
/// machines can reach, unless `loopback_only` is set.
pub(super) async fn bind(host: &str, port: u16, loopback_only: bool) -> io::Result<TcpListener> {
    let mut sockets = lookup(host, port).await?;
    sockets.retain(|socket| socket.ip().is_loopback() || !loopback_only);
    sockets.sort_by_key(|socket| socket.ip().is_loopback());
    for socket in &sockets {
        match TcpListener::bind(socket).await {
            Ok(listener) => {
                if socket.ip().is_loopback() && !loopback_only {
                    tracing::warn!(
                        host,
                        %socket,
                        "the host name resolves to a loopback address here, so other machines \
                         cannot connect; listen on 0.0.0.0 or [::] and advertise the name"
                    );
                }
                return Ok(listener);
            }
            // Using the next address would let two servers share one name and port.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            Err(_) => {}
        }
    }
    let message = format!("the host name {host} resolves to no address of this machine");
    Err(io::Error::new(io::ErrorKind::AddrNotAvailable, message))
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::connect_any;
    use crate::{Address, World};

    #[tokio::test]
    async fn listens_and_connects_by_name() {
        let net = World::real().net;
        let listener = net.listen(&"localhost:0".parse().unwrap()).await.unwrap();
        let address = listener.address();
        assert!(matches!(&address, Address::Name { port, .. } if *port != 0));
        net.connect(&address).await.unwrap();
        listener.accept().await.unwrap();
    }

    #[tokio::test]
    async fn tries_every_address() {
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (closed, open) = (closed.local_addr().unwrap(), open.local_addr().unwrap());
        let stream = connect_any(&[closed, closed, open]).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), open);
        let error = connect_any(&[closed]).await.unwrap_err();
        assert!(error.to_string().contains(&closed.to_string()), "{error}");
    }
}
