//! TCP and Unix sockets through tokio.

use std::{
    io,
    net::SocketAddr,
    os::unix::fs::FileTypeExt as _,
    path::Path,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::future::select_ok;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};

use super::{descriptors, resolve};
use crate::net::{Address, Listener, Net, Stream};

#[derive(Default)]
pub(crate) struct RealNet(crate::budget::Budget);

/// An outgoing connection fails when the peer's kernel has acknowledged nothing for this long. TCP
/// doubles its pause after each retransmission, so an older connection could stay silent long after
/// the network has returned.
const TCP_USER_TIMEOUT_MS: u32 = 6000;
/// How long an outgoing connection is idle before the first keepalive probe.
const TCP_KEEPALIVE_IDLE: Duration = Duration::from_secs(3);
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// A segment of this size fits into 1,280 bytes, the smallest MTU of IPv6.
const SMALL_SEGMENT_BYTES: u32 = 1200;

/// The send buffer of a Unix socket. The kernel doubles the value, so that a message of 1 MiB fits.
/// With the default size, sender and receiver would wake each other five times for that message.
const UNIX_SEND_BUFFER_BYTES: usize = 640 << 10;

/// The listeners of this process.
static LISTENERS: AtomicUsize = AtomicUsize::new(0);

/// One listener's share of the descriptors: all listeners together get half of the limit.
struct Budget(());

impl Budget {
    fn new() -> Self {
        LISTENERS.fetch_add(1, Relaxed);
        Self(())
    }

    fn connections(&self) -> usize {
        descriptors::limit() / 2 / LISTENERS.load(Relaxed)
    }
}

impl Drop for Budget {
    fn drop(&mut self) {
        LISTENERS.fetch_sub(1, Relaxed);
    }
}

struct Tcp {
    listener: TcpListener,
    address: Address,
    budget: Budget,
}

struct Unix {
    listener: UnixListener,
    address: Address,
    budget: Budget,
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl Net for RealNet {
    async fn listen(&self, address: &Address) -> io::Result<Box<dyn Listener>> {
        match address {
            Address::Tcp(socket) => {
                let listener = TcpListener::bind(socket).await?;
                let address = Address::Tcp(listener.local_addr()?);
                Ok(Box::new(Tcp { listener, address, budget: Budget::new() }))
            }
            Address::Unix(path) => {
                clear_stale(path).await?;
                let listener = UnixListener::bind(path)?;
                Ok(Box::new(Unix { listener, address: address.clone(), budget: Budget::new() }))
            }
            Address::Name { host, port } => {
                let listener = resolve::bind(host, *port, address.is_local()).await?;
                let address = address.with_port(listener.local_addr()?.port());
                Ok(Box::new(Tcp { listener, address, budget: Budget::new() }))
            }
        }
    }

    async fn connect(&self, address: &Address) -> io::Result<Box<dyn Stream>> {
        match address {
            Address::Tcp(socket) => configure_outgoing(TcpStream::connect(socket).await?),
            Address::Unix(path) => Ok(configure_unix(UnixStream::connect(path).await?)),
            Address::Name { host, port } => {
                configure_outgoing(resolve::connect(host, *port).await?)
            }
        }
    }

    async fn connect_with_small_packets(&self, address: &Address) -> io::Result<Box<dyn Stream>> {
        let peers = resolve::resolve(address).await?;
        if peers.is_empty() {
            return self.connect(address).await;
        }
        let attempts = peers.into_iter().map(|peer| Box::pin(connect_with_small_segments(peer)));
        configure_outgoing(select_ok(attempts).await?.0)
    }

    fn extension(&self) -> Option<&dyn std::any::Any> {
        None
    }

    fn budget(&self) -> Option<&crate::budget::Budget> {
        Some(&self.0)
    }
}

/// The handshake announces the size, so it limits the peer's segments too.
async fn connect_with_small_segments(peer: SocketAddr) -> io::Result<TcpStream> {
    let socket = if peer.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket2::SockRef::from(&socket).set_tcp_mss(SMALL_SEGMENT_BYTES)?;
    socket.connect(peer).await
}

fn configure_outgoing(stream: TcpStream) -> io::Result<Box<dyn Stream>> {
    stream.set_nodelay(true)?;
    sockopt::set_tcp_user_timeout(&stream, TCP_USER_TIMEOUT_MS)?;
    // The probes also end a connection on which only the peer has something to retransmit.
    sockopt::set_tcp_keepidle(&stream, TCP_KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(&stream, TCP_KEEPALIVE_INTERVAL)?;
    sockopt::set_socket_keepalive(&stream, true)?;
    Ok(Box::new(stream))
}

fn configure_unix(stream: UnixStream) -> Box<dyn Stream> {
    // The size affects only speed, and `net.core.wmem_max` may limit it.
    let _ = sockopt::set_socket_send_buffer_size(&stream, UNIX_SEND_BUFFER_BYTES);
    Box::new(stream)
}

/// Removes a Unix socket on which nobody listens, and refuses any other file at `path`.
async fn clear_stale(path: &Path) -> io::Result<()> {
    // Binding reports any problem with the path.
    let Ok(found) = path.symlink_metadata() else { return Ok(()) };
    // A connection to a file that is not a socket is refused too.
    if !found.file_type().is_socket() {
        let reason = "the path exists and is not a socket; choose another path";
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
    }
    match UnixStream::connect(path).await {
        Ok(_) => Err(io::ErrorKind::AddrInUse.into()),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            std::fs::remove_file(path)
        }
        Err(_) => Ok(()),
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl Listener for Tcp {
    async fn accept(&self) -> io::Result<Box<dyn Stream>> {
        let (stream, _) = self.listener.accept().await?;
        // A failure concerns this connection only, and its first read reports the cause.
        let _ = stream.set_nodelay(true);
        Ok(Box::new(stream))
    }

    fn address(&self) -> Address {
        self.address.clone()
    }

    fn connection_limit(&self) -> usize {
        self.budget.connections()
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl Listener for Unix {
    async fn accept(&self) -> io::Result<Box<dyn Stream>> {
        let (stream, _) = self.listener.accept().await?;
        Ok(configure_unix(stream))
    }

    fn address(&self) -> Address {
        self.address.clone()
    }

    fn connection_limit(&self) -> usize {
        self.budget.connections()
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, io::ErrorKind};

    use crate::{Address, World};

    #[tokio::test]
    async fn listening_replaces_only_a_stale_socket() {
        let (world, dir) = (World::real(), tempfile::tempdir().unwrap());
        let path = |name| dir.path().join(name);
        let listen = async |name| world.net.listen(&Address::Unix(path(name))).await;
        let live = listen("socket").await.unwrap();
        assert_eq!(listen("socket").await.err().unwrap().kind(), ErrorKind::AddrInUse);
        drop(live);
        fs::write(path("file"), "data").unwrap();
        std::os::unix::fs::symlink("socket", path("link")).unwrap();
        for name in ["file", "link"] {
            assert_eq!(listen(name).await.err().unwrap().kind(), ErrorKind::AlreadyExists);
        }
        assert_eq!(fs::read(path("file")).unwrap(), b"data");
        assert!(path("link").is_symlink());
        listen("socket").await.unwrap();
    }
}
