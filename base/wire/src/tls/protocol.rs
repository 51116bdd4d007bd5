//! The messages between the TLS handshake and the first byte of gRPC or bulk data.
//!
//! In TLS 1.3 a client finishes its handshake before the server has checked its certificate. The
//! server therefore sends an *admission result*: a little-endian `u16` length and a UTF-8 reason,
//! which is empty if the client is admitted.
//!
//! A *renewal* connection proves that both sides of an open connection hold newer certificates.
//! After the admission result, the client sends the [`ConnectionId`] of that connection. The
//! server replies with a second result and closes.
//!
//! On a *probe* connection, the client sends [`PROBE_BYTES`], and the server sends them back.
//!
//! On a *relay* connection, the client sends the address of another server, encoded like a reason.
//! After a second result, the connection carries the client's own TLS session with that server.

use std::io;

use rustls::ConnectionCommon;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use world::{Address, Stream};

use crate::pki::{CertificateInfo, Error};

/// The ALPN name of a gRPC or bulk connection.
pub(super) const ALPN_DATA: &[u8] = b"plumeria/1";
/// The ALPN name of a renewal connection.
pub(super) const ALPN_RENEWAL: &[u8] = b"plumeria-renewal/1";
/// The ALPN name of a probe connection.
pub(super) const ALPN_PROBE: &[u8] = b"plumeria-probe/1";
/// The ALPN name of a relay connection.
pub(super) const ALPN_RELAY: &[u8] = b"plumeria-relay/1";

/// Enough to need full packets, and to take long on a link that has become very slow.
pub(super) const PROBE_BYTES: usize = 128 << 10;

/// rustls reads 4 KiB at a time, so a buffer below it saves most system calls.
const READ_BUFFER_SIZE: usize = 128 << 10;
/// The bytes that are encrypted before one vectored write.
pub(super) const WRITE_BUFFER_SIZE: usize = 256 << 10;

/// The socket below a TLS session.
pub(super) type Socket = BufReader<Box<dyn Stream>>;

/// A secret that both ends of a connection derive from its keys.
pub(super) type ConnectionId = [u8; 32];

pub(super) fn buffered(stream: Box<dyn Stream>) -> Socket {
    BufReader::with_capacity(READ_BUFFER_SIZE, stream)
}

pub(super) fn connection_id<D>(session: &ConnectionCommon<D>) -> io::Result<ConnectionId> {
    session
        .export_keying_material([0; 32], b"EXPORTER-plumeria-connection-id", None)
        .map_err(io::Error::other)
}

/// Returns the peer's verified certificate, if it presented one.
pub(super) fn peer_certificate<D>(
    session: &ConnectionCommon<D>,
) -> Result<Option<CertificateInfo>, Error> {
    let leaf = session.peer_certificates().and_then(<[_]>::first);
    leaf.map(|leaf| CertificateInfo::from_der(leaf)).transpose()
}

pub(super) async fn write_text(
    stream: &mut (impl AsyncWrite + Unpin),
    text: &str,
) -> io::Result<()> {
    let length = u16::try_from(text.len()).unwrap_or(u16::MAX);
    let bytes = &text.as_bytes()[..usize::from(length)];
    stream.write_all(&[&length.to_le_bytes()[..], bytes].concat()).await?;
    stream.flush().await
}

pub(super) async fn read_text(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<String> {
    let mut bytes = vec![0; usize::from(stream.read_u16_le().await?)];
    stream.read_exact(&mut bytes).await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Reads the address on a relay connection.
pub(crate) async fn read_address(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Address> {
    read_text(stream).await?.parse().map_err(io::Error::other)
}

pub(super) async fn write_result(
    stream: &mut (impl AsyncWrite + Unpin),
    result: Result<(), &str>,
) -> io::Result<()> {
    write_text(stream, result.err().unwrap_or_default()).await
}

pub(super) async fn read_result(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<Result<(), String>> {
    let reason = read_text(stream).await?;
    Ok(if reason.is_empty() { Ok(()) } else { Err(reason) })
}
