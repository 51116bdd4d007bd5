//! Byte streams over TCP and Unix sockets.

use std::{fmt, io, net::SocketAddr, path::PathBuf, str::FromStr};

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};

/// A socket address: `IP:PORT`, `[IPv6]:PORT`, `NAME:PORT` or `unix:/path`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Address {
    /// A TCP socket.
    Tcp(SocketAddr),
    /// A Unix socket.
    Unix(PathBuf),
    /// A TCP socket on a named host. The name is resolved again for every connection.
    Name {
        /// The host name, in lower case.
        host: String,
        /// The TCP port.
        port: u16,
    },
}

impl Address {
    /// Returns whether the address is reachable only from this machine.
    #[must_use]
    pub fn is_local(&self) -> bool {
        match self {
            Self::Tcp(socket) => socket.ip().is_loopback(),
            Self::Unix(_) => true,
            Self::Name { host, .. } => host == "localhost",
        }
    }

    /// Returns whether the address is `0.0.0.0` or `[::]`, on which a server can listen but to
    /// which other machines cannot connect.
    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        matches!(self, Self::Tcp(socket) if socket.ip().is_unspecified())
    }

    /// Returns the TCP port; `None` for a Unix socket.
    #[must_use]
    pub fn port(&self) -> Option<u16> {
        match self {
            Self::Tcp(socket) => Some(socket.port()),
            Self::Unix(_) => None,
            Self::Name { port, .. } => Some(*port),
        }
    }

    /// Returns the same host with another TCP port. A Unix socket stays unchanged.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Self {
        let mut address = self.clone();
        match &mut address {
            Self::Tcp(socket) => socket.set_port(port),
            Self::Unix(_) => {}
            Self::Name { port: old, .. } => *old = port,
        }
        address
    }

    /// Returns the IP address or the host name, or `localhost` for a Unix socket.
    #[must_use]
    pub fn host(&self) -> String {
        match self {
            Self::Tcp(socket) => socket.ip().to_string(),
            Self::Unix(_) => "localhost".to_owned(),
            Self::Name { host, .. } => host.clone(),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(socket) => write!(f, "{socket}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
            Self::Name { host, port } => write!(f, "{host}:{port}"),
        }
    }
}

/// The text is not a valid address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not an address: write HOST:PORT, as in node1.example:7000, 127.0.0.1:7000 or \
     [::1]:7000, or unix:/path/of/socket"
)]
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
        // A template such as `[$(POD_IP)]:80` must fit both kinds of address.
        let bracketed = || text.strip_prefix('[')?.replacen(']', "", 1).parse().ok();
        if let Some(socket) = text.parse().ok().or_else(bracketed) {
            return Ok(Self::Tcp(socket));
        }
        let named = text.rsplit_once(':').and_then(|(host, port)| {
            let port = port.parse().ok().filter(|_| is_host_name(host))?;
            Some(Self::Name { host: host.to_ascii_lowercase(), port })
        });
        named.ok_or_else(|| AddressError(text.to_owned()))
    }
}

/// Whether `text` is a host name by RFC 1123, also allowing underscores and a final dot. A numeric
/// last label marks a mistyped IP address, which the resolver might accept as another one.
fn is_host_name(text: &str) -> bool {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let last = name.rsplit('.').next().unwrap_or(name);
    name.len() <= 253
        && name.split('.').all(is_label)
        && !last.bytes().all(|byte| byte.is_ascii_digit())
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
    /// As [`Net::connect`], with TCP segments in both directions that fit the MTU of any path.
    async fn connect_with_small_packets(&self, address: &Address) -> io::Result<Box<dyn Stream>> {
        self.connect(address).await
    }
    /// Returns the settings that a higher layer attached to this network, such as its TLS
    /// credentials. A network that wraps another one must forward this call.
    fn extension(&self) -> Option<&dyn std::any::Any> {
        None
    }
    /// A network that wraps another one forwards this call.
    fn budget(&self) -> Option<&crate::budget::Budget> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::Address;

    #[test]
    fn addresses_round_trip_as_text() {
        for text in ["10.0.0.1:7000", "[fd00::1]:7000", "node-1.example.:7000", "c_1:1", "unix:/s"]
        {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
        assert_eq!("Node1:7000".parse::<Address>().unwrap().host(), "node1");
    }

    #[test]
    fn malformed_addresses_are_refused() {
        let bad = ["node", "node:", ":1", "a..b:1", "-a:1", "a b:1", "a:65536", "10.0.1:7000"];
        for text in bad.into_iter().chain(["10.0.0.256:1", "::1:7000", "http://a:1", "unix:"]) {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
