//! Byte streams over TCP and Unix sockets.

use std::{fmt, io, net::SocketAddr, path::PathBuf, str::FromStr};

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};

/// A socket address: numeric `host:port`, or `unix:/path`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Address {
    /// A TCP socket.
    Tcp(SocketAddr),
    /// A Unix socket.
    Unix(PathBuf),
}

impl Address {
    /// Returns whether the address is reachable only from this machine.
    #[must_use]
    pub fn is_local(&self) -> bool {
        match self {
            Self::Tcp(socket) => socket.ip().is_loopback(),
            Self::Unix(_) => true,
        }
    }

    /// Returns the IP address, or `localhost` for a Unix socket.
    #[must_use]
    pub fn host(&self) -> String {
        match self {
            Self::Tcp(socket) => socket.ip().to_string(),
            Self::Unix(_) => "localhost".to_owned(),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(socket) => write!(f, "{socket}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// The text is not a valid address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an address: write 127.0.0.1:7000, [::1]:7000 or unix:/path/of/socket")]
pub struct AddressError(pub String);

impl FromStr for Address {
    type Err = AddressError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some(path) = text.strip_prefix("unix:") {
            if path.is_empty() {
                return Err(AddressError(text.to_owned()));
            }
            return Ok(Self::Unix(PathBuf::from(path)));
        }
        text.parse().map(Self::Tcp).map_err(|_| AddressError(text.to_owned()))
    }
}

/// A connected, bidirectional byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A listening socket, which is closed on drop.
#[async_trait]
pub trait Listener: Send + Sync {
    /// Waits for the next connection.
    async fn accept(&self) -> io::Result<Box<dyn Stream>>;
    /// Returns the bound address, with the actual port if port 0 was requested.
    fn address(&self) -> Address;
    /// The number of accepted connections that should be open at most, so that the process keeps
    /// descriptors for files and outgoing connections.
    fn connection_limit(&self) -> usize {
        usize::MAX
    }
}

/// Creates listeners and connections.
#[async_trait]
pub trait Net: Send + Sync {
    /// Listens on `address`. A stale Unix socket is replaced; a live one gives `AddrInUse`.
    async fn listen(&self, address: &Address) -> io::Result<Box<dyn Listener>>;
    /// Connects to `address`. TCP streams have Nagle's algorithm disabled.
    async fn connect(&self, address: &Address) -> io::Result<Box<dyn Stream>>;
    /// Returns the settings that a higher layer attached to this network, such as its TLS
    /// credentials. A network that wraps another one must forward this call.
    fn extension(&self) -> Option<&dyn std::any::Any> {
        None
    }
}
